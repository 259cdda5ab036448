//! Tests of a leader that pauses writes for a cut or a range read. `A` is the first leader, and all times are virtual.

use crate::cluster::written;
use crate::harness::network::{Fate, Rule};
use crate::harness::{self, Cluster};
use bytes::Bytes;
use scatter_core::codec::Encode;
use scatter_core::cut::{CutAction, CutCommand, CutId, CutOutcome, CutScope, GroupMark};
use scatter_core::effects::{Refused, Reply};
use scatter_core::entry::DiskSpace;
use scatter_core::ops::admin::AdminOperation;
use scatter_core::ring::Position;
use scatter_core::scan::Scan;
use scatter_core::types::{FeatureLevel, RequestId, Version};
use scatter_core::{Config, Input, ReadMode};

/// The time in which a leader decides a few entries.
const ROUND_MS: u64 = 10;
const MIDDLE: Position = Position(Bytes::from_static(&[0x80]));

fn cluster_with(change: impl Fn(&mut Config)) -> Cluster {
    let mut cluster = Cluster::empty();
    cluster.quiet = true;
    for letter in "ABC".chars() {
        let mut config = harness::config(letter);
        change(&mut config);
        cluster.add(letter, harness::address(letter), "ABC", "ABC", config);
        cluster.start(letter);
    }
    cluster.run(1_500);
    assert_eq!(cluster.leader(), Some('A'));
    cluster
}

fn cluster() -> Cluster {
    cluster_with(|_| {})
}

const fn id(request: u64) -> CutId {
    CutId { request, attempt: 0 }
}

impl Cluster {
    fn submit_at(&mut self, at: Position, action: CutAction) -> RequestId {
        let (request, group, command) = (self.request("cut"), self.group(), CutCommand { at, action }.to_bytes());
        self.input(self.leader().unwrap(), Input::Propose { request, group, command });
        request
    }

    fn submit(&mut self, action: CutAction) -> RequestId {
        self.submit_at(Position::first(), action)
    }

    fn execute(&mut self, action: CutAction) -> Result<CutOutcome, Refused> {
        let request = self.submit(action);
        self.run(ROUND_MS);
        match self.replies.remove(&request) {
            Some(Reply::Refused(refused)) => Err(refused),
            _ => Ok(self.cut_outcomes[&request].clone()),
        }
    }

    fn hold(&mut self, id: CutId, hold_ms: u32) -> GroupMark {
        match self.execute(CutAction::Hold { id, hold_ms }) {
            Ok(CutOutcome::Held { mark, .. }) => mark,
            other => panic!("the hold got {other:?}"),
        }
    }

    /// Returns true if the `Pin` succeeds.
    fn pin(&mut self, id: CutId, held: GroupMark) -> bool {
        let pin = CutAction::Pin { id, held, decisions: Vec::new(), ttl_ms: 60_000 };
        matches!(self.execute(pin).unwrap(), CutOutcome::Done { .. })
    }

    /// Writes a key, and returns the rest of the pause in milliseconds, rounded down to whole rounds.
    fn write_delay(&mut self) -> u64 {
        let put = self.put(self.leader().unwrap(), "k", "v");
        let rounds = (0..300).find(|_| {
            self.run(ROUND_MS);
            written(self, put)
        });
        rounds.expect("the pause ends") * ROUND_MS
    }

    fn open_cuts(&mut self) -> [usize; 3] {
        self.run(200);
        ['A', 'B', 'C'].map(|letter| self.process(letter).applier.open_cuts().len())
    }
}

#[test]
fn writes_wait_for_the_pin_and_every_member_keeps_a_view() {
    let mut cluster = cluster();
    let in_flight = cluster.put('A', "a", "1");
    cluster.run(1);
    let queued = cluster.put('A', "b", "2");
    let mark = cluster.hold(id(1), 2_000);
    let later = cluster.put('A', "c", "3");
    cluster.run(1_500);
    assert_eq!([in_flight, queued, later].map(|put| written(&cluster, put)), [true, false, false]);
    assert!(cluster.pin(id(1), mark));
    assert!(written(&cluster, queued) && written(&cluster, later));
    assert_eq!(cluster.open_cuts(), [1; 3]);
    cluster.execute(CutAction::Free { id: id(1) }).unwrap();
    assert_eq!(cluster.open_cuts(), [0; 3]);
}

#[test]
fn member_that_skips_the_free_through_a_snapshot_drops_its_view() {
    let mut cluster = cluster_with(|config| config.log_retain_slots = 1);
    let mark = cluster.hold(id(1), 2_000);
    assert!(cluster.pin(id(1), mark));
    assert_eq!(cluster.open_cuts(), [1; 3]);
    cluster.network.rules.push(Rule { from: '*', to: 'C', group: None, kind: None, fate: Fate::Lost });
    cluster.execute(CutAction::Free { id: id(1) }).unwrap();
    for _ in 0..5 {
        cluster.write_delay();
        cluster.run(1_000);
        "AB".chars().for_each(|letter| cluster.flush(letter));
    }
    assert_eq!(cluster.open_cuts(), [0, 0, 1]);
    cluster.network.rules.clear();
    cluster.run(3_000);
    assert_eq!(cluster.open_cuts(), [0; 3]);
}

#[test]
fn range_read_does_not_interrupt_a_cut() {
    let mut cluster = cluster();
    let (mark, to) = (cluster.hold(id(1), 2_000), scatter_core::cut::MAX_FLOOR.next());
    cluster.submit(CutAction::RaiseRevision { to });
    cluster.run(ROUND_MS);
    assert!(cluster.pin(id(1), mark));
    assert_eq!(cluster.hold(id(2), 1).revision, to);
}

fn pause(reader: u64) -> CutAction {
    CutAction::Pause { reader, scan: Scan::all() }
}

#[test]
fn readers_share_a_pause_and_resume_before_the_writes() {
    let mut cluster = cluster();
    let Ok(CutOutcome::Paused { mark: paused, .. }) = cluster.execute(pause(1)) else { panic!("no pause") };
    let put = cluster.put('A', "k", "v");
    cluster.execute(pause(2)).unwrap();
    let resumes = [1, 2].map(|reader| {
        assert!(!written(&cluster, put));
        let resume = cluster.submit(CutAction::Resume { reader, to: Version(paused.revision.0 + reader) });
        cluster.run(3 * ROUND_MS);
        resume
    });
    assert!(written(&cluster, put));
    for resume in resumes {
        assert!(
            matches!(&cluster.cut_outcomes[&resume], CutOutcome::Done { mark } if mark.revision == paused.revision)
        );
    }
}

#[test]
fn readers_that_never_resume_starve_neither_writers_nor_cuts() {
    let mut cluster = cluster();
    let (mut paused_ms, mut total_ms) = (0, 0);
    while total_ms < 12_000 {
        cluster.submit(pause(total_ms));
        let delay = cluster.write_delay();
        assert!(delay <= 400 + ROUND_MS, "{delay} ms");
        (paused_ms, total_ms) = (paused_ms + delay, total_ms + delay + ROUND_MS);
    }
    assert!((1_000..2_000).contains(&paused_ms), "{paused_ms} ms");
    cluster.execute(CutAction::Probe { id: id(1) }).unwrap();
    cluster.submit(pause(1));
    let mark = cluster.hold(id(1), 2_000);
    cluster.submit(CutAction::Resume { reader: 1, to: mark.revision.next() });
    cluster.run(ROUND_MS);
    assert!(cluster.pin(id(1), mark));
}

#[test]
fn lapsed_hold_fails_only_after_a_write() {
    let mut cluster = cluster();
    let mark = cluster.hold(id(1), 130);
    assert_eq!(cluster.write_delay(), 130 - ROUND_MS);
    assert!(!cluster.pin(id(1), mark));
    assert_eq!(cluster.open_cuts(), [0; 3]);
    let mark = cluster.hold(id(2), 130);
    cluster.run(5_000);
    assert!(cluster.pin(id(2), mark));
}

#[test]
fn reads_continue_during_a_pause() {
    for read_mode in [ReadMode::Lease, ReadMode::Quorum] {
        let mut cluster = cluster_with(|config| config.read_mode = read_mode);
        cluster.hold(id(1), 2_000);
        let (put, group) = (cluster.put('A', "k", "v"), cluster.group());
        cluster.run(1_000);
        let reads = [cluster.request("read"), cluster.request("member read")];
        cluster.input('A', Input::Read { request: reads[0], group });
        cluster.input('B', Input::MemberRead { request: reads[1], group, reads: 1 });
        cluster.run(ROUND_MS);
        assert_eq!(reads.map(|read| cluster.replies.get(&read)), [Some(&Reply::ReadNow { group }); 2]);
        assert!(!written(&cluster, put));
    }
}

#[test]
fn repeated_and_late_holds_add_no_pause() {
    let mut cluster = cluster();
    cluster.hold(id(1), 100);
    cluster.hold(id(1), 100);
    assert_eq!(cluster.write_delay(), 100 - 2 * ROUND_MS);
    let mark = cluster.hold(id(2), 100);
    assert!(cluster.pin(id(2), mark));
    cluster.execute(CutAction::Free { id: CutId { attempt: 1, ..id(3) } }).unwrap();
    for request in 1..=3 {
        cluster.hold(id(request), 100);
        assert_eq!(cluster.write_delay(), 0, "cut {request}");
    }
}

#[test]
fn free_ends_only_its_own_hold() {
    let second_attempt = CutId { attempt: 1, ..id(1) };
    for (freed, delay) in [(second_attempt, 0), (id(1), 80), (id(2), 80)] {
        let mut cluster = cluster();
        cluster.hold(second_attempt, 100);
        cluster.execute(CutAction::Free { id: freed }).unwrap();
        assert_eq!(cluster.write_delay(), delay, "{freed}");
    }
}

#[test]
fn overlapping_cuts_both_succeed() {
    let mut cluster = cluster();
    let [first, second] = [1, 2].map(|request| cluster.hold(id(request), 250));
    let put = cluster.put('A', "k", "v");
    assert!(cluster.pin(id(1), first) && !written(&cluster, put));
    assert!(cluster.pin(id(2), second) && written(&cluster, put));
}

#[test]
fn overlapping_holds_pause_for_at_most_two_seconds() {
    let mut cluster = cluster();
    for request in 0..3 {
        cluster.hold(id(request), 1_500);
        cluster.run(600 - ROUND_MS);
    }
    assert_eq!(cluster.write_delay(), 200);
}

#[test]
fn abandoned_holds_take_a_tenth_of_the_time() {
    let mut cluster = cluster();
    let (end_ms, mut paused_ms) = (cluster.now_ms + 9_000, 0);
    while cluster.now_ms < end_ms {
        cluster.hold(id(cluster.now_ms), 250);
        paused_ms += cluster.write_delay().next_multiple_of(250);
    }
    assert_eq!(paused_ms, (500 + 9_000 / 10_u64).next_multiple_of(250));
    assert_eq!(cluster.execute(CutAction::Probe { id: id(1) }), Err(Refused::Overloaded));
    cluster.run(2_500);
    cluster.execute(CutAction::Probe { id: id(1) }).unwrap();
}

fn of_account(account: u64, action: CutAction) -> CutAction {
    action.within(Some(&CutScope { account, user: account, scan: Scan::all() }))
}

#[test]
fn reader_uses_up_only_its_own_budget() {
    let mut cluster = cluster();
    cluster.execute(of_account(1, CutAction::Hold { id: id(1), hold_ms: 1_000 })).unwrap();
    cluster.execute(of_account(2, CutAction::Free { id: id(1) })).unwrap();
    assert!((900..=1_000).contains(&cluster.write_delay()));
    let probe = || CutAction::Probe { id: id(2) };
    assert_eq!(cluster.execute(of_account(1, probe())), Err(Refused::Overloaded));
    cluster.execute(of_account(2, probe())).unwrap();
    cluster.execute(of_account(2, CutAction::Hold { id: id(2), hold_ms: 1_000 })).unwrap();
    cluster.write_delay();
    assert_eq!(cluster.execute(of_account(3, probe())), Err(Refused::Overloaded));
    cluster.execute(probe()).unwrap();
}

#[test]
fn flood_of_one_reader_shuts_out_nobody_else() {
    let mut cluster = cluster();
    let free = |request| CutAction::Free { id: id(request) };
    let flood = Vec::from_iter((0..300).map(|request| cluster.submit(of_account(1, free(request)))));
    let others = [of_account(2, free(0)), free(0)].map(|action| cluster.submit(action));
    cluster.run(500);
    assert!(matches!(cluster.replies[&flood[299]], Reply::Refused(Refused::Overloaded)));
    assert!(others.iter().all(|request| matches!(cluster.cut_outcomes[request], CutOutcome::Done { .. })));
}

#[test]
fn budget_counts_the_real_pause_instead_of_its_limit() {
    let mut cluster = cluster();
    for request in 0..20 {
        cluster.execute(CutAction::Probe { id: id(request) }).unwrap();
        let mark = cluster.hold(id(request), 2_000);
        assert!(cluster.pin(id(request), mark));
        cluster.execute(CutAction::Free { id: id(request) }).unwrap();
    }
}

#[test]
fn new_leader_is_not_paused_and_pins_only_unchanged_data() {
    let changes: [fn(&mut Cluster); 2] = [|it| it.crash('A'), |it| _ = it.transfer_leader('A', 'B')];
    let levels = [FeatureLevel::GROWTH, Config::default().feature_level];
    for (change, level) in changes.into_iter().flat_map(|change| levels.map(|level| (change, level))) {
        let mut cluster = cluster_with(|config| config.feature_level = level);
        let [first, second] = [1, 2].map(|request| cluster.hold(id(request), 2_000));
        change(&mut cluster);
        cluster.run(1_000);
        assert!(matches!(cluster.leader(), Some('B' | 'C')));
        // A history mark raises the revision, so the cut starts again.
        assert_eq!(cluster.pin(id(1), first), level < FeatureLevel::HISTORY);
        assert_eq!(cluster.write_delay(), 0);
        assert!(!cluster.pin(id(2), second));
    }
}

#[test]
fn split_waits_for_the_pin() {
    let mut cluster = cluster();
    let mark = cluster.hold(id(1), 500);
    let split = cluster.reshape('A', cluster.group(), "split", AdminOperation::Split { at: MIDDLE });
    cluster.run(300);
    assert!(cluster.pin(id(1), mark));
    cluster.run(300);
    assert!(matches!(cluster.replies[&split], Reply::GroupCreated { .. }));
}

#[test]
fn misrouted_hold_does_not_pause() {
    let mut cluster = cluster();
    cluster.reshape('A', cluster.group(), "split", AdminOperation::Split { at: MIDDLE });
    cluster.run(300);
    let hold = cluster.submit_at(MIDDLE, CutAction::Hold { id: id(1), hold_ms: 500 });
    let put = cluster.put('A', "b", "v");
    cluster.run(ROUND_MS);
    assert_eq!(cluster.cut_outcomes[&hold], CutOutcome::Changed);
    assert!(written(&cluster, put));
}

#[test]
fn cut_commands_have_bounded_headroom_in_a_full_queue() {
    let mut cluster = cluster_with(|config| config.queue_commands = 2);
    let mark = cluster.hold(id(1), 2_000);
    let puts = [(); 3].map(|()| cluster.put('A', "k", "v"));
    let [accepted @ .., rejected] = [(); 65].map(|()| cluster.submit(CutAction::Probe { id: id(2) }));
    cluster.run(500);
    assert!(accepted.iter().all(|probe| cluster.cut_outcomes.contains_key(probe)));
    assert_eq!(cluster.replies[&rejected], Reply::Refused(Refused::Overloaded));
    assert!(cluster.pin(id(1), mark));
    assert_eq!(puts.map(|put| written(&cluster, put)), [true, true, false]);
}

#[test]
fn rejected_hold_does_not_pause() {
    let mut cluster = cluster();
    assert!(matches!(cluster.execute(CutAction::Hold { id: id(1), hold_ms: 2_001 }), Err(Refused::Invalid(_))));
    assert_eq!(cluster.write_delay(), 0);
}

#[test]
fn cut_works_until_the_disks_are_completely_full() {
    let with_space = |disk_space| {
        let mut cluster = cluster();
        "ABC".chars().for_each(|letter| cluster.input(letter, Input::DiskSpace { disk_space }));
        cluster.run(200);
        cluster
    };
    let mut low = with_space(DiskSpace::Removals);
    let mark = low.hold(id(1), 250);
    assert!(low.pin(id(1), mark));
    assert_eq!(low.open_cuts(), [1; 3]);
    assert_eq!(with_space(DiskSpace::Reserve).execute(CutAction::Probe { id: id(1) }), Err(Refused::DiskFull));
}

#[test]
fn mark_ends_the_pause_and_shares_the_budget_of_cuts() {
    let mut cluster = cluster();
    let held = cluster.hold(id(1), 2_000);
    let (put, to) = (cluster.put('A', "a", "1"), held.revision.next());
    cluster.run(1_000);
    assert!(!written(&cluster, put));
    let mark = CutAction::Mark { id: id(1), held, decisions: Vec::new(), ttl_ms: 0, to };
    assert!(matches!(cluster.execute(mark), Ok(CutOutcome::Done { .. })));
    assert_eq!(cluster.open_cuts(), [0; 3]);
    assert!(written(&cluster, put));
    assert_eq!(cluster.execute(CutAction::ProbeMark { id: id(2), has_views: false }), Err(Refused::Overloaded));
}
