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
        | Bug::RecoveryIgnoresSurvivors
        | Bug::FencingIgnored
        | Bug::RecoveryWithoutFencing
        | Bug::ClaimsIgnored
        | Bug::RemovedCountsAsLost
        | Bug::RecoverySkipsCatchUp
        | Bug::EvictionUsesOldSlots
        | Bug::RecoveredSplitsEarly
        | Bug::RecoveredMergesEarly
        | Bug::DryRunRecovers => Some(Profile::Disaster),
        // These bugs need a configuration entry that either follows an overwritten log slot or is known to be decided
        // by only a few members.
        Bug::AdoptsStaleConfiguration
        | Bug::LeaseAfterAdoption
        | Bug::RemovalSentBeforeSync
        | Bug::ChangeDoneEarly
        | Bug::AdopterSkipsQuery
        | Bug::ConfigurationAfterUndecided
        | Bug::ChildRetiresBeforeReplay => Some(Profile::Membership),
        // The scenarios for these bugs need spare hosts.
        Bug::LostChildAwaited
        | Bug::MergedNotSent
        | Bug::EmptyReplicaSkipsChild
        | Bug::RemovedTargetAwaited
        | Bug::MergedTargetAwaited
        | Bug::TombstonedTargetAwaited
        | Bug::ObsoleteMarkInherited
        | Bug::ObsoleteTargetBlocksMerge
        | Bug::MergedAwaitsCreation
        | Bug::MergeUnflushed
        | Bug::ReplicaLimitRejectsChild
        | Bug::LateMergeUnflushed
        | Bug::SourceNotSearched
        | Bug::ObsoleteReplicasDeadlock
        | Bug::SourceDeletedUnflushed => Some(Profile::Membership),
        Bug::DiscoveryOnlySeeds
        | Bug::ReadIndexServesOtherGroup
        | Bug::ReadIndexBeforeBarrier
        | Bug::ReadIndexWithoutMajority
        | Bug::ReadIndexAfterPromise
        | Bug::LearnerReadIndexCounts
        | Bug::ReadIndexAfterAdoption
        | Bug::ReadRoundConfirmsAll
        | Bug::ReadRoundIgnoresPromise
        | Bug::OvertakenLeads => Some(Profile::Ring),
        Bug::FullDiskBlocksLog
        | Bug::LowSpaceRetainsNothing
        | Bug::ReserveEstimated
        | Bug::FullestNotCounted
        | Bug::FullLeaderRepartitions
        | Bug::HalvedAsUnsigned => Some(Profile::Disks),
        Bug::ReverseScanMisrouted
        | Bug::WrappedRangeListedWhole
        | Bug::PagePassesGroupEnd
        | Bug::WaiterRegisteredLate
        | Bug::ParkedWriteApplied
        | Bug::PollSkipsFinalRead
        | Bug::ExpirySkipsWaiters
        | Bug::TicketForgotten
        | Bug::DeposedKeepsWaiters => Some(Profile::Listing),
        Bug::HistoryPageKeepsFloor | Bug::DigestIncludesSealedRange | Bug::DigestIncludesForeignDeadlines => {
            Some(Profile::Integrity)
        }
        Bug::WaitersTimeOut => Some(Profile::Transactions),
        Bug::LoggedWriteWithdrawn => Some(Profile::Overload),
        Bug::NoElectionBackoff => Some(Profile::Slow),
        Bug::ExpiryOnlyWhenIdle
        | Bug::ReadsDelayTimer
        | Bug::SealStopsExpiry
        | Bug::RepartitionIgnoresLaggard
        | Bug::WitnessRemovedEarly
        | Bug::DeadWitnessKept
        | Bug::OffsetsExact
        | Bug::LevelFixesIgnored => Some(Profile::Busy),
        Bug::UnsupportedLevelInstalled | Bug::ReadIndexBelowLevel => Some(Profile::Releases),
        // These bugs need a leader with a longer lease than its followers grant, or with a slower clock.
        Bug::OverlongLeaseAcked | Bug::LeaseIgnoresDrift => Some(Profile::Clocks),
        Bug::FreshBeforeReplay => Some(Profile::Crashes),
        Bug::LaggardElected | Bug::ActiveSnapshotEvicted | Bug::SnapshotQueueIgnored | Bug::SnapshotPinIgnored => {
            Some(Profile::Snapshots)
        }
        Bug::OutageNotCounted
        | Bug::TimeAdvancePipelined
        | Bug::DroppedTimeCounted
        | Bug::SealPausesTtl
        | Bug::KnownLaneTrusted
        | Bug::OmittedLanesUntracked
        | Bug::HeartbeatsSuppressedTooLong => Some(Profile::Partitions),
        Bug::LeaderTransferDoneEarly
        | Bug::HungMemberCounts
        | Bug::HungLeaderCounts
        | Bug::NewQuorumLacksData
        | Bug::SplitBeforeImport
        | Bug::ChildForgottenEarly
        | Bug::FullDisksKeepLeader
        | Bug::ChangeNeverTimesOut
        | Bug::HungStoreCounts
        | Bug::IdleStoreCounts
        | Bug::WaitingKeepsLeader
        | Bug::HungLeaderNeedsSuccessor
        | Bug::EachRejectionDeposes
        | Bug::PreemptedNeverYields
        | Bug::LaggardNeverYields
        | Bug::NewerConfigurationIgnored
        | Bug::RetiredNeverTimesOut
        | Bug::LaggingLeaderIgnored
        | Bug::UncountedVotesKeepLeader
        | Bug::OutdatedLeaderFollowed
        | Bug::OldQuorumLacksData
        | Bug::OldQuorumUnchecked
        | Bug::BusySourceNeverAcks
        | Bug::IdleLaggardAwaited
        | Bug::StuckLeaderStays
        | Bug::SplitCheckedByLink
        | Bug::HungStoreLeads
        | Bug::MergedBeforeChild
        | Bug::CongestionThrottlesAll => Some(Profile::HandOver),
        // This bug needs applier work that fails halfway. Only work that involves several state machines can do so.
        Bug::ResultsLostOnError => Some(Profile::Ring),
        // This bug needs repeated crashes while the log and the store are at different slots.
        Bug::StaleLogKept => Some(Profile::Snapshots),
        _ if bug as usize >= Bug::KeptKeyDeletedByPrepare as usize => Some(Profile::Ranges),
        _ if bug as usize >= Bug::AddsExtendTtl as usize => Some(Profile::Integrity),
        _ if bug as usize >= Bug::DegradedIgnoresPeers as usize => Some(Profile::Degraded),
        _ if bug as usize >= Bug::PageAdvancesEarlierKeys as usize => Some(Profile::Coordination),
        _ if bug as usize >= Bug::PinIgnoresRevision as usize => Some(Profile::Cuts),
        _ if bug as usize >= Bug::IntentsReleasedInDoubt as usize => Some(Profile::Transactions),
        _ => bug.is_between_groups().then_some(Profile::Ring),
    }
}

/// Returns the plan for a run that tries to expose `bug` with `seed`.
fn plan(bug: Bug, seed: u64) -> Plan {
    let reads = match bug {
        Bug::ReadJoinsSentRequest
        | Bug::ReadIndexConfirmsOthers
        | Bug::ReadIndexNumbersRepeat
        | Bug::ReadIndexBeforeBarrier
        | Bug::ReadIndexWithoutMajority
        | Bug::LearnerReadIndexCounts
        | Bug::ReadIndexAfterPromise
        | Bug::ReadIndexAfterAdoption
        | Bug::ReadIndexDecidesOtherBallot
        | Bug::MemberReadUnapplied
        | Bug::ReadIndexBelowLevel
        | Bug::ReadIndexServesOtherGroup
        | Bug::MemberReadsDropped
        | Bug::ReadRoundConfirmsAll
        | Bug::ReadRoundIgnoresPromise => Reads::AtVoters,
        _ => Reads::AtLeader,
    };
    let mut plan = Plan::draw_with(seed, profile_for(bug), reads);
    plan.txn.has_current_clients |= bug == Bug::WaitersTimeOut;
    plan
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

/// Returns true if the seed passes with the bug disabled. A seed that fails even then proves nothing about the bug.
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
