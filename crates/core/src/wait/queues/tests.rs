use super::*;
use crate::codec::Encode;
use crate::command::{Condition, Idempotency, Operation};
use crate::effects::{Apply, MachineOrder};
use crate::entry::{Entry, EntryClock};
use crate::group::{Configuration, GroupState, Limits};
use crate::store::map::MapStore;
use crate::time::LogTime;
use crate::types::{ClusterId, ConfigurationVersion, Incarnation, NodeId, ReplicaName};

const GROUP: GroupId = GroupId(1);

/// One group and the waiters for one of its keys. Each waiter's ID also serves as its reply handle.
struct Scene {
    stage: Stage<MapStore>,
    waits: Waits<u64>,
    now: Now,
}

fn key() -> Key {
    Key::new("lock").expect("a key")
}

fn absent(idempotency: Option<Idempotency>) -> Until {
    Until::Holds { condition: Condition::Absent, idempotency }
}

impl Scene {
    /// Creates a group in which the key exists.
    fn new() -> Self {
        let mut stage = Stage::open(MapStore::new(), Limits::default(), &BTreeSet::new(), 1, AWAY).expect("an applier");
        let configuration = Configuration { version: ConfigurationVersion(1), members: Vec::new() };
        let state = GroupState::genesis(ClusterId(1), GROUP, configuration, LogTime(1));
        let replica = ReplicaName { group: GROUP, node: NodeId(1), incarnation: Incarnation(1) };
        stage.order(&MachineOrder::Create { replica, state: state.into() }, Instant(0)).expect("a state machine");
        let mut scene = Self { stage, waits: Waits::default(), now: Now::default() };
        scene.put(None);
        scene
    }

    fn apply(&mut self, operation: Operation, idempotency: Option<Idempotency>) {
        let body = vec![Command { lane: None, idempotency, operation }.to_bytes()].to_bytes();
        let clock = EntryClock { stamp: Version(0), advance_micros: 0 };
        let slot = self.stage.state(GROUP).expect("a state").applied.next();
        let entries = vec![(slot, Entry { kind: EntryKind::Commands, clock, body })];
        let done = self.stage.apply(&Apply { group: GROUP, entries, waiting: Vec::new() }).expect("applied");
        self.waits.on_done(&self.stage, &done, self.now.instant);
    }

    fn put(&mut self, idempotency: Option<Idempotency>) {
        let (value, condition) = (Bytes::new(), Condition::Always);
        self.apply(Operation::Put { key: key(), value, ttl_ms: None, condition }, idempotency);
    }

    fn delete(&mut self) {
        self.apply(Operation::Delete { key: key(), condition: Condition::Always }, None);
    }

    fn ask(&mut self, waiter: u64, until: Until, ticket: Option<u64>) {
        let ask = Ask { waiter, key: key(), until, ticket: ticket.map(Version), patience_ms: u32::MAX };
        self.waits.ask(&self.stage, GROUP, ask, waiter, self.now);
    }

    /// Returns the condition that the key differs from its current version.
    fn changed(&self) -> Until {
        Until::Differs { seen: self.stage.read(GROUP, &key()).expect("read").map(|found| found.version) }
    }

    fn pass(&mut self, span: Duration) {
        self.now.instant = self.now.instant.after(span);
        self.waits.tick(self.now.instant);
    }

    /// Returns the waiters that got a reply, each with whether it may proceed.
    fn heard(&mut self) -> Vec<(u64, bool)> {
        self.waits.take_answers().into_iter().map(|(who, woken)| (who, woken.expect("woken").may_hold)).collect()
    }

    fn assert_empty(&self) {
        assert!(self.waits.is_empty() && self.waits.lines.is_empty() && self.waits.deadline().is_none());
    }
}

#[test]
fn a_change_wakes_all_readers_and_an_earlier_one_is_not_missed() {
    let mut scene = Scene::new();
    let changed = scene.changed();
    (1..=2).for_each(|waiter| scene.ask(waiter, changed.clone(), None));
    assert_eq!(scene.heard(), []);
    scene.put(None);
    scene.ask(3, changed, None);
    assert_eq!(scene.heard(), [(1, true), (2, true), (3, true)]);
    scene.assert_empty();
}

#[test]
fn writers_go_one_at_a_time_by_their_tickets() {
    let mut scene = Scene::new();
    scene.ask(1, absent(None), Some(900));
    scene.ask(2, absent(None), None);
    scene.ask(3, absent(None), Some(800));
    scene.delete();
    scene.ask(4, absent(None), Some(700));
    assert_eq!(scene.heard(), [(3, true)]);
    scene.put(None);
    scene.waits.leave(3, scene.now.instant);
    assert_eq!(scene.heard(), []);
    scene.delete();
    assert_eq!(scene.heard(), [(4, true)]);
    // Writer 4 disappears without leaving the queue.
    scene.pass(AWAY);
    assert_eq!(scene.heard(), [(1, true)]);
    scene.waits.leave(1, scene.now.instant);
    assert_eq!(scene.heard(), [(2, true)]);
    scene.pass(AWAY);
    scene.assert_empty();
}

#[test]
fn a_writer_keeps_its_place_between_two_asks() {
    let mut scene = Scene::new();
    scene.ask(1, absent(None), None);
    scene.pass(AWAY);
    scene.ask(2, absent(None), None);
    scene.pass(LONGEST_ASK - AWAY);
    scene.delete();
    assert_eq!(scene.heard(), [(1, false)]);
    scene.ask(1, absent(None), None);
    assert_eq!(scene.heard(), [(1, true)]);
}

#[test]
fn a_write_that_is_recorded_does_not_wait_for_its_own_key() {
    let mut scene = Scene::new();
    let idempotency = |text: &'static str| Some(Idempotency { key: text.into(), method: b'P', digest: 1 });
    scene.put(idempotency("mine"));
    scene.ask(1, absent(idempotency("mine")), None);
    scene.ask(2, absent(idempotency("another")), None);
    assert_eq!(scene.heard(), [(1, true)]);
}

#[test]
fn a_deposed_leader_keeps_nobody() {
    let mut scene = Scene::new();
    scene.ask(1, scene.changed(), None);
    scene.ask(2, absent(None), None);
    scene.waits.on_deposed(GROUP);
    assert_eq!(scene.heard(), [(1, false), (2, false)]);
    scene.assert_empty();
}

#[test]
fn no_more_wait_than_may() {
    let mut scene = Scene::new();
    (0..=MAX_WAITERS as u64).for_each(|waiter| scene.ask(waiter, scene.changed(), None));
    assert_eq!(scene.waits.take_answers(), [(MAX_WAITERS as u64, Err(Unwaited::Full))]);
    scene.pass(LONGEST_ASK);
    assert_eq!(scene.heard().len(), MAX_WAITERS);
    scene.assert_empty();
}

#[test]
fn a_writer_whose_condition_holds_passes_a_full_line_of_others() {
    let mut scene = Scene::new();
    (1..MAX_WAITERS as u64).for_each(|waiter| scene.ask(waiter, absent(None), None));
    scene.ask(0, Until::Holds { condition: Condition::Exists, idempotency: None }, None);
    assert_eq!(scene.heard(), [(0, true)]);
    scene.waits.leave(0, scene.now.instant);
    scene.delete();
    assert_eq!(scene.heard(), [(1, true)]);
}
