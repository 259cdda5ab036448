//! Client and admin requests to the test cluster.

use super::{Cluster, id, render};
use bytes::Bytes;
use scatter_core::Input;
use scatter_core::codec::Encode;
use scatter_core::command::{Command, Condition, Operation};
use scatter_core::group::{self, GroupState, Link, Role};
use scatter_core::ops::admin::AdminOperation;
use scatter_core::ops::claims::{Claim, RecoveryOrder};
use scatter_core::ring::Key;
use scatter_core::types::{GroupId, NodeId, RequestId, Slot};

impl Cluster {
    pub(crate) fn request(&mut self, label: impl Into<String>) -> RequestId {
        let request = RequestId(self.next_request);
        self.next_request += 1;
        self.labels.insert(request, label.into());
        request
    }

    /// Sends a put for the first group to a node.
    pub(crate) fn put(&mut self, letter: char, key: &str, value: &str) -> RequestId {
        self.put_in(letter, self.group(), key, value)
    }

    /// Sends a put for the given group to a node.
    pub(crate) fn put_in(&mut self, letter: char, group: GroupId, key: &str, value: &str) -> RequestId {
        let (label, key) = (format!("{key}={value}"), Key::new(key.as_bytes().to_vec()).unwrap());
        let value = Bytes::copy_from_slice(value.as_bytes());
        let operation = Operation::Put { key, value, ttl_ms: None, condition: Condition::Always };
        self.propose(letter, group, label, operation)
    }

    /// Sends a put with a time-to-live.
    pub(crate) fn put_expiring(&mut self, letter: char, group: GroupId, key: &str, ttl_ms: u64) -> RequestId {
        let (label, key) = (format!("{key} for {ttl_ms} ms"), Key::new(key.as_bytes().to_vec()).unwrap());
        let operation = Operation::Put { key, value: "1".into(), ttl_ms: Some(ttl_ms), condition: Condition::Always };
        self.propose(letter, group, label, operation)
    }

    pub(crate) fn delete_in(&mut self, letter: char, group: GroupId, key: &str) -> RequestId {
        let (label, key) = (format!("delete {key}"), Key::new(key.as_bytes().to_vec()).unwrap());
        self.propose(letter, group, label, Operation::Delete { key, condition: Condition::Always })
    }

    fn propose(&mut self, letter: char, group: GroupId, label: String, operation: Operation) -> RequestId {
        let request = self.request(label);
        let command = Command { lane: None, idempotency: None, operation }.to_bytes();
        self.input(letter, Input::Propose { request, group, command });
        request
    }

    /// Reads a key directly from the store if the replica's `ReadGate` permits a lease read, and through the event loop
    /// otherwise.
    pub(crate) fn read(&mut self, letter: char, group: GroupId, key: &str) {
        let now = self.clock(letter).instant;
        let request = self.request(format!("read {key}"));
        let parsed = Key::new(key.as_bytes().to_vec()).unwrap();
        let gate = self.process(letter).node.read_gate(group);
        let permit = gate.as_ref().and_then(|gate| gate.admit(|| now));
        if permit.is_some() {
            let value = self.look_up(letter, group, &parsed);
            self.record_group(letter, group, format!("reads {key}: {value}, by lease"));
        } else {
            self.reads.insert(request, parsed);
            self.input(letter, Input::Read { request, group });
        }
    }

    /// Sends a linearizable read to a node that need not be the leader.
    pub(crate) fn member_read(&mut self, letter: char, group: GroupId, key: &str) {
        let request = self.request(format!("member read {key}"));
        self.reads.insert(request, Key::new(key.as_bytes().to_vec()).unwrap());
        self.input(letter, Input::MemberRead { request, group, reads: 1 });
    }

    /// Records in the trace a node's local value of a key, and the upper bound on that value's staleness.
    pub(crate) fn bounded_read(&mut self, letter: char, group: GroupId, key: &str) {
        let now = self.clock(letter).instant;
        let parsed = Key::new(key.as_bytes().to_vec()).unwrap();
        let fresh = self.process(letter).node.read_gate(group).and_then(|gate| gate.fresh());
        let value = self.look_up(letter, group, &parsed);
        let age =
            fresh.map_or("of unknown age".to_owned(), |at| format!("at most {} ms old", now.since(at).as_millis()));
        self.record_group(letter, group, format!("has {key}: {value}, {age}"));
    }

    pub(super) fn look_up(&mut self, letter: char, group: GroupId, key: &Key) -> String {
        let host = self.host(letter);
        let served =
            host.process.as_ref().and_then(|process| process.applier.readable_tablets(group)).unwrap_or_default();
        if served.find(&key.position().0).is_none() {
            return "not the owner".to_owned();
        }
        let found = group::read(&host.store, &served, key).unwrap();
        found.map_or("not found".to_owned(), |found| String::from_utf8_lossy(&found.value).into_owned())
    }

    pub(crate) fn change(&mut self, letter: char, add: &str, remove: &str) -> RequestId {
        self.change_in(letter, self.group(), add, remove)
    }

    pub(crate) fn change_in(&mut self, letter: char, group: GroupId, add: &str, remove: &str) -> RequestId {
        self.change_or_repair(letter, group, (add, remove), false)
    }

    pub(crate) fn change_or_repair(
        &mut self,
        letter: char,
        group: GroupId,
        (add, remove): (&str, &str),
        is_repair: bool,
    ) -> RequestId {
        let request = self.request("membership change");
        let add = add.chars().map(|it| (id(it), self.hosts[&it].address.clone())).collect();
        let remove = remove.chars().map(id).collect();
        self.input(letter, Input::ChangeMembers { request, group, add, remove, version: None, is_repair });
        request
    }

    pub(crate) fn demote(&mut self, letter: char, group: GroupId, nodes: &str) {
        let (request, nodes) = (self.request("demotion"), nodes.chars().map(id).collect());
        self.input(letter, Input::Demote { request, group, nodes, version: None });
    }

    pub(crate) fn transfer_leader(&mut self, letter: char, to: char) -> RequestId {
        self.transfer_leader_in(letter, self.group(), to)
    }

    pub(crate) fn transfer_leader_in(&mut self, letter: char, group: GroupId, to: char) -> RequestId {
        let request = self.request("transfer-leader");
        self.input(letter, Input::TransferLeader { request, group, to: id(to) });
        request
    }

    /// Requests a split, merge or repartition.
    pub(crate) fn reshape(
        &mut self,
        letter: char,
        group: GroupId,
        label: &str,
        operation: AdminOperation,
    ) -> RequestId {
        let request = self.request(label);
        self.input(letter, Input::Reshape { request, group, operation, range_version: None, source: None });
        request
    }

    /// Requests an unsafe recovery. The request includes the running nodes' view of the ring, as the admin server's
    /// request does.
    pub(crate) fn recover(&mut self, letter: char, group: GroupId, label: &str, survivors: Vec<NodeId>) -> RequestId {
        let request = self.request(label);
        let newest = self.links().into_iter().filter(|link| link.group == group);
        let newest = newest.max_by_key(|link| link.configuration_version);
        // If a node is running but has no replica of the group, treat it as having left the group.
        let left = |node: NodeId| {
            let letter = render::letter(node);
            self.hosts.get(&letter).is_some_and(|host| host.process.is_some())
                && self.statuses(letter).iter().all(|it| it.replica.group != group)
        };
        let runs = self.hosts.keys().flat_map(|letter| self.statuses(*letter));
        let holds = runs.filter(|it| it.replica.group == group && it.applied > Slot(0) && it.role != "merged");
        let order = RecoveryOrder {
            survivors,
            claims: self.claims(),
            configuration_version: newest.as_ref().map(|link| link.configuration_version).unwrap_or_default(),
            voters: newest
                .into_iter()
                .flat_map(|link| link.members)
                .map(|it| it.node)
                .filter(|it| !left(*it))
                .collect(),
            ahead: holds.max_by_key(|it| it.decided).map(|it| (it.replica, it.decided)),
            asks_for: None,
        };
        self.input(letter, Input::Recover { request, group, order });
        request
    }

    /// Gives a group routing hints about the groups in `of`. The group uses them only if it is searching for a
    /// neighbour.
    pub(crate) fn hint(&mut self, letter: char, group: GroupId, of: &[GroupId]) {
        let states = self.hosts.values().filter_map(|host| Some(&host.process.as_ref()?.applier));
        let links =
            states.flat_map(|applier| of.iter().filter_map(|group| Some(applier.state(*group)?.link()))).collect();
        let seeks = self.process(letter).node.seeking_neighbours().any(|seeking| seeking == group);
        let name = self.names.of(group);
        self.record(letter, format!("seeks a neighbour for {name}: {seeks}"));
        self.input(letter, Input::RoutingHints { group, links });
    }

    /// Returns the key range that each group is believed to own, for all groups that the running nodes know.
    fn claims(&self) -> Vec<Claim> {
        let runs = |node: NodeId| self.hosts.iter().any(|(letter, host)| id(*letter) == node && host.process.is_some());
        let has_majority = |link: &Link| {
            let voters = || link.members.iter().filter(|member| member.role == Role::Voter);
            voters().filter(|member| runs(member.node)).count() > voters().count() / 2
        };
        let claims = self.links().into_iter().map(|link| (has_majority(&link), link));
        claims.map(|(has_majority, link)| Claim::of(link, has_majority)).collect()
    }

    fn links(&self) -> Vec<Link> {
        let appliers = self.hosts.values().filter_map(|host| Some(&host.process.as_ref()?.applier));
        let states = appliers
            .flat_map(|applier| applier.applied_slots().into_iter().filter_map(|(group, _)| applier.state(group)));
        let links = |state: &GroupState| [state.link(), state.links.predecessor.clone(), state.links.successor.clone()];
        states.flat_map(links).collect()
    }

    /// Instructs a node to fence the given nodes, that is, to reject them permanently.
    pub(crate) fn fence(&mut self, letter: char, label: &str, nodes: Vec<NodeId>) -> RequestId {
        let request = self.request(label);
        self.input(letter, Input::Fence { request, nodes });
        request
    }
}
