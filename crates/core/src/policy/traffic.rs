//! Request rates of the replicas on a node, and the work that the requests cause.
//!
//! A node measures only its total load ([`Usage`](super::Usage)), and attributes that load to its replicas in
//! proportion to their *work*. A replica's work is the sum of its writes, bytes and reads, each weighted by its
//! relative CPU cost. Only ratios of work matter, so the weights need no calibration per host.

use crate::time::Instant;
use crate::types::GroupId;
use std::collections::BTreeMap;
use std::time::Duration;

/// The work of logging and applying one write, at every replica.
const WRITE_WORK: u64 = 100;
/// The additional work of one write at the leader, which receives the request, replicates the write and answers the
/// client.
const LEADER_WRITE_WORK: u64 = 30;
/// The work of answering one read.
const READ_WORK: u64 = 40;
/// The work of reading one row of a scan.
const ROW_WORK: u64 = 10;
/// The number of written bytes that count as one unit of work. At the leader they count 50 % more, because it also
/// sends them to the followers.
const BYTES_PER_WORK: u64 = 16;

/// The shortest interval over which rates are measured.
const INTERVAL: Duration = Duration::from_secs(1);

/// The request counts of one replica: either totals since the process started, or rates per second.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Traffic {
    /// The number of commands applied, at a leader or a follower.
    pub writes: u64,
    /// The size of the applied commands, in bytes.
    pub write_bytes: u64,
    /// The number of reads that this replica answered.
    pub reads: u64,
    /// The number of rows in the scan pages that this replica returned. Each page also counts as a read.
    pub rows: u64,
    /// The number of follower reads that the other voters have reported. Only the leader counts these.
    pub member_reads: u64,
}

impl Traffic {
    fn zip(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            writes: combine(self.writes, other.writes),
            write_bytes: combine(self.write_bytes, other.write_bytes),
            reads: combine(self.reads, other.reads),
            rows: combine(self.rows, other.rows),
            member_reads: combine(self.member_reads, other.member_reads),
        }
    }

    fn write_work(self) -> u64 {
        self.writes.saturating_mul(WRITE_WORK).saturating_add(self.write_bytes / BYTES_PER_WORK)
    }

    /// Returns the work of the whole group's reads, on all voters.
    pub(super) fn read_work(self) -> u64 {
        self.reads.saturating_add(self.member_reads).saturating_mul(self.work_per_read())
    }

    /// Returns the mean work of a read at this replica. The same value is assumed for reads at other members, which
    /// report only how many reads they served.
    fn work_per_read(self) -> u64 {
        READ_WORK + self.rows.saturating_mul(ROW_WORK) / self.reads.max(1)
    }

    /// Returns the work of this replica.
    fn work(self, leads: bool) -> u64 {
        let leading = self.writes.saturating_mul(LEADER_WRITE_WORK) + self.write_bytes / BYTES_PER_WORK / 2;
        let own = self.write_work().saturating_add(self.reads.saturating_mul(self.work_per_read()));
        own.saturating_add(if leads { leading } else { 0 })
    }

    /// Returns the work of a group with `voters` voters, given the rates at its leader.
    pub(super) fn group_work(self, voters: usize) -> GroupWork {
        let followers = (voters as u64).saturating_sub(1).max(1);
        let with_reads =
            |each: u64| self.write_work().saturating_add(self.member_reads.saturating_mul(each) / followers);
        let (follower, min_follower) = (with_reads(self.work_per_read()), with_reads(READ_WORK));
        GroupWork { follower, min_follower, leadership: self.work(true).saturating_sub(follower) }
    }
}

/// The work that a group causes on the nodes of its voters.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(super) struct GroupWork {
    /// The work at every voter.
    pub(super) follower: u64,
    /// A lower bound of the followers' mean work. Unlike `follower`, it does not assume that they serve scans.
    pub(super) min_follower: u64,
    /// The additional work at the leader. A leadership transfer moves this work to the new leader.
    pub(super) leadership: u64,
}

impl GroupWork {
    pub(super) fn at_leader(self) -> u64 {
        self.follower.saturating_add(self.leadership)
    }
}

/// The counters of one replica.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaCounters {
    /// The replica's group.
    pub group: GroupId,
    /// True if the replica is the leader.
    pub leads: bool,
    /// The number of voters in the group.
    pub voters: usize,
    /// The request counts since the process started.
    pub total: Traffic,
}

#[derive(Clone, Copy, Debug)]
struct Metered {
    counters: ReplicaCounters,
    /// Rates over the last interval.
    last: Traffic,
    /// Rates over the last few intervals. `None` until one interval has passed.
    smoothed: Option<Traffic>,
}

/// Turns the counters of all replicas on a node into rates.
#[derive(Debug, Default)]
pub struct Meter {
    measured_at: Option<Instant>,
    replicas: BTreeMap<GroupId, Metered>,
    work: u64,
}

impl Meter {
    /// Computes new rates if the interval has passed, and returns whether it did.
    pub fn update(&mut self, now: Instant, counters: impl Iterator<Item = ReplicaCounters>) -> bool {
        let elapsed = self.measured_at.map_or(INTERVAL, |at| now.since(at));
        if elapsed < INTERVAL {
            return false;
        }
        self.measured_at = Some(now);
        let before = std::mem::take(&mut self.replicas);
        for counters in counters {
            let metered = match before.get(&counters.group) {
                None => Metered { counters, last: Traffic::default(), smoothed: None },
                Some(old) => {
                    let rate = |total: u64, earlier: u64| per_second(total.saturating_sub(earlier), elapsed);
                    let last = counters.total.zip(old.counters.total, rate);
                    let smoothed = old.smoothed.map_or(last, |smoothed| smoothed.zip(last, u64::midpoint));
                    Metered { counters, last, smoothed: Some(smoothed) }
                }
            };
            self.replicas.insert(counters.group, metered);
        }
        self.work = self.replicas.keys().map(|group| self.replica_work(*group)).fold(0, u64::saturating_add);
        true
    }

    /// Returns the smoothed rates of a replica.
    #[must_use]
    pub fn traffic(&self, group: GroupId) -> Traffic {
        self.replicas.get(&group).and_then(|metered| metered.smoothed).unwrap_or_default()
    }

    /// Returns the client operations per second that a replica answered in the last interval.
    #[must_use]
    pub fn answered(&self, group: GroupId) -> u64 {
        let answered = |of: &Metered| of.last.reads + if of.counters.leads { of.last.writes } else { 0 };
        self.replicas.get(&group).map_or(0, answered)
    }

    /// Returns the client operations per second of a group that this node leads, including the reads at other voters.
    #[must_use]
    pub fn operations(&self, group: GroupId) -> u64 {
        self.answered(group) + self.replicas.get(&group).map_or(0, |metered| metered.last.member_reads)
    }

    /// Returns the work of a replica.
    #[must_use]
    pub fn replica_work(&self, group: GroupId) -> u64 {
        self.replicas.get(&group).map_or(0, |metered| self.traffic(group).work(metered.counters.leads))
    }

    /// Returns the work of all replicas.
    #[must_use]
    pub fn work(&self) -> u64 {
        self.work
    }

    /// Returns the groups that this node leads, each with its work. Omits groups whose work is zero.
    pub(super) fn led(&self) -> impl Iterator<Item = (GroupId, GroupWork)> {
        let led = self.replicas.iter().filter(|(_, metered)| metered.counters.leads);
        led.map(|(group, metered)| (*group, self.traffic(*group).group_work(metered.counters.voters)))
            .filter(|(_, work)| work.at_leader() > 0)
    }
}

/// Returns a rounded rate, which is zero only if `count` is zero.
fn per_second(count: u64, elapsed: Duration) -> u64 {
    ((count as f64 / elapsed.as_secs_f64()).round() as u64).max(u64::from(count > 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(1);

    fn meter(leads: bool, totals: &[Traffic]) -> Meter {
        let mut meter = Meter::default();
        for (second, total) in (0..).zip(totals) {
            let counters = ReplicaCounters { group: GROUP, leads, voters: 3, total: *total };
            assert!(meter.update(Instant(0).after(Duration::from_secs(second)), [counters].into_iter()));
        }
        meter
    }

    #[test]
    fn a_rate_is_rounded_and_is_zero_only_without_requests() {
        assert_eq!(per_second(0, Duration::from_secs(1)), 0);
        assert_eq!(per_second(1, Duration::from_secs(30)), 1);
        assert_eq!(per_second(2600, Duration::from_millis(1250)), 2080);
    }

    #[test]
    fn a_follower_has_work_but_answers_no_writes() {
        let totals = [Traffic::default(), Traffic { writes: 100, write_bytes: 25_600, ..Traffic::default() }];
        let (leader, follower) = (meter(true, &totals), meter(false, &totals));
        assert_eq!((leader.answered(GROUP), follower.answered(GROUP)), (100, 0));
        let work = leader.traffic(GROUP).group_work(3);
        assert_eq!((follower.work(), leader.work()), (work.follower, work.at_leader()));
        assert!(0 < work.leadership && work.leadership < work.follower, "{work:?}");
    }

    #[test]
    fn reads_at_other_voters_count_for_the_group_and_leave_no_work_to_leadership() {
        let leader = meter(true, &[Traffic::default(), Traffic { reads: 10, member_reads: 20, ..Traffic::default() }]);
        assert_eq!((leader.answered(GROUP), leader.operations(GROUP)), (10, 30));
        let work = leader.traffic(GROUP).group_work(3);
        assert_eq!((work.follower, work.leadership), (leader.work(), 0));
    }

    #[test]
    fn work_falls_to_zero_when_requests_stop() {
        let mut totals = vec![Traffic { reads: 1000, ..Traffic::default() }; 12];
        totals[0].reads = 0;
        assert!(meter(true, &totals[..3]).work() > 0);
        assert_eq!(meter(true, &totals).work(), 0);
    }
}
