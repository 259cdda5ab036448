//! The plan that a seed determines: cluster size, settings, network and disk speeds, and the possible faults.
//!
//! A profile determines a *plain* plan, which [`Plan::draw`] combines with further mechanisms. Each module draws from
//! its own random stream, seeded with the seed XOR a salt, so that the modules' choices are independent.

mod adverse;
mod backups;
mod bandwidth;
mod combined;
mod coordination;
mod copies;
mod cuts;
mod damage;
mod degraded;
mod faults;
mod overload;
mod ranges;
mod rollbacks;
mod short_lived;
mod spans;
mod transactions;

pub use coordination::CoordinationPlan;
pub use transactions::TxnPlan;

use crate::churn::Lifetimes;
use crate::history::Time;
use crate::member_reads::Reads;
use crate::nemesis::steps::Step;
use crate::network::{Bandwidth, Quality};
use crate::policies::PolicyPlan;
use crate::random::Random;
use crate::releases::Releases;
use crate::scenarios::Scenario;
use faults::{extra_faults_of, faults_of};
use scatter_core::config::{Config, ReadMode};
use scatter_core::watch::WatchLimits;
use std::time::Duration;

/// One microsecond of virtual time.
pub const MICROSECOND: Time = 1_000;
/// One millisecond of virtual time.
pub const MILLISECOND: Time = 1_000_000;
/// One second of virtual time.
pub const SECOND: Time = 1_000_000_000;

/// Seeds that differ by a multiple of this number share a plan, and differ only in the random choices during the run.
pub const PLAN_SEEDS: u64 = 1_000_000_000;

/// The salt of the random stream that selects the profile of a fresh seed.
const PROFILE_SALT: u64 = 0xd15a_57e2;

macro_rules! profiles {
    ($($(#[$doc:meta])* $profile:ident => $name:literal, $weight:literal;)*) => {
        /// A fault profile: the kinds of faults and settings that a run uses.
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
        pub enum Profile {
            $($(#[$doc])* $profile,)*
        }

        impl Profile {
            /// All profiles.
            pub const ALL: &[Self] = &[$(Self::$profile,)*];

            /// Returns the profile's name on the command line.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$profile => $name,)*
                }
            }

            /// Returns how often fresh seeds select the profile, relative to the other profiles.
            const fn weight(self) -> usize {
                [$($weight,)*][self as usize]
            }
        }
    };
}

// Each line has a profile, its name and its weight.
profiles! {
    /// No faults.
    Calm => "calm", 2;
    /// Messages are lost, duplicated, delayed and reordered.
    Lossy => "lossy", 2;
    /// Network partitions: two halves, one isolated host, one-way cuts and flapping links.
    Partitions => "partitions", 2;
    /// Processes crash and restart, alone or together.
    Crashes => "crashes", 2;
    /// Clocks drift and jump, processes pause for longer than a lease, and lease durations change at restarts.
    Clocks => "clocks", 2;
    /// Members are added, removed and added again.
    Membership => "membership", 3;
    /// Frequent leadership transfers.
    HandOver => "hand-over", 3;
    /// Logs are so short that a lagging member needs a snapshot.
    Snapshots => "snapshots", 2;
    /// Disks slow down, hang, fail and fill up. They are also wiped, rolled back and cloned.
    Disks => "disks", 2;
    /// Groups split, merge and repartition during membership changes.
    Ring => "ring", 5;
    /// Large rings with the automatic policies enabled. Hosts keep failing permanently and being replaced.
    Churn => "churn", 1;
    /// Groups permanently lose their majority and undergo unsafe recovery.
    Disaster => "disaster", 2;
    /// Disks or the network are slow relative to the configured timeouts.
    Slow => "slow", 2;
    /// Clients never pause.
    Busy => "busy", 2;
    /// Nodes run different releases.
    Releases => "releases", 2;
    /// Faults occur during cluster bootstrap.
    Birth => "birth", 2;
    /// The ring profile, with additional clients that scan and long-poll.
    Listing => "listing", 2;
    /// The ring or disaster profile, with additional clients that run transactions.
    Transactions => "transactions", 16;
    /// The transactions profile, with additional clients that take cuts and raise the version floor.
    Cuts => "cuts", 10;
    /// The transactions profile, with additional clients that watch, and that hold sessions and locks.
    Coordination => "coordination", 10;
    /// The coordination profile, with range reads, metadata, and keys that outlive their sessions.
    Ranges => "ranges", 10;
    /// The ranges profile without unsafe recovery, with followers that take continuous backups.
    Backups => "backups", 5;
    /// The transactions or ranges profile, with range conditions and moved anchors.
    Spans => "spans", 10;
    /// Hosts become slow but stay alive.
    Degraded => "degraded", 1;
    /// A disk is restored from a snapshot, the cluster is copied, or a node could found a second cluster.
    Copies => "copies", 3;
    /// Voters restart from volume snapshots while their witnesses are away, and all hosts return in a random order.
    Rollbacks => "rollbacks", 3;
    /// Admission control refuses and withdraws many writes.
    Overload => "overload", 1;
    /// Blocks of the data stores are damaged, and the replicas are rebuilt.
    Damage => "damage", 3;
    /// A story about demotions, followed by faults that often take several voters at once.
    ShortLived => "short-lived", 4;
    /// A mix of nearly all fault kinds.
    Everything => "everything", 14;
}

impl Profile {
    /// Returns the profile of a fresh seed.
    fn draw(seed: u64) -> Self {
        let lots = Self::ALL.iter().flat_map(|profile| std::iter::repeat_n(*profile, profile.weight()));
        *Random::new(seed ^ PROFILE_SALT).pick(&lots.collect::<Vec<_>>())
    }
}

impl std::str::FromStr for Profile {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Self::ALL.iter().copied().find(|profile| profile.name() == text).ok_or_else(|| {
            let names: Vec<&str> = Self::ALL.iter().map(|profile| profile.name()).collect();
            format!("no profile is called {text}; there are {}", names.join(", "))
        })
    }
}

/// A kind of fault or admin operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// The hosts are partitioned into two random sets.
    Partition,
    /// One host is isolated.
    Isolate,
    /// One direction between some hosts is cut.
    OneWay,
    /// A link goes up and down.
    Flap,
    /// The whole network is temporarily degraded.
    BadNetwork,
    /// A process crashes and restarts.
    Crash,
    /// Several processes crash at once.
    CrashMany,
    /// A process crashes and is slow to replay its log.
    SlowReplay,
    /// A host is down for so long that its groups may replace it.
    LongOutage,
    /// A whole process is temporarily paused.
    Pause,
    /// A process is paused and its clocks freeze, as in a suspended virtual machine. In lease mode the clocks keep
    /// running.
    Suspend,
    /// An event loop stalls temporarily while readers keep running.
    StallLoop,
    /// An applier stalls temporarily.
    StallApply,
    /// A host's fsyncs are temporarily slow.
    SlowDisk,
    /// An fsync hangs temporarily.
    HangDisk,
    /// The next fsync fails, and the process exits.
    FailSync,
    /// A few data store calls fail in the middle of a multi-step operation.
    FailCalls,
    /// The log's disk is temporarily full.
    FullDisk,
    /// A wall clock jumps.
    WallJump,
    /// A wall clock is years ahead.
    WallYears,
    /// A boot clock changes its rate.
    ClockRate,
    /// A process restarts with a different lease duration.
    LeaseDuration,
    /// A process restarts with a different release.
    Upgrade,
    /// A host's disk is rolled back to an earlier boot.
    Rollback,
    /// A disk is wiped. The host returns as a new node and replaces the old node.
    Wipe,
    /// A group's membership changes to a random set of nodes.
    Members,
    /// A member is removed and immediately added again.
    RemoveAndAdd,
    /// A fault hits while only the leader knows that a membership change is decided.
    AtMembershipDecision,
    /// A leader transfers leadership.
    TransferLeader,
    /// A group splits.
    Split,
    /// A group merges a neighbour into itself.
    Merge,
    /// A group takes over part of a neighbour's range.
    Repartition,
    /// Hosts crash or are partitioned at an exact step of the next group operation.
    CrashAtStep,
    /// A host is temporarily drained.
    Drain,
    /// A split, merge or repartition starts, and faults are injected at chosen phases.
    Triggered,
    /// Groups permanently lose their majority.
    Disaster,
    /// Two hosts swap their addresses for a while.
    SwapAddresses,
    /// A leader can reach only a bare majority for longer than the lease duration. Then one follower in that majority
    /// is cut off from the leader, and either restarts or has a fast clock.
    ChallengeLease,
    /// An initial member's disk is wiped during bootstrap. Bootstrap may then never complete.
    WipeInBootstrap,
    /// An isolated leader and its successor each receive a membership change. The successor crashes when the old leader
    /// reconnects.
    StaleProposals,
    /// A host that leads several groups is isolated until those groups elect new leaders. Then one of the host's old
    /// messages is delivered to a peer again. That message proposes a heartbeat set: a list of groups that share one
    /// heartbeat.
    StaleHeartbeatSet,
    /// A host becomes the leader of all its groups, and requests leases longer than the lease duration that its peers
    /// have recorded on disk. The peers' disks are slow during this fault.
    LongerLease,
    /// Two or three voters of a group stop or fail together.
    Reclaim,
}

/// The speed of a host's disk and applier.
#[derive(Clone, Copy, Debug)]
pub struct Speed {
    /// The minimum duration of an fsync.
    pub min_fsync: Time,
    /// The maximum jitter added to an fsync.
    pub fsync_jitter: Time,
    /// The maximum delay before each work item of the applier.
    pub apply_jitter: Time,
    /// The mean interval between flushes of the data store.
    pub flush_interval: Time,
}

/// All parameters of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The seed of all random streams.
    pub seed: u64,
    /// The fault profile.
    pub profile: Profile,
    /// The number of hosts.
    pub hosts: usize,
    /// The number of initial members. They run on the lowest-numbered hosts.
    pub founders: usize,
    /// True if the run starts with cluster bootstrap. Otherwise the groups exist from the start.
    pub bootstrap: bool,
    /// The initial number of groups.
    pub groups: usize,
    /// The number of keys in the workload.
    pub keys: u32,
    /// The number of clients.
    pub clients: usize,
    /// The number of lanes per client.
    pub lanes: usize,
    /// The maximum think time between two operations of a worker.
    pub think_time: Time,
    /// The time after which a client gives up an operation.
    pub client_timeout: Time,
    /// The duration of the fault phase.
    pub duration: Time,
    /// The scale of the interval between faults. Each interval is 0.25 to 1.25 times this value.
    pub fault_gap: Time,
    /// The faults to draw from.
    pub faults: Vec<Fault>,
    /// Faults that sometimes accompany those of `faults`. A non-empty list also affects the faults that target a
    /// specific step of a group operation: those faults then include partitions as well as crashes.
    pub extra: Vec<Fault>,
    /// The protocol's settings.
    pub config: Config,
    /// The network's latency and error rates.
    pub quality: Quality,
    /// The capacity of the links between hosts during the fault phase, if it is limited.
    pub bandwidth: Option<Bandwidth>,
    /// The speed of disks and appliers.
    pub speed: Speed,
    /// The maximum drift of a host's monotonic clock, in parts per million.
    pub rate_ppm: i64,
    /// The probability that a reader thread pauses between two steps of serving a read, in thousandths.
    pub reader_pause_permille: u32,
    /// The maximum padding of a value, in bytes.
    pub value_bytes: usize,
    /// The number of lanes that a group retains for deduplication. A lane is a sequential stream of a client's writes,
    /// for which the group stores the last outcome.
    pub max_lanes: usize,
    /// True if all lanes but the newest expire within a second.
    pub has_short_lane_ttl: bool,
    /// The number of groups at which the operator stops requesting splits.
    pub max_groups: usize,
    /// True if leaders maintain far links.
    pub far_links: bool,
    /// The distribution of host lifetimes, or `None` without churn.
    pub lifetimes: Option<Lifetimes>,
    /// The settings of policies and gossip, or `None` if both are disabled.
    pub policies: Option<PolicyPlan>,
    /// True if blocks of the data stores are damaged.
    pub has_damage: bool,
    /// True if writes pass admission control during the fault phase.
    pub has_admission: bool,
    /// The step that every step fault waits for, instead of a random one.
    pub fault_step: Option<Step>,
    /// The releases that the hosts run.
    pub releases: Releases,
    /// The scripted scenario to run after the fault phase.
    pub scenario: Option<Scenario>,
    /// True if one host stays down for a while after the fault phase.
    pub keeps_one_down: bool,
    /// The probability that a write is delayed until after its client has retried, in thousandths.
    pub late_permille: u32,
    /// The replicas that serve linearizable reads.
    pub reads: Reads,
    /// If set, every replica receives a test read after each acknowledged write whose slot is a multiple of this
    /// number.
    pub probe_slot_interval: Option<u64>,
    /// The transaction workload.
    pub txn: TxnPlan,
    /// The watches and sessions, if the run has any.
    pub coordination: Option<CoordinationPlan>,
}

impl Plan {
    /// Returns the plan for `seed`. If `profile` is `None`, the seed selects one, and the plan is the same as if that
    /// profile had been named.
    #[must_use]
    pub fn draw(seed: u64, profile: Option<Profile>) -> Self {
        let mut plan = Self::plain(seed, profile);
        combined::add(&mut plan, seed % PLAN_SEEDS);
        bandwidth::add(&mut plan, seed % PLAN_SEEDS);
        plan.adapted_to_policies()
    }

    /// Like [`Self::draw`], but with only the mechanisms of the profile itself.
    #[must_use]
    pub fn plain(seed: u64, profile: Option<Profile>) -> Self {
        let plan_seed = seed % PLAN_SEEDS;
        let profile = profile.unwrap_or_else(|| Profile::draw(plan_seed));
        let mut plan = match profile {
            Profile::Listing => Self { scenario: Some(Scenario::LockQueue), ..Self::basic(plan_seed, Profile::Ring) },
            Profile::Transactions => transactions::draw(plan_seed),
            Profile::Cuts => cuts::draw(plan_seed),
            Profile::Coordination => coordination::draw(plan_seed),
            Profile::Ranges => ranges::draw(plan_seed),
            Profile::Backups => backups::draw(plan_seed),
            Profile::Spans => spans::draw(plan_seed),
            Profile::Degraded => degraded::draw(plan_seed),
            Profile::Copies => copies::draw(plan_seed),
            Profile::Rollbacks => rollbacks::draw(plan_seed),
            Profile::Damage => damage::draw(plan_seed),
            Profile::ShortLived => short_lived::draw(plan_seed),
            Profile::Overload => overload::draw(plan_seed),
            _ => Self::basic(plan_seed, profile),
        };
        plan.has_short_lane_ttl &= plan.max_lanes < 100;
        Self { seed, profile, ..plan }.adapted_to_policies()
    }

    fn adapted_to_policies(mut self) -> Self {
        if let Some(policies) = &self.policies {
            self.config.replace_after = policies.gossip.suspect_for + policies.settings.replace_dead_after;
            // Simulated nodes have too few replicas for the default.
            self.config.many_replicas = 1 + (self.seed % PLAN_SEEDS % 32) as usize;
        }
        self
    }

    /// Estimates the size of the workload's data.
    pub(crate) fn data_bytes(&self) -> u64 {
        u64::from(self.keys) * (self.value_bytes as u64 / 2 + 10)
    }

    /// Draws the plan of a profile that is not derived from another one.
    fn basic(seed: u64, profile: Profile) -> Self {
        let mut random = Random::new(seed);
        let reads = if random.permille(250) { Reads::AtLeader } else { Reads::AtVoters };
        let everything = profile == Profile::Everything;
        let bootstrap = profile == Profile::Birth || (everything && random.permille(150));
        let founders = if random.permille(250) { 5 } else { 3 };
        let spare = match profile {
            Profile::Membership | Profile::Everything | Profile::Disks | Profile::Releases => {
                random.between(1, 2) as usize
            }
            Profile::Ring | Profile::Disaster => random.between(1, 3) as usize,
            _ => random.below(2) as usize,
        };
        let groups = if bootstrap || random.permille(600) { 1 } else { random.between(2, 3) as usize };
        let quality = draw_quality(&mut random, profile);
        let config = draw_config(&mut random, profile);
        let quorum = config.read_mode == ReadMode::Quorum;
        let drift = i64::try_from(config.drift_ppm).unwrap_or(0);
        let rate_ppm = match profile {
            Profile::Clocks | Profile::Everything if quorum => 300_000,
            Profile::Clocks | Profile::Everything => drift,
            _ => drift / 10,
        };
        let mut plan = Self {
            seed,
            profile,
            hosts: founders + spare,
            founders,
            bootstrap,
            groups,
            keys: random.between(1, 5) as u32
                + groups as u32
                + if matches!(profile, Profile::Ring | Profile::Disaster) { 4 } else { 0 },
            clients: random.between(2, 4) as usize,
            lanes: random.between(1, 3) as usize,
            think_time: random.spread(20 * MILLISECOND, 500 * MILLISECOND),
            client_timeout: random.spread(500 * MILLISECOND, 4 * SECOND),
            duration: random.between(6, 25) * SECOND,
            fault_gap: random.spread(300 * MILLISECOND, 4 * SECOND),
            faults: faults_of(profile),
            extra: if random.permille(500) { extra_faults_of(profile) } else { Vec::new() },
            config,
            quality,
            bandwidth: None,
            speed: draw_speed(&mut random, profile),
            rate_ppm,
            reader_pause_permille: if random.permille(500) { 0 } else { random.spread(5, 300) as u32 },
            value_bytes: random.spread(16, 2_000) as usize,
            max_lanes: if random.permille(300) { random.between(4, 10) as usize } else { 10_000 },
            has_short_lane_ttl: random.permille(500),
            max_groups: 7,
            far_links: false,
            lifetimes: None,
            policies: None,
            has_damage: false,
            has_admission: false,
            fault_step: None,
            reads,
            releases: Releases::shipped(),
            scenario: None,
            keeps_one_down: false,
            late_permille: 0,
            // Most plans have no probe reads, so that their groups can become idle.
            probe_slot_interval: (reads == Reads::AtVoters && random.permille(333)).then(|| random.between(1, 8)),
            txn: TxnPlan::default(),
            coordination: None,
        };
        crate::churn::draw(&mut plan);
        plan.draw_probes(&mut random);
        plan.draw_adverse_settings();
        crate::releases::draw(&mut plan);
        crate::scenarios::draw(&mut plan);
        plan.client_timeout = plan.client_timeout.max(plan.longest_queue());
        plan
    }

    /// Returns true if the policies demote lost and stopping voters.
    #[must_use]
    pub fn demotes(&self) -> bool {
        self.policies.as_ref().is_some_and(|rules| rules.settings.demotes)
    }

    /// Returns true if the run has transaction clients.
    #[must_use]
    pub const fn has_transactions(&self) -> bool {
        self.txn.clients > 0
    }

    /// Returns true if the run has clients that take cuts.
    #[must_use]
    pub fn has_cuts(&self) -> bool {
        self.profile == Profile::Cuts || self.coordination.is_some_and(|plan| plan.takes_cuts)
    }

    /// Returns the limits of each node's feeds.
    pub(crate) fn watch_limits(&self) -> WatchLimits {
        self.coordination.map(|plan| plan.watch_limits).unwrap_or_default()
    }

    /// Draws the neighbour probe interval and whether leaders keep far links (routing shortcuts to distant groups).
    /// Leaders probe other groups less often in profiles whose key ranges do not change.
    fn draw_probes(&mut self, random: &mut Random) {
        let changes = matches!(self.profile, Profile::Ring | Profile::Churn | Profile::Disaster | Profile::Everything);
        self.far_links = changes && random.permille(800);
        let most = if changes { SECOND } else { 8 * SECOND };
        self.config.probe_interval = Duration::from_nanos(random.spread(150 * MILLISECOND, most));
    }

    /// Returns the longest time that an operation may wait behind the operations of all other workers. The estimate
    /// assumes a few attempts per operation and one log entry per attempt. If the client timeout were shorter than this
    /// time, clients would fill the queue with abandoned requests.
    fn longest_queue(&self) -> Time {
        let round = 2 * (self.quality.min_delay + self.quality.delay_jitter);
        let entry = round + self.speed.min_fsync + self.speed.fsync_jitter;
        let workers = (self.clients * self.lanes) as u64;
        4 * workers * entry / self.config.pipeline_entries.max(1)
    }
}

fn draw_quality(random: &mut Random, profile: Profile) -> Quality {
    let min_delay = random.spread(20 * MICROSECOND, 10 * MILLISECOND);
    let bad = matches!(profile, Profile::Lossy | Profile::Everything | Profile::Birth);
    let chance = |random: &mut Random, most: u64| if bad { random.below(most) as u32 } else { 0 };
    Quality {
        min_delay,
        delay_jitter: random.spread(min_delay / 4 + 1, min_delay * 3),
        straggle_permille: chance(random, 30),
        max_straggle: random.spread(50 * MILLISECOND, 3 * SECOND),
        loss_permille: if profile == Profile::Lossy { random.below(200) as u32 } else { chance(random, 40) },
        duplicate_permille: chance(random, 60),
        reorder_permille: chance(random, 300),
    }
}

fn draw_config(random: &mut Random, profile: Profile) -> Config {
    let mut config = Config::default();
    let heartbeat = random.spread(20 * MILLISECOND, 100 * MILLISECOND);
    let lease = heartbeat * random.between(3, 8);
    config.heartbeat = Duration::from_nanos(heartbeat);
    config.lease = Duration::from_nanos(lease);
    config.election_min = Duration::from_nanos(lease + lease / 20);
    config.election_max = Duration::from_nanos(lease + lease / 2);
    config.candidate_timeout = Duration::from_millis(100);
    config.drift_ppm = random.between(1, 5) * 10_000;
    config.read_mode = if random.permille(500) { ReadMode::Quorum } else { ReadMode::Lease };
    config.pipeline_entries = random.between(1, 6);
    config.linger = Duration::from_micros(if random.permille(500) { 0 } else { random.spread(100, 20_000) });
    config.disk_stall = Duration::from_nanos(lease * 2);
    if random.permille(300) {
        config.entry_bytes = random.spread(100, 4_000) as usize;
        config.message_bytes = random.spread(200, 8_000) as usize;
        config.peer_window_bytes = random.spread(2_000, 64_000) as usize;
    }
    if matches!(profile, Profile::Snapshots) || random.permille(300) {
        config.log_retain_slots = random.spread(1, 64);
        config.log_memory_bytes = random.spread(10, 20_000) as usize;
        config.snapshot_chunk_bytes = random.spread(100, 4_000) as usize;
    }
    config.max_incoming = random.between(1, 4) as usize;
    config.snapshot_timeout = Duration::from_secs(2);
    config.group_resend = Duration::from_nanos(heartbeat * 2);
    config.seal_timeout = Duration::from_millis(random.spread(500, 4_000));
    config.admin_timeout = Duration::from_secs(random.between(3, 12));
    config.membership_timeout = Duration::from_nanos(lease * 3);
    config.change_timeout = Duration::from_secs(random.between(2, 10));
    config.change_limit = config.change_timeout * 2;
    config
}

fn draw_speed(random: &mut Random, profile: Profile) -> Speed {
    let min_fsync = random.spread(20 * MICROSECOND, 8 * MILLISECOND);
    let flush = if profile == Profile::Snapshots { SECOND } else { 8 * SECOND };
    Speed {
        min_fsync,
        fsync_jitter: random.spread(min_fsync / 2 + 1, min_fsync * 4),
        apply_jitter: if random.permille(300) { random.spread(MICROSECOND, 30 * MILLISECOND) } else { 0 },
        flush_interval: random.spread(200 * MILLISECOND, flush),
    }
}
