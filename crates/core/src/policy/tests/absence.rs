//! Tests that an absent member (node 3) is replaced at the right time despite restarts, leader changes and lost disks.
//! Node 4 is available as its replacement.

use super::fixture::Fixture;
use crate::policy::{Absences, Damping, Health};
use crate::time::Instant;
use crate::types::NodeId;
use std::time::Duration;

const DAY: Duration = Duration::from_secs(86_400);

struct Cluster {
    fixture: Fixture,
    now: Instant,
    has_leader: bool,
}

impl Cluster {
    fn new() -> Self {
        let mut fixture = Fixture::new(4).only(|switches| switches.resilience = true);
        fixture.kill(3);
        Self { fixture, now: Instant(0), has_leader: true }
    }

    /// Creates a cluster in which node 4 has the address of member 3.
    fn with_address_taken(is_first_boot: bool) -> Self {
        let mut cluster = Self::new();
        cluster.fixture.node(4).address = cluster.fixture.node(3).address.clone();
        cluster.fixture.node(4).is_first_boot = is_first_boot;
        cluster
    }

    /// Runs for up to `seconds` seconds, and returns the second in which a replacement is first proposed. The damping
    /// state is reset before each decision, as after a leader change.
    fn run(&mut self, seconds: u64) -> Option<u64> {
        (0..=seconds).find(|_| {
            self.now = self.now.after(Duration::from_secs(1));
            // List every member twice, as if it were in two groups. Its absence must still be counted only once.
            let members = self.fixture.members.iter().chain(&self.fixture.members);
            self.fixture.absences.observe(
                self.now,
                members.map(|member| (member, self.has_leader)),
                &self.fixture.nodes,
            );
            self.fixture.memory = Damping::default();
            self.fixture.decide_at(self.now, 1).iter().any(|proposal| proposal.action.is_actionable())
        })
    }

    /// Simulates a restart of all nodes, which makes gossip forget member 3.
    fn restart(&mut self, clock: Instant) {
        self.fixture.absences = Absences::restore(&self.fixture.absences.records(&self.fixture.settings));
        self.fixture.nodes.retain(|hint| hint.node != NodeId(3));
        self.fixture.node(4).is_first_boot = false;
        self.now = clock;
    }
}

#[test]
fn the_count_continues_after_restarts_whatever_the_clock_shows() {
    let mut cluster = Cluster::new();
    for clock in [Instant(0).after(DAY), Instant(0)] {
        assert_eq!(cluster.run(120), None);
        cluster.restart(clock);
    }
    assert_eq!(cluster.run(300), Some(60));
    cluster.restart(Instant(0));
    assert_eq!(cluster.run(300), Some(30), "the member may have returned while this node was down");
}

#[test]
fn time_without_a_leader_and_suspended_time_do_not_count() {
    let mut cluster = Cluster::new();
    cluster.restart(Instant(0));
    cluster.has_leader = false;
    assert_eq!(cluster.run(1000), None);
    (cluster.has_leader, cluster.now) = (true, cluster.now.after(DAY));
    assert_eq!(cluster.run(300), Some(298));
}

#[test]
fn a_member_that_returns_or_is_removed_is_forgotten() {
    let endings: [fn(&mut Fixture); 2] =
        [|fixture| fixture.node(3).health = Health::Alive, |fixture| fixture.members.truncate(2)];
    for end in endings {
        let mut cluster = Cluster::new();
        cluster.run(100);
        assert_eq!(cluster.fixture.absences.records(&cluster.fixture.settings).len(), 1);
        end(&mut cluster.fixture);
        cluster.run(0);
        assert!(cluster.fixture.absences.records(&cluster.fixture.settings).is_empty());
    }
}

#[test]
fn an_empty_disk_at_the_same_address_ends_the_wait() {
    assert_eq!(Cluster::with_address_taken(true).run(200), Some(5));

    let mut unknown = Cluster::with_address_taken(true);
    unknown.restart(Instant(0));
    unknown.fixture.node(4).is_first_boot = true;
    assert_eq!(unknown.run(200), Some(5), "the disk was lost while all nodes were down");

    let mut restarted = Cluster::with_address_taken(true);
    restarted.fixture.node(3).health = Health::Alive;
    assert_eq!(restarted.run(200), None, "a member that answers stays");
    restarted.restart(Instant(0));
    assert_eq!(restarted.run(200), Some(5));
}

#[test]
fn a_swapped_or_former_address_and_a_stopped_successor_are_no_evidence() {
    assert_eq!(Cluster::with_address_taken(false).run(200), None);

    let mut moved = Cluster::with_address_taken(true);
    moved.fixture.node(3).address = "elsewhere:7000".to_owned();
    assert_eq!(moved.run(200), None);

    let mut stopped = Cluster::with_address_taken(true);
    stopped.fixture.nodes.push(super::fixture::hint(5));
    assert_eq!(stopped.run(1), None);
    stopped.fixture.kill(4);
    assert_eq!(stopped.run(200), None);
}

#[test]
fn a_successor_is_dropped_when_the_member_proves_to_have_moved() {
    let mut cluster = Cluster::with_address_taken(true);
    assert_eq!(cluster.run(1), None);
    cluster.fixture.node(3).address = "elsewhere:7000".into();
    assert_eq!(cluster.run(60), None);
}
