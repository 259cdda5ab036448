//! Translates `--from` and `--to`, which usually lie between two restore points, into versions.
//!
//! A change has two timestamps. Its version follows its leader's clock, but can run ahead, as after a restore. Its
//! arrival at the follower can be late. A change that has arrived before a time certainly precedes that time. Otherwise
//! the version decides if both timestamps agree, and the change is in doubt if they do not. All writes of a transaction
//! have one version, so they fall on the same side.

use crate::backup::data_file::Selection;
use crate::backup::moment::Moment;
use crate::backup::replay::RestorePoint;
use crate::error::Failure;

/// The two timestamps of a change agree if they are at most this far apart.
const MAX_DISAGREEMENT_MS: u64 = 1000;
const VERSIONS_PER_MS: u64 = 1000;

/// One end of the period.
pub(super) struct Edge {
    pub(super) time: Moment,
    /// A restore point with all changes before the time.
    pub(super) point: RestorePoint,
    /// The versions up to `earliest` precede the time, and those above `latest` follow it. The others are in doubt.
    pub(super) earliest: u64,
    pub(super) latest: u64,
}

impl Edge {
    pub(super) async fn locate(time: Moment, point: RestorePoint, selections: &[Selection]) -> Result<Self, Failure> {
        let mark = point.point.version;
        if time >= point.time {
            return Ok(Self { time, point, earliest: mark, latest: mark });
        }
        let mut evidence = Evidence::new(time);
        let previous = point.changes_since(time, selections, |row| {
            evidence.add(row.version, row.received_ms);
            Ok(())
        });
        let (previous_mark, previous_time) = previous.await?;
        evidence.is_ahead |= is_ahead(previous_mark, previous_time.0) || is_ahead(mark, point.time.0);
        let [earliest, latest] = evidence.bounds().map(|version| version.max(previous_mark).min(mark));
        Ok(Self { time, point, earliest, latest })
    }
}

const fn is_ahead(version: u64, seen_ms: u64) -> bool {
    (version / VERSIONS_PER_MS).saturating_sub(seen_ms) > MAX_DISAGREEMENT_MS
}

/// A summary of the changes between the restore points around a time.
struct Evidence {
    time: Moment,
    /// True if versions are ahead of the follower's clock, and so tell no time.
    is_ahead: bool,
    /// The highest version that has arrived before the time.
    highest_before: u64,
    /// The lowest version that has arrived since, and the lowest of those that may have been written since.
    lowest_after: u64,
    lowest_unproven: u64,
}

impl Evidence {
    const fn new(time: Moment) -> Self {
        Self { time, is_ahead: false, highest_before: 0, lowest_after: u64::MAX, lowest_unproven: u64::MAX }
    }

    fn add(&mut self, version: u64, received_ms: u64) {
        self.is_ahead |= is_ahead(version, received_ms);
        if received_ms < self.time.0 {
            self.highest_before = self.highest_before.max(version);
            return;
        }
        self.lowest_after = self.lowest_after.min(version);
        let written_ms = version / VERSIONS_PER_MS;
        if written_ms >= self.time.0 || received_ms.saturating_sub(written_ms) > MAX_DISAGREEMENT_MS {
            self.lowest_unproven = self.lowest_unproven.min(version);
        }
    }

    fn bounds(&self) -> [u64; 2] {
        if self.is_ahead {
            return [self.lowest_after.saturating_sub(1), u64::MAX];
        }
        let latest = self.highest_before.max(self.time.0.saturating_mul(VERSIONS_PER_MS));
        [latest.min(self.lowest_unproven.saturating_sub(1)), latest]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changes_are_in_doubt_only_if_their_timestamps_disagree() {
        // Each change has its version in milliseconds, and its arrival. The time is 10,000.
        for (case, changes, expected) in [
            ("punctual", [(9000, 9005), (9999, 10_004), (10_001, 10_006)], "<<>"),
            ("slightly fast leader", [(9300, 9000), (10_200, 9900), (10_400, 10_100)], "<<>"),
            ("leaders that differ", [(9000, 9005), (10_500, 10_505), (10_890, 9995)], "<??"),
            ("late follower or slow leader", [(4000, 9000), (6000, 11_000), (10_001, 15_001)], "<?>"),
            ("after a restore", [(90_000, 9000), (90_001, 10_001), (90_002, 15_000)], "<??"),
            ("one fast leader", [(9000, 9005), (11_000, 11_005), (14_000, 9000)], "<??"),
        ] {
            let mut evidence = Evidence::new(Moment(10_000));
            for (ms, received_ms) in changes {
                evidence.add(ms * VERSIONS_PER_MS, received_ms);
            }
            let passed = |ms| evidence.bounds().into_iter().filter(|bound| ms * VERSIONS_PER_MS > *bound).count();
            assert_eq!(changes.map(|(ms, _)| ["<", "?", ">"][passed(ms)]).concat(), expected, "{case}");
        }
    }
}
