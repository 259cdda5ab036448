//! Runs the workloads against an in-process store. A seed decides how the clients interleave.

mod store;

use super::history::History;
use super::lists::READS_PER_ROUND;
use super::results::WorkloadResults;
use super::*;
use crate::options::Plant;
use store::{Fault, Store};

const CLIENTS: usize = 4;
/// Enough steps for more than two rounds of list appends.
const STEPS: usize = 5 * READS_PER_ROUND;

struct Run {
    store: Mutex<Store>,
    bank: Bank,
    lists: Lists,
}

fn connect(store: &Mutex<Store>, plant: Option<Plant>) -> Gateway<'_> {
    Gateway::new(Box::new(move |request| lock(store).call(request)), TIMEOUT, plant)
}

impl Run {
    fn new(fault: Fault) -> Self {
        let store = Mutex::new(Store::new(Random::new(0)));
        let bank = Bank::open(&mut connect(&store, None)).expect("the store has no fault yet");
        lock(&store).fault = fault;
        Self { store, bank, lists: Lists::default() }
    }

    fn load(&self, seed: u64, plant: Option<Plant>) {
        let (gateway, random) = (&mut connect(&self.store, plant), &mut Random::new(seed));
        let mut snapshots = [const { None }; CLIENTS];
        for _ in 0..STEPS {
            self.bank.step(gateway, random);
            let client = random.index(CLIENTS);
            match snapshots[client].take() {
                Some(snapshot) => self.lists.append(gateway, random, snapshot),
                None => snapshots[client] = self.lists.read(gateway, random),
            }
        }
    }

    fn finish(self) -> TxnResults {
        lock(&self.store).fault = Fault::None;
        let gateway = &mut connect(&self.store, None);
        let unreadable = self.bank.finish(gateway).and(self.lists.finish(gateway)).is_err();
        TxnResults { bank: self.bank.results(), lists: self.lists.results(), unreadable, leftovers: None }
    }
}

fn run(fault: Fault, plant: Option<Plant>) -> TxnResults {
    let run = Run::new(fault);
    run.load(1, plant);
    run.finish()
}

#[track_caller]
fn assert_reports(results: &WorkloadResults, anomaly: &str) {
    assert!(results.details.iter().any(|detail| detail.contains(anomaly)), "no {anomaly} in {results:#?}");
}

#[test]
fn correct_store_passes_with_concurrent_clients_and_unknown_outcomes() {
    let run = Run::new(Fault::Outages);
    std::thread::scope(|scope| {
        for seed in 1..=3 {
            let run = &run;
            scope.spawn(move || run.load(seed, None));
        }
    });
    let results = run.finish();
    assert_eq!(results.failures(), [""; 0], "{results:#?}");
    for counts in [results.bank, results.lists] {
        assert!(counts.condition_false > 0 && counts.rejected > 0 && counts.unknown > 0, "{counts:?}");
    }
}

#[test]
fn ended_rounds_are_checked_and_deleted_during_the_run() {
    let run = Run::new(Fault::None);
    run.load(1, None);
    assert!(lock(&run.store).rows.keys().all(|key| key.starts_with("account-") || key.starts_with("list-2-")));
    let results = run.finish();
    assert_eq!((results.lists.checks, results.failures()), (3, vec![]));
}

#[test]
fn torn_commit_is_detected() {
    let results = run(Fault::TornCommit, None);
    assert_reports(&results.bank, "do not add up");
    assert_reports(&results.lists, "not strictly serializable");
    assert_eq!(results.failures().len(), 2);
}

#[test]
fn lost_update_is_detected() {
    for results in [run(Fault::LostUpdate, None), run(Fault::None, Some(Plant::NoConditions))] {
        assert_reports(&results.bank, "impossible balance");
        assert_reports(&results.lists, "lost-update");
    }
}

#[test]
fn write_skew_is_detected() {
    assert_reports(&run(Fault::WriteSkew, None).lists, "not strictly serializable");

    let (x, y, mut history) = ("x".to_owned(), "y".to_owned(), History::default());
    for id in [history.invoke(vec![x.clone()]), history.invoke(vec![y.clone()])] {
        history.commit(id, [(&x, &[][..]), (&y, &[][..])].into_iter());
    }
    assert!(history.check().is_err_and(|anomalies| anomalies.starts_with("G2-item:")));
}

#[test]
fn stale_read_is_detected() {
    assert_reports(&run(Fault::StaleRead, None).lists, "G-single-item-realtime");
}

#[test]
fn misreported_outcomes_are_detected() {
    for (fault, anomaly) in [(Fault::LostCommit, "lost-update"), (Fault::AppliedButRejected, "G1a")] {
        let results = run(fault, None);
        assert_reports(&results.bank, "its transfers give");
        assert_reports(&results.lists, anomaly);
    }
}

#[test]
fn unexpected_replies_are_violations() {
    let results = run(Fault::WrongStatus, None);
    assert_reports(&results.bank, "returned 409");
    assert_reports(&results.lists, "returned 409");
}

#[test]
fn planted_torn_commit_is_detected() {
    let results = run(Fault::Outages, Some(Plant::TornCommit));
    assert_reports(&results.bank, "do not add up");
    assert_reports(&results.lists, "not strictly serializable");
}

#[test]
fn element_that_was_never_appended_is_detected() {
    let mut history = History::default();
    let id = history.invoke(Vec::new());
    history.commit(id, [(&"x".to_owned(), &[7][..])].into_iter());
    assert!(history.check().is_err_and(|anomaly| anomaly.contains("never appended")));
}

#[test]
fn run_without_a_commit_is_inconclusive() {
    let run = Run::new(Fault::None);
    lock(&run.store).down = true;
    run.load(1, None);
    lock(&run.store).down = false;
    let failures = run.finish().failures();
    assert!(failures.len() == 2 && failures.iter().all(|failure| failure.contains("inconclusive")), "{failures:?}");
}

#[test]
fn unreadable_keys_fail_the_run_but_are_still_checked() {
    let run = Run::new(Fault::None);
    run.load(1, None);
    lock(&run.store).down = true;
    let results = run.finish();
    assert_eq!(results.failures(), ["accounts or lists are unreadable"]);
    assert_eq!(results.lists.checks, 3);
}

#[test]
fn leftovers_and_missing_gauges_fail_the_run() {
    let (node, passed) = (SocketAddr::from(([127, 0, 0, 1], 0)), run(Fault::None, None));
    for gauge in GAUGES {
        for (value, failures) in [(Some(0), 0), (Some(1), 1), (None, 1)] {
            let leftovers = check_gauges(node, |_, name| if name == gauge { value } else { Some(0) }).err();
            assert_eq!(TxnResults { leftovers, ..passed.clone() }.failures().len(), failures, "{gauge}: {value:?}");
        }
    }
}

#[test]
fn backup_must_have_all_accounts_and_their_sum() {
    for (accounts, balance, violations) in [(10, "100", 0), (10, "99", 1), (8, "125", 1)] {
        let bank = Run::new(Fault::None).bank;
        let row = |account| serde_json::json!({ "key": format!("account-{account}"), "value": balance });
        bank.audit_backup(&(0..accounts).map(row).collect::<Vec<_>>());
        assert_eq!(bank.results().violations, violations, "{accounts} accounts of {balance}");
    }
}
