//! A scenario in which a node returns with only a leftover replica. The replica's group removed the node and was then
//! merged into another group.

use super::trio::Trio;
use crate::invariants::CheckResult;
use crate::plan::SECOND;
use crate::world::World;
use scatter_core::ops::admin::Side;

impl World {
    /// I78: a node that has only a leftover replica of a merged group becomes ready. This holds even though a dead
    /// voter of the absorbing group delays the deletion of that replica.
    pub(super) fn return_with_a_leftover(&mut self, trio: &Trio) -> CheckResult {
        let Trio { group, hosts: [_, dead, removed], keys: [_, ref key, ..] } = *trio;
        let Some(&spare) = self.spare_hosts(&trio.hosts).first() else { return Ok(()) };
        let Some(child) = self.split_at(group, key)? else { return Ok(()) };
        let nodes = self.nodes_on(&[removed]);
        let has = |world: &Self, group, nodes: &[_]| {
            let configuration = world.observer.configuration(group);
            configuration.is_some_and(|known| known.members.iter().any(|member| nodes.contains(&member.node)))
        };
        for other in self.groups().into_iter().filter(|other| ![group, child].contains(other)) {
            if has(self, other, &nodes) && !self.replace_members(other, &[], &[removed])? {
                return Ok(());
            }
        }
        self.power_off(removed);
        if !self.replace_members(group, &[spare], &[removed])? || !self.replace_members(child, &[spare], &[removed])? {
            return Ok(());
        }
        self.power_off(dead);
        if !self.merge_in(group, Side::Successor, key)? {
            return Ok(());
        }
        for _ in 0..2 {
            self.power_off(removed);
            self.power_on(removed)?;
            self.idle_for(10 * SECOND)?;
            self.check_ready(removed)?;
        }
        if self.state_at(removed, child).is_some() {
            self.note([0; 3], || format!("host {removed} is ready with a leftover replica"));
        }
        Ok(())
    }
}
