//! The `planted` subcommand: enables each planted bug in turn and searches for a seed that catches it.

use crate::{PlantedArguments, print_line, progress_bar, threads};
use indicatif::ProgressBar;
use scatter_core::planted::{Bug, plant};
use scatter_sim::member_reads::Reads;
use scatter_sim::plan::{Plan, Profile};
use scatter_sim::run::{Report, run_plan};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Returns the profile that exposes `bug`, or `None` if any profile can.
fn profile_for(bug: Bug) -> Option<Profile> {
    match bug {
        Bug::RecoveryPresumesAbort
        | Bug::RecoveryAsksNobody
        | Bug::CondemnedHeard
        | Bug::RecoversUncondemned
        | Bug::ClaimsIgnored
        | Bug::SparedForgotten
        | Bug::AheadIgnored
        | Bug::ForgetsInOldSlots
        | Bug::RecoveredSplitsUnknown
        | Bug::RecoveredEndsUnknown
        | Bug::AskedIsOrdered => Some(Profile::Disaster),
        // These bugs need a configuration that follows an overwritten slot, or whose decision few members know.
        Bug::AdoptsStaleConfiguration
        | Bug::LeaseOfAdopted
        | Bug::RemovalToldUnsynced
        | Bug::ChangeDoneUntold
        | Bug::AdoptedAsksNobody
        | Bug::SetBehindUndecided
        | Bug::UnbornRetires => Some(Profile::Membership),
        // The scenarios for these bugs need spare hosts.
        Bug::LostChildAwaited
        | Bug::MergedChildUntold
        | Bug::BlankSkipsChild
        | Bug::DismissedGainerAwaited
        | Bug::MergedGainerAwaited
        | Bug::BuriedGainerAwaited
        | Bug::SpentInherited
        | Bug::SpentGainerOwed
        | Bug::MergedIsUnborn
        | Bug::EndingUnflushed
        | Bug::FullNodeRefusesChild
        | Bug::LateMergeUnflushed
        | Bug::LoserNotSought
        | Bug::LeftoversKeepEachOther
        | Bug::MergedGainerNeedsNothing => Some(Profile::Membership),
        Bug::SeedsAskedAlone
        | Bug::VouchServesOtherGroup
        | Bug::VouchBeforeBarrier
        | Bug::VouchWithoutMajority
        | Bug::AskAfterPromise
        | Bug::LearnerAskCounts
        | Bug::VouchUnderAdopted
        | Bug::ReadBeatConfirmsAll
        | Bug::ReadBeatIgnoresPromise
        | Bug::OvertakenLeads => Some(Profile::Ring),
        Bug::FullDiskHeldUp
        | Bug::ShortKeepsNothing
        | Bug::ReserveEstimated
        | Bug::FullestNotCounted
        | Bug::FullLeaderShifts
        | Bug::HalvedAsHuge => Some(Profile::Disks),
        Bug::ReverseAsksCursorsOwner
        | Bug::ArcListedWhole
        | Bug::PagePassesGroupEnd
        | Bug::NotedAfterLook
        | Bug::ParkedWriteApplied
        | Bug::UnchangedUnread
        | Bug::ExpiryWakesNobody
        | Bug::TicketForgotten
        | Bug::DeposedKeepsWaiters => Some(Profile::Listing),
        Bug::PatienceFixed => Some(Profile::Slow),
        Bug::ExpiryAwaitsRest
        | Bug::RoundsPutOffClock
        | Bug::SealStopsExpiry
        | Bug::MovesWhileSilent
        | Bug::LeavesUntold
        | Bug::DeadHoldMembers
        | Bug::OffsetsExact
        | Bug::AppliedAsBefore => Some(Profile::Busy),
        Bug::TooNewTakenIn | Bug::AskBelowLevel => Some(Profile::Releases),
        // These bugs need a leader with a longer lease than its followers grant, or with a slower clock.
        Bug::LeaseToldUngranted | Bug::LeaseNotCut => Some(Profile::Clocks),
        Bug::FreshBeforeReplay => Some(Profile::Crashes),
        Bug::LaggardElected | Bug::SnapshotLosesPlace | Bug::SnapshotsOvertaken | Bug::LogCutBehindSnapshot => {
            Some(Profile::Snapshots)
        }
        Bug::OutageNotCounted
        | Bug::TimeToldBehind
        | Bug::DroppedTimeCounted
        | Bug::ClockOfSeal
        | Bug::KnownLaneTrusted
        | Bug::LeftOutUnforgotten
        | Bug::CoverSparesTooLong => Some(Profile::Partitions),
        Bug::HandOverToldEarly
        | Bug::HungMemberCounts
        | Bug::HungLeaderCounts
        | Bug::SetNeedsUnassembled
        | Bug::SplitBeforeAssembled
        | Bug::ChildForgottenEarly
        | Bug::FullKeepsSetUndecided
        | Bug::TellsForEver
        | Bug::HungStoreCounts
        | Bug::IdleStoreCounts
        | Bug::WaitingKeepsLeader
        | Bug::HungLeaderNeedsHeir
        | Bug::EachRefusalDeposes
        | Bug::BarrenStandsAgain
        | Bug::LaggardStandsOn
        | Bug::SuccessorUntold
        | Bug::RetiredAwaitsForEver
        | Bug::LaggingLeaderIgnored
        | Bug::UnassembledKeepsLeader
        | Bug::OutdatedLeaderFollowed
        | Bug::UnassembledSetDecides
        | Bug::PresentSetUnasked
        | Bug::BusyLoserSilent
        | Bug::IdleLaggardAwaited
        | Bug::FruitlessLeads
        | Bug::SplitJudgedByLink
        | Bug::HungMachineLeads
        | Bug::MergedBeforeChild
        | Bug::CongestionBrakesAll => Some(Profile::HandOver),
        // Only work that involves several state machines can fail halfway.
        Bug::DoneLostWithError => Some(Profile::Ring),
        // This bug needs repeated crashes while the log and the store are at different slots.
        Bug::UnsureLogKept => Some(Profile::Snapshots),
        _ => bug.is_between_groups().then_some(Profile::Ring),
    }
}

/// Returns the plan with which `seed` searches for `bug`.
fn plan(bug: Bug, seed: u64) -> Plan {
    let reads = match bug {
        Bug::ReadJoinsSentAsk
        | Bug::AskConfirmsOtherReads
        | Bug::AskNumbersRepeat
        | Bug::VouchBeforeBarrier
        | Bug::VouchWithoutMajority
        | Bug::LearnerAskCounts
        | Bug::AskAfterPromise
        | Bug::VouchUnderAdopted
        | Bug::VouchDecidesOtherBallot
        | Bug::MemberReadUnapplied
        | Bug::AskBelowLevel
        | Bug::VouchServesOtherGroup
        | Bug::MemberReadsDropped
        | Bug::ReadBeatConfirmsAll
        | Bug::ReadBeatIgnoresPromise => Reads::AtVoters,
        _ => Reads::AtLeader,
    };
    Plan::draw_with(seed, profile_for(bug), reads)
}

/// The seed that caught each bug, by bug name. The file has one line per bug.
type KnownSeeds = BTreeMap<String, u64>;

fn read(path: &Path) -> Result<KnownSeeds, String> {
    let text = std::fs::read_to_string(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let parse = |line: &str| {
        let (name, seed) = line.split_once(' ')?;
        Some((name.to_owned(), seed.parse().ok()?))
    };
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines
        .map(|line| parse(line).ok_or_else(|| format!("{}: expected `BUG SEED`, found: {line}", path.display())))
        .collect()
}

fn write(path: &Path, known: &KnownSeeds) -> Result<(), String> {
    let mut text =
        "# The seed that last caught each planted bug. Written by `make planted ARGS=\"--note FILE\"`.\n".to_owned();
    for (name, seed) in known {
        text += &format!("{name} {seed}\n");
    }
    std::fs::write(path, text).map_err(|error| format!("cannot write {}: {error}", path.display()))
}

/// Tests each selected bug and prints the results. Returns true if all were caught.
pub(crate) fn run_all(arguments: &PlantedArguments) -> Result<bool, String> {
    let known = arguments.known.as_deref().map(read).transpose()?.unwrap_or_default();
    let noted = arguments.note.as_deref().filter(|path| path.exists());
    let mut noted = noted.map(read).transpose()?.unwrap_or_default();
    let wanted = |bug: &Bug| {
        let named = arguments.bug.as_deref().is_none_or(|name| name == bug.name());
        named && (!arguments.listed || known.contains_key(bug.name()))
    };
    let bugs: Vec<Bug> = Bug::ALL.iter().copied().filter(wanted).collect();
    if bugs.is_empty() {
        return Err("no planted bug has that name".to_owned());
    }
    let mut survivors = Vec::new();
    for bug in &bugs {
        let bar = progress_bar(arguments.seeds);
        bar.set_message(bug.name());
        let from = known.get(bug.name()).copied().unwrap_or(arguments.from);
        let caught = catch(*bug, from, arguments, &bar);
        bar.finish_and_clear();
        let profile = profile_for(*bug).map_or("any", Profile::name);
        match caught {
            Some((tried, report)) => {
                let (name, invariant) = (bug.name(), report.invariant.unwrap_or_default());
                noted.insert(name.to_owned(), report.seed);
                print_line(&format!(
                    "{name}: caught after {tried} seeds (profile {profile}, seed {}, I{invariant})",
                    report.seed
                ));
            }
            None => {
                print_line(&format!("{}: SURVIVED {} seeds (profile {profile})", bug.name(), arguments.seeds));
                survivors.push(bug.name());
            }
        }
    }
    print_line(&format!("{} of {} planted bugs caught", bugs.len() - survivors.len(), bugs.len()));
    if !survivors.is_empty() {
        print_line(&format!("survivors: {}", survivors.join(", ")));
    }
    if let Some(path) = &arguments.note {
        write(path, &noted)?;
    }
    Ok(survivors.is_empty())
}

/// Returns true if the seed passes with the bug disabled. Otherwise its failure proves nothing about the bug.
fn passes_without(bug: Bug, seed: u64) -> bool {
    plant(None);
    let passes = run_plan(plan(bug, seed), false).failure.is_none();
    plant(Some(bug));
    passes
}

/// Runs consecutive seeds with `bug` enabled. Returns the number of seeds tried and the first failure.
fn catch(bug: Bug, from: u64, arguments: &PlantedArguments, bar: &ProgressBar) -> Option<(u64, Report)> {
    let next = AtomicU64::new(from);
    let caught: Mutex<Option<Report>> = Mutex::new(None);
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for _ in 0..threads(arguments.threads) {
            scope.spawn(|| {
                plant(Some(bug));
                while !stop.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= from + arguments.seeds {
                        break;
                    }
                    let report = run_plan(plan(bug, seed), arguments.trace);
                    bar.inc(1);
                    if arguments.trace {
                        print_line(&report.text);
                    }
                    if report.failure.is_some() && passes_without(bug, seed) {
                        stop.store(true, Ordering::Relaxed);
                        if let Ok(mut caught) = caught.lock() {
                            caught.get_or_insert(report);
                        }
                    }
                }
            });
        }
    });
    caught.into_inner().ok().flatten().map(|report| (report.seed - from + 1, report))
}
