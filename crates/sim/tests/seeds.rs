//! Runs fixed, fresh and regression seeds, and checks determinism and fault coverage.

use scatter_core::entry::EntryKind;
use scatter_sim::nemesis::steps::{FailureMode, Step};
use scatter_sim::plan::{Plan, Profile};
use scatter_sim::run::{catch_panics, run};
use scatter_sim::scenarios::Scenario;
use scatter_sim::txn::{CoordinationCounts, CutCounts};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Seeds that once failed, each with its profile and the bug it exposed.
const REGRESSIONS: &str = include_str!("regressions.txt");

fn must_pass(seed: u64, profile: Option<Profile>) {
    let report = run(seed, profile, false);
    let flag = profile.map(|profile| format!(" --profile {}", profile.name())).unwrap_or_default();
    assert_eq!(report.failure, None, "replay: scatter-sim run --seed {seed}{flag} --trace");
}

#[test]
fn fixed_seeds_pass_in_every_profile() {
    catch_panics();
    for profile in Profile::ALL {
        for seed in 1..=12 {
            must_pass(seed, Some(*profile));
        }
    }
}

#[test]
fn fresh_seeds_pass() {
    catch_panics();
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap();
    let first = u64::from(since.subsec_nanos()) << 20 ^ since.as_secs();
    println!("fresh seeds from {first}");
    for seed in first..first + 60 {
        must_pass(seed, None);
    }
}

#[test]
fn replica_checks_finish_under_faults() {
    catch_panics();
    let agreed: usize = (1..=4).map(|seed| run(seed, Some(Profile::Coordination), false).agreed_checks).sum();
    assert!(agreed >= 10, "{agreed}");
}

#[test]
fn refused_writes_are_never_applied() {
    catch_panics();
    let mut shed = 0;
    for seed in 13..=24 {
        let report = run(seed, Some(Profile::Overload), false);
        assert_eq!(report.failure, None, "replay: scatter-sim run --seed {seed} --profile overload --trace");
        shed += report.shed_writes;
    }
    println!("{shed} writes were refused");
    assert!(shed >= 100);
}

#[test]
fn regression_seeds_pass() {
    catch_panics();
    for line in REGRESSIONS.lines().filter(|line| !line.starts_with('#') && !line.trim().is_empty()) {
        let mut words = line.split_whitespace();
        let seed = words.next().and_then(|word| word.parse().ok()).expect("a line begins with a seed");
        let profile = words.next().and_then(|word| word.parse().ok());
        must_pass(seed, profile);
    }
}

#[test]
fn crashes_cover_every_operation_step() {
    catch_panics();
    let mut untested: Vec<Step> = Step::all().collect();
    // The disaster profile reaches every step of a group operation, including recovery. This seed range covers those
    // steps quickly.
    for seed in 2001..=3200 {
        let report = run(seed, Some(Profile::Disaster), false);
        assert_eq!(report.failure, None, "replay: scatter-sim run --seed {seed} --profile disaster --trace");
        let crashed = |step: &Step| {
            report.step_faults.iter().any(|fault| fault.step == *step && fault.mode == FailureMode::Crash)
        };
        untested.retain(|step| !crashed(step));
        if untested.is_empty() {
            return;
        }
    }
    panic!("no crash hit {untested:?}");
}

/// For every kind of log entry that group operations use, some run must inject a one-way or two-way partition when such
/// an entry is proposed, accepted or applied. Recovery entries are excluded, because only the disaster profile has
/// them.
#[test]
fn partitions_cover_every_entry_kind() {
    catch_panics();
    let kind = |step: &Step| match step {
        Step::Proposed(kind) | Step::Accepted(kind) | Step::Applied(kind) => Some(*kind),
        Step::ChildCreated | Step::Stalled | Step::Imported | Step::Tombstoned => None,
    };
    let mut untested: Vec<EntryKind> = Step::all().filter_map(|step| kind(&step)).collect();
    untested.retain(|kind| *kind != EntryKind::Recover);
    for seed in 1..=600 {
        let report = run(seed, Some(Profile::Ring), false);
        assert_eq!(report.failure, None, "replay: scatter-sim run --seed {seed} --profile ring --trace");
        let cut_off = |at: &EntryKind| {
            report.step_faults.iter().any(|fault| kind(&fault.step) == Some(*at) && fault.mode != FailureMode::Crash)
        };
        untested.retain(|kind| !cut_off(kind));
        if untested.is_empty() {
            return;
        }
    }
    panic!("no partition hit {untested:?}");
}

#[test]
fn cuts_succeed_under_faults_and_meet_committed_intents() {
    catch_panics();
    let mut counts = CutCounts::default();
    for seed in 13..=200 {
        let report = run(seed, Some(Profile::Cuts), false);
        assert_eq!(report.failure, None, "replay: scatter-sim run --seed {seed} --profile cuts --trace");
        counts += report.cuts;
        let CutCounts { under_faults, with_intents, across_range_changes, floors, .. } = counts;
        if [under_faults, with_intents, across_range_changes, floors].iter().all(|count| *count >= 5) {
            return;
        }
    }
    panic!("{counts}");
}

#[test]
fn watches_and_sessions_are_exercised() {
    let wanted = ["joins of shared feeds", "locks", "progress events", "resets", "resumptions", "watched cleanups"];
    must_exercise(Profile::Coordination, &wanted);
}

#[test]
fn range_reads_and_attributes_are_exercised() {
    let wanted = [
        "awaited deletes",
        "contended snapshots of several groups under faults",
        "extended commands below their level",
        "kept keys",
        "kept keys in cuts",
        "keys released with a TTL",
        "range floors",
        "range indexes",
        "range wake-ups",
        "retained bindings",
        "watched changes with metadata",
    ];
    must_exercise(Profile::Ranges, &wanted);
    assert!((1..=200).filter(|seed| Plan::draw(*seed, None).profile == Profile::Ranges).count() >= 10);
}

/// Runs seeds until each of the `wanted` cases has occurred ten times.
fn must_exercise(profile: Profile, wanted: &[&str]) {
    catch_panics();
    let mut counts = CoordinationCounts::default();
    for seed in 13..=60 {
        let report = run(seed, Some(profile), false);
        assert_eq!(report.failure, None, "replay: scatter-sim run --seed {seed} --profile {} --trace", profile.name());
        counts += &report.coordination;
        if wanted.iter().all(|name| counts.0.get(name) >= Some(&10)) {
            return;
        }
    }
    panic!("{counts}");
}

#[test]
fn runs_are_deterministic() {
    catch_panics();
    for profile in [
        Profile::Everything,
        Profile::Birth,
        Profile::Snapshots,
        Profile::Transactions,
        Profile::Cuts,
        Profile::Coordination,
        Profile::Ranges,
    ] {
        let first = run(77, Some(profile), true);
        let second = run(77, Some(profile), true);
        assert!(first.text == second.text, "two runs of one seed differ");
        assert!(!first.text.is_empty());
        let quiet = run(77, Some(profile), false);
        assert_eq!((quiet.digest, quiet.events), (first.digest, first.events), "keeping the text changes the run");
        assert_ne!(run(78, Some(profile), false).digest, first.digest);
    }
}

#[test]
fn a_node_with_only_a_leftover_replica_is_ready() {
    let profile = Some(Profile::Membership);
    let mut seeds = (1..=300).filter(|seed| Plan::draw(*seed, profile).scenario == Some(Scenario::OnlyLeftover));
    let is_reached = seeds.any(|seed| {
        let report = run(seed, profile, true);
        assert_eq!(report.failure, None, "replay: scatter-sim run --seed {seed} --profile membership --trace");
        report.text.contains("is ready with a leftover replica")
    });
    assert!(is_reached, "no seed completes the scenario");
}
