//! Derives repairs and lost groups from the configurations in the nodes' logs. Unlike polls, the logs show every
//! configuration with its time, and add no load.

use std::collections::BTreeMap;
use std::time::{SystemTime, UNIX_EPOCH};

const DAY_SECONDS: f64 = 86_400.0;

/// The configurations and deaths of one run. Times are seconds since `origin`, which must be less than a day ago.
pub(super) struct Memberships {
    origin: SystemTime,
    /// The configurations by group ID and version.
    groups: BTreeMap<String, BTreeMap<u64, Configuration>>,
    /// The times of death by node ID.
    deaths: BTreeMap<String, f64>,
}

struct Configuration {
    /// The time at which the first member applied it.
    at: f64,
    voters: Vec<String>,
}

#[derive(Default, Debug)]
pub(super) struct Repairs {
    /// The seconds from each voter's death until its group had its full size without it.
    pub seconds: Vec<f64>,
    /// The number of dead voters whose repair has not ended.
    pub open: usize,
    pub groups: usize,
    /// The number of groups without a live majority.
    pub lost: usize,
    /// The number of other groups with an open repair.
    pub stalled: usize,
    /// The lowest number of live voters that any group had.
    pub fewest_voters: usize,
    /// One line for each dead voter.
    pub details: Vec<String>,
}

fn field<'a>(line: &'a str, prefix: &str) -> Option<&'a str> {
    line.split(' ').find_map(|word| word.strip_prefix(prefix))
}

impl Memberships {
    pub(super) const fn new(origin: SystemTime) -> Self {
        Self { origin, groups: BTreeMap::new(), deaths: BTreeMap::new() }
    }

    /// Adds the log of one node.
    pub(super) fn read(&mut self, log: &str, death: Option<SystemTime>) {
        for line in log.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')) {
            if let Some((group, version, new)) = self.configuration(line) {
                let (at, versions) = (new.at, self.groups.entry(group).or_default());
                versions.entry(version).and_modify(|known| known.at = known.at.min(at)).or_insert(new);
            } else if line.contains(": started ")
                && let Some((node, death)) = field(line, "node=").zip(death)
            {
                let at = death.duration_since(self.origin).unwrap_or_default();
                self.deaths.insert(node.to_owned(), at.as_secs_f64());
            }
        }
    }

    fn configuration(&self, line: &str) -> Option<(String, u64, Configuration)> {
        let (head, fields) = line.split_once(": configuration ")?;
        let clock = head.split(['T', 'Z']).nth(1)?;
        let of_day = clock.split(':').try_fold(0.0_f64, |sum, part| Some(sum * 60.0 + part.parse::<f64>().ok()?))?;
        let at = (of_day - self.origin.duration_since(UNIX_EPOCH).ok()?.as_secs_f64()).rem_euclid(DAY_SECONDS);
        let voters = field(fields, "voters=")?.split(',').map(str::to_owned).collect();
        let version = field(fields, "version=")?.parse().ok()?;
        Some((field(fields, "group=")?.to_owned(), version, Configuration { at, voters }))
    }

    fn is_alive(&self, node: &str, at: f64) -> bool {
        self.deaths.get(node).is_none_or(|death| *death >= at)
    }

    /// Evaluates groups that should have `size` voters.
    pub(super) fn repairs(&self, size: usize) -> Repairs {
        let mut repairs = Repairs { groups: self.groups.len(), fewest_voters: size, ..Repairs::default() };
        for (group, versions) in &self.groups {
            let ends = versions.values().skip(1).map(|next| next.at).chain([f64::INFINITY]);
            let (mut joined, mut open) = (BTreeMap::<&String, f64>::new(), BTreeMap::<&String, f64>::new());
            let mut has_majority = true;
            for (Configuration { at, voters }, end) in versions.values().zip(ends) {
                joined = voters.iter().map(|voter| (voter, joined.get(voter).copied().unwrap_or(*at))).collect();
                // A node that was dead before it became a voter has repaired nothing.
                let is_full = joined.iter().filter(|(voter, since)| self.is_alive(voter, **since)).count() >= size;
                open.retain(|voter, death| {
                    let (is_repaired, seconds) = (is_full && !voters.contains(voter), at - *death);
                    if is_repaired {
                        repairs.seconds.push(seconds);
                        repairs.details.push(format!("{group}: {voter} died at {death:.3}, repair {seconds:.3} s"));
                    }
                    !is_repaired
                });
                let (live, dead): (Vec<_>, Vec<_>) = voters.iter().partition(|voter| self.is_alive(voter, end));
                has_majority = live.len() > dead.len();
                repairs.fewest_voters = repairs.fewest_voters.min(live.len());
                open.extend(dead.into_iter().map(|voter| (voter, self.deaths[voter])));
            }
            repairs.open += open.len();
            repairs.lost += usize::from(!has_majority);
            repairs.stalled += usize::from(has_majority && !open.is_empty());
            repairs
                .details
                .extend(open.iter().map(|(voter, at)| format!("{group}: {voter} died at {at:.3}, no repair")));
        }
        repairs
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    /// Evaluates a group that starts with the voters a, b and c. A second member logs each change 1 s later.
    fn repairs(deaths: &[(&str, u64)], changes: &[(u64, &str)]) -> Repairs {
        let midnight = UNIX_EPOCH + Duration::from_secs(86_400);
        let mut memberships = Memberships::new(midnight - Duration::from_secs(5));
        for (node, at) in deaths {
            memberships.read(&format!("n: started node={node} boot=1\n"), Some(midnight + Duration::from_secs(*at)));
        }
        for (version, (at, voters)) in [(0, "a,b,c")].iter().chain(changes).enumerate() {
            for at in [at + 1, *at] {
                let fields = format!("group=g version={version} voters={voters}");
                memberships.read(&format!("1970-01-02T00:00:{at:02}.000000Z  INFO n: configuration {fields}\n"), None);
            }
        }
        memberships.repairs(3)
    }

    #[test]
    fn a_repair_ends_when_the_group_has_its_size_without_the_voter() {
        assert_eq!(repairs(&[("a", 1)], &[(2, "b,c"), (5, "b,c,d")]).seconds, [4.0]);
        assert_eq!(repairs(&[("a", 1)], &[(2, "a,b,c,d"), (4, "b,c,d")]).seconds, [3.0]);
        assert_eq!(repairs(&[("a", 1), ("d", 2)], &[(3, "b,c,d"), (7, "b,c,e")]).seconds, [6.0, 5.0]);
    }

    #[test]
    fn only_the_deaths_of_voters_count() {
        let found = repairs(&[("a", 3), ("x", 1)], &[(2, "b,c,d")]);
        assert_eq!((found.seconds.len(), found.open, found.fewest_voters), (0, 0, 3));
    }

    #[test]
    fn an_unrepaired_group_is_stalled_or_lost() {
        let state = |found: Repairs| (found.open, found.stalled, found.lost, found.fewest_voters);
        assert_eq!(state(repairs(&[("a", 1)], &[(2, "b,c")])), (1, 1, 0, 2));
        assert_eq!(state(repairs(&[("a", 1), ("b", 3)], &[(2, "b,c")])), (2, 0, 1, 1));
    }
}
