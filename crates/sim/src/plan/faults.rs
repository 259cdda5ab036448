//! The faults of each profile. A fault that is listed twice is drawn twice as often.

use super::{Fault, Profile};

/// Returns a profile's extra faults. Only half of the seeds use them, so that runs with fewer simultaneous faults are
/// covered too.
pub(super) fn extra_faults_of(profile: Profile) -> Vec<Fault> {
    use Fault::*;
    match profile {
        Profile::Ring | Profile::Churn => vec![
            OneWay,
            OneWay,
            Flap,
            HangDisk,
            FailSync,
            FullDisk,
            FullDisk,
            WallJump,
            WallYears,
            ClockRate,
            LeaseDuration,
            Upgrade,
            Rollback,
            SwapAddresses,
            StallLoop,
            RemoveAndAdd,
            ChallengeLease,
            StaleProposals,
            StaleHeartbeatSet,
            LongerLease,
            CrashAtStep,
            CrashAtStep,
            CrashAtStep,
            FailCalls,
            FailCalls,
            FailCalls,
            LongOutage,
            Suspend,
            AtMembershipDecision,
            SlowReplay,
        ],
        Profile::Everything => vec![
            Triggered,
            Triggered,
            CrashAtStep,
            Drain,
            LongOutage,
            Suspend,
            AtMembershipDecision,
            SlowReplay,
            FailCalls,
        ],
        _ => Vec::new(),
    }
}

/// Returns the faults of a profile.
pub(super) fn faults_of(profile: Profile) -> Vec<Fault> {
    use Fault::*;
    match profile {
        Profile::Calm
        | Profile::Copies
        | Profile::Rollbacks
        | Profile::Degraded
        | Profile::Overload
        | Profile::Damage
        | Profile::ShortLived => vec![],
        Profile::Lossy => vec![BadNetwork, Flap, Pause],
        Profile::Partitions => {
            vec![Partition, Partition, Isolate, Isolate, OneWay, Flap, BadNetwork, StaleHeartbeatSet, StaleHeartbeatSet]
        }
        Profile::Crashes => {
            vec![Crash, Crash, Crash, CrashMany, Isolate, FailSync, ChallengeLease, SlowReplay, SlowReplay, LongOutage]
        }
        Profile::Clocks => {
            vec![
                WallJump,
                WallYears,
                ClockRate,
                ClockRate,
                Pause,
                Pause,
                StallLoop,
                LeaseDuration,
                LeaseDuration,
                Isolate,
                Crash,
                ChallengeLease,
                LongerLease,
                Suspend,
                Suspend,
                Suspend,
                Suspend,
            ]
        }
        Profile::Membership => {
            vec![
                Members,
                Members,
                Members,
                Members,
                RemoveAndAdd,
                Crash,
                Isolate,
                Partition,
                TransferLeader,
                Wipe,
                Pause,
                StaleProposals,
                StaleProposals,
                AtMembershipDecision,
                AtMembershipDecision,
                AtMembershipDecision,
                AtMembershipDecision,
                AtMembershipDecision,
                LongOutage,
            ]
        }
        Profile::HandOver => {
            vec![
                TransferLeader,
                TransferLeader,
                TransferLeader,
                TransferLeader,
                Isolate,
                Pause,
                OneWay,
                Crash,
                BadNetwork,
                LongerLease,
                LeaseDuration,
            ]
        }
        Profile::Snapshots => {
            vec![
                Isolate,
                Isolate,
                Crash,
                Crash,
                Pause,
                Members,
                StallApply,
                CrashMany,
                OneWay,
                SlowDisk,
                StaleProposals,
                LongOutage,
                LongOutage,
                FailCalls,
                FailCalls,
                FailCalls,
            ]
        }
        Profile::Disks => {
            vec![
                SlowDisk, HangDisk, FailSync, FullDisk, Crash, CrashMany, Rollback, Wipe, Isolate, StallApply,
                FailCalls, FailCalls,
            ]
        }
        Profile::Ring
        | Profile::Listing
        | Profile::Transactions
        | Profile::Cuts
        | Profile::Coordination
        | Profile::Ranges
        | Profile::Backups
        | Profile::Spans => vec![
            Triggered,
            Triggered,
            Triggered,
            Triggered,
            Triggered,
            Triggered,
            Split,
            Split,
            Split,
            Merge,
            Merge,
            Merge,
            Repartition,
            Repartition,
            Repartition,
            Crash,
            Crash,
            CrashMany,
            Isolate,
            Partition,
            Pause,
            StallApply,
            Members,
            Members,
            TransferLeader,
            Wipe,
            BadNetwork,
            SlowDisk,
            CrashAtStep,
            CrashAtStep,
            FailCalls,
            FailCalls,
            FailCalls,
        ],
        Profile::Churn => vec![
            Split,
            Split,
            Split,
            Merge,
            Merge,
            Repartition,
            Repartition,
            Crash,
            Crash,
            CrashMany,
            Isolate,
            Partition,
            Pause,
            StallApply,
            Members,
            TransferLeader,
            BadNetwork,
            SlowDisk,
            CrashAtStep,
            CrashAtStep,
            CrashAtStep,
            Drain,
        ],
        Profile::Disaster => vec![
            Fault::Disaster,
            Fault::Disaster,
            Fault::Disaster,
            Triggered,
            Triggered,
            Triggered,
            Triggered,
            Triggered,
            Split,
            Split,
            Merge,
            Repartition,
            Repartition,
            Crash,
            CrashMany,
            Isolate,
            Pause,
            StallApply,
            SlowDisk,
            Members,
            TransferLeader,
            CrashAtStep,
        ],
        Profile::Slow => {
            vec![Crash, Crash, CrashMany, Isolate, Partition, TransferLeader, TransferLeader, Pause, Members]
        }
        Profile::Busy => vec![Crash, Isolate, TransferLeader, Pause, Repartition, Split, Members],
        Profile::Releases => vec![
            Upgrade,
            Upgrade,
            Upgrade,
            Upgrade,
            Members,
            Members,
            Members,
            RemoveAndAdd,
            Wipe,
            Wipe,
            Crash,
            Isolate,
            Split,
            Merge,
            Repartition,
            TransferLeader,
            LongOutage,
        ],
        Profile::Birth => {
            vec![Crash, Crash, Isolate, OneWay, Partition, FailSync, Pause, SwapAddresses, WipeInBootstrap]
        }
        Profile::Everything => vec![
            Partition,
            StaleHeartbeatSet,
            LongerLease,
            Isolate,
            OneWay,
            Flap,
            BadNetwork,
            Crash,
            Crash,
            CrashMany,
            Pause,
            StallLoop,
            StallApply,
            SlowDisk,
            HangDisk,
            FailSync,
            FullDisk,
            WallJump,
            WallYears,
            ClockRate,
            LeaseDuration,
            Upgrade,
            Rollback,
            Wipe,
            Members,
            Members,
            RemoveAndAdd,
            TransferLeader,
            Split,
            Split,
            Merge,
            Merge,
            Repartition,
            Repartition,
            SwapAddresses,
            ChallengeLease,
            StaleProposals,
            LongOutage,
            Suspend,
            FailCalls,
            AtMembershipDecision,
            SlowReplay,
        ],
    }
}
