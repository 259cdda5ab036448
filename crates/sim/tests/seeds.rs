//! Runs fixed and fresh seeds, and checks determinism and fault coverage.

use scatter_core::Config;
use scatter_core::entry::EntryKind;
use scatter_core::types::FeatureLevel;
use scatter_sim::nemesis::steps::{FailureMode, Step};
use scatter_sim::plan::{Fault, PLAN_SEEDS, Plan, Profile};
use scatter_sim::releases::Releases;
use scatter_sim::run::{catch_panics, run, run_plan};
use scatter_sim::scenarios::{Scenario, Story};
use scatter_sim::txn::{CoordinationCounts, CutCounts};
use std::collections::BTreeSet;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn must_pass(seed: u64, profile: Option<Profile>) {
    let report = run(seed, profile, false);
    let flag = profile.map(|profile| format!(" --profile {}", profile.name())).unwrap_or_default();
    assert_eq!(report.failure, None, "replay: scatter-sim run --seed {seed}{flag} --trace");
}

#[test]
fn first_seeds_pass_in_every_profile() {
    catch_panics();
    for profile in Profile::ALL {
        for seed in 1..=2 {
            must_pass(seed, Some(*profile));
        }
    }
}

#[test]
fn fixed_seeds_pass_in_every_profile() {
    catch_panics();
    for profile in Profile::ALL {
        for seed in 3..=12 {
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
fn damaged_replicas_are_rebuilt() {
    catch_panics();
    let rebuilds: usize = (1..=4).map(|seed| run(seed, Some(Profile::Damage), false).rebuilds).sum();
    assert!(rebuilds >= 10, "{rebuilds}");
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
fn four_in_five_runs_use_the_newest_level_and_the_others_upgrade_to_it() {
    let newest = Config::default().feature_level;
    let named = Profile::ALL.iter().copied().filter(|profile| *profile != Profile::Releases).map(Some);
    for profile in named.chain([None]) {
        let releases: Vec<Releases> = (1..=2_000).map(|seed| Plan::draw(seed, profile).releases).collect();
        assert!(releases.iter().all(|releases| releases.newest == newest), "{profile:?}");
        let upgrades = releases.iter().filter(|releases| releases.oldest < newest).count();
        assert!(upgrades * 5 <= releases.len(), "{profile:?} has {upgrades} upgrades");
        if profile.is_none() {
            assert!(
                (1..FeatureLevel::FLOOR.0)
                    .all(|level| releases.iter().any(|it| it.old_level == Some(FeatureLevel(level))))
            );
        }
    }
}

#[test]
fn policies_damage_and_admission_meet_in_every_profile() {
    let named =
        Profile::ALL.iter().copied().filter(|it| !matches!(it, Profile::Degraded | Profile::Rollbacks)).map(Some);
    for profile in named.chain([None]) {
        let plans: Vec<Plan> = (1..=1_000).map(|seed| Plan::draw(seed, profile)).collect();
        let permille = |has: fn(&Plan) -> bool| plans.iter().filter(|plan| has(plan)).count();
        let policies = permille(|plan| plan.policies.as_ref().is_some_and(|rules| rules.topology.is_some()));
        assert!(policies >= 400 && (policies <= 600 || profile.is_some()), "{profile:?}: {policies}");
        assert!(permille(|plan| plan.has_damage) >= 200, "{profile:?}");
        assert!(permille(|plan| plan.has_admission) >= 270, "{profile:?}");
        assert!(permille(|plan| plan.policies.is_some() && plan.has_damage && plan.has_admission) >= 20, "{profile:?}");
    }
    let has = |profile, fault| Plan::draw(1, Some(profile)).faults.contains(&fault);
    assert!(has(Profile::Copies, Fault::Crash) && has(Profile::Copies, Fault::Partition));
    assert!(has(Profile::Damage, Fault::Members) && has(Profile::Damage, Fault::Wipe));
}

#[test]
fn every_repair_story_passes() {
    catch_panics();
    for (seed, story) in (0..).zip(Story::ALL) {
        let plan = Plan { duration: 0, ..Plan::plain(seed, Some(Profile::ShortLived)) };
        assert_eq!(plan.scenario, Some(Scenario::Repair(story)));
        assert_eq!(run_plan(plan, false).failure, None, "{story:?}");
    }
}

#[test]
fn a_cut_outlasts_a_demotion() {
    catch_panics();
    let plans = (1..).map(|seed| Plan { duration: 0, ..Plan::draw(seed, Some(Profile::Cuts)) });
    let plans = plans.filter(|plan| plan.scenario == Some(Scenario::DemotionUnderCut)).take(3);
    let reports = Vec::from_iter(plans.map(|plan| run_plan(plan, false)));
    reports.iter().for_each(|report| assert_eq!(report.failure, None, "seed {}", report.seed));
    assert!(reports.iter().any(|report| report.demotions > 0));
}

#[test]
fn demotions_meet_the_other_mechanisms() {
    catch_panics();
    let plans = (1..=2_000).map(|seed| Plan::draw(seed, None));
    let plans: Vec<Plan> = plans.filter(|plan| plan.demotes() && plan.profile != Profile::ShortLived).collect();
    assert!(plans.len() >= 240, "{}", plans.len());
    let demotes_with = |has: fn(&Plan) -> bool| {
        plans.iter().filter(|plan| has(plan)).any(|plan| run_plan(plan.clone(), false).demotions > 0)
    };
    assert!(demotes_with(|plan| plan.faults.contains(&Fault::Split) && plan.faults.contains(&Fault::Merge)));
    assert!(demotes_with(|plan| plan.faults.contains(&Fault::Disaster)));
    assert!(demotes_with(|plan| plan.has_damage));
    assert!(demotes_with(Plan::has_cuts));
    assert!(demotes_with(|plan| plan.releases.oldest < plan.releases.newest));
}

#[test]
fn a_fresh_seed_has_the_plan_of_its_named_profile() {
    let mut profiles = BTreeSet::new();
    for seed in 1..=2_000 {
        let fresh = Plan::draw(seed, None);
        assert_eq!(format!("{fresh:?}"), format!("{:?}", Plan::draw(seed, Some(fresh.profile))));
        profiles.insert(fresh.profile);
    }
    assert_eq!(Vec::from_iter(profiles), Profile::ALL);
}

#[test]
fn distant_seeds_share_a_plan_but_not_a_run() {
    let (near, far) = (7, 7 + PLAN_SEEDS);
    assert_eq!(format!("{:?}", Plan::draw(near, None)), format!("{:?}", Plan { seed: near, ..Plan::draw(far, None) }));
    assert_ne!(run(near, Some(Profile::Calm), false).digest, run(far, Some(Profile::Calm), false).digest);
}

#[test]
fn crashes_cover_every_operation_step() {
    catch_panics();
    let mut untested: Vec<Step> = Step::all().collect();
    // The disaster profile reaches every step of a group operation, including recovery.
    for seed in 1..=3_000 {
        // Random draws need hundreds of seeds for the rarest steps.
        let fault_step = untested.last().copied().filter(|_| seed > 40);
        let report = run_plan(Plan { fault_step, ..Plan::draw(seed, Some(Profile::Disaster)) }, false);
        assert_eq!(report.failure, None, "seed {seed} of the disaster profile, with faults at {fault_step:?}");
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
    let wanted = [
        "joins of shared feeds",
        "locks",
        "progress events",
        "resets",
        "resumptions",
        "watched cleanups",
        "whole states",
    ];
    must_exercise(Profile::Coordination, &wanted, 13..=60);
}

#[test]
fn range_reads_and_attributes_are_exercised() {
    let wanted = [
        "awaited deletes",
        "contended snapshots of several groups under faults",
        "kept keys",
        "kept keys in cuts",
        "keys released with a TTL",
        "range floors",
        "range indexes",
        "range pauses and resumptions",
        "range wake-ups",
        "retained bindings",
        "watched changes with metadata",
    ];
    must_exercise(Profile::Ranges, &wanted, 13..=60);
}

#[test]
fn range_conditions_and_moved_anchors_are_exercised() {
    let wanted = [
        "claims",
        "commits at moved anchors",
        "false range conditions",
        "followed anchors",
        "pieces of divided ranges",
        "read-only transactions with ranges",
        "true conditions on empty ranges",
        "true conditions on unchanged ranges",
        "writes inside own ranges",
    ];
    must_exercise(Profile::Spans, &wanted, 13..=200);
}

#[test]
fn rollbacks_are_exercised() {
    let wanted = ["forks", "held witnesses", "polls of lost cursors", "polls after a clean restart"];
    must_exercise(Profile::Rollbacks, &wanted, 13..=100);
}

#[test]
fn restore_points_are_exercised() {
    let wanted = [
        "ended chains",
        "restore points across range changes",
        "restore points after a restart",
        "restore points under faults",
        "restore points with bound keys",
        "restore points with intents",
        "restore points with later changes",
    ];
    must_exercise(Profile::Backups, &wanted, 13..=200);
}

/// Runs seeds until each of the `wanted` cases has occurred ten times.
fn must_exercise(profile: Profile, wanted: &[&str], seeds: impl Iterator<Item = u64>) {
    catch_panics();
    let mut counts = CoordinationCounts::default();
    for seed in seeds {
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
        Profile::Backups,
        Profile::Spans,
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

#[test]
fn a_loss_that_the_nodes_cannot_prevent_is_excused() {
    catch_panics();
    let is_reached = (9_600_106..9_600_400).any(|seed| {
        let report = run(seed, Some(Profile::Damage), false);
        assert_eq!(report.failure, None, "replay: scatter-sim run --seed {seed} --profile damage --trace");
        report.has_excused_loss
    });
    assert!(is_reached, "no seed ends with an excused loss");
}

#[test]
fn only_a_crash_excuses_the_truncation_of_a_quarantined_log() {
    catch_panics();
    for (scenario, is_excused) in [(Scenario::FlushAfterQuarantine, false), (Scenario::CrashAfterQuarantine, true)] {
        for seed in 1..=4 {
            let calm = Plan::plain(seed, Some(Profile::Calm));
            let plan = Plan { duration: 0, has_damage: true, scenario: Some(scenario), ..calm };
            let report = run_plan(plan, false);
            assert_eq!(report.failure, None, "{scenario:?}, seed {seed}");
            assert_eq!(report.has_excused_loss, is_excused, "{scenario:?}, seed {seed}");
            assert_eq!(report.rebuilds, if is_excused { 0 } else { 2 }, "{scenario:?}, seed {seed}");
        }
    }
}
