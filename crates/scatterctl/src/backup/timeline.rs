//! Chooses the restore point for a time.

use super::catalog::{self, MAX_CANDIDATES};
use super::chain::Chain;
use super::error;
use super::manifest::{Defect, Summary};
use super::moment::{CLOCK_TOLERANCE, Moment, When};
use super::origin::Origin;
use super::store::Store;
use crate::error::Failure;
use crate::output::print_stderr;
use std::time::Duration;

/// A cluster's last restore point also serves the times up to this long after it, such as the moment of a disaster.
const MAX_OVERHANG: Duration = Duration::from_secs(15);
/// A restore point that is further from the requested time causes a warning. It is refused if the distance exceeds
/// the chain's usual interval by this much.
const MAX_QUIET_DISTANCE: Duration = Duration::from_secs(60);

/// The side of the requested time on which the restore point lies, unless one has exactly that time.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Side {
    Before,
    After,
}

/// The chains and gaps that overlap a period.
pub(super) struct Coverage {
    /// The overlapping chains, each with its first and last intact restore point. The chain that ends last comes first.
    pub(super) chains: Vec<(Store, Moment, Moment)>,
    /// The start and end of each overlapping gap between two chains of their cluster.
    pub(super) gaps: Vec<(Moment, Moment)>,
}

/// The chains of a source, and the full backups next to them.
pub(super) struct Timeline {
    source: Store,
    chains: Vec<Chain>,
    backups: Vec<catalog::Entry>,
}

impl Timeline {
    pub(super) async fn read(source: &Store) -> Result<Self, Failure> {
        let chains = Chain::find_all(source).await?;
        let backups = if chains.is_empty() { Vec::new() } else { catalog::entries(source).await? };
        Ok(Self { source: source.clone(), chains, backups })
    }

    pub(super) fn last(&self) -> Option<Moment> {
        self.chains.iter().filter_map(Chain::last).max()
    }

    /// Returns true if the newest data is a restore point instead of a full backup.
    pub(super) fn ends_with_chain(&self) -> bool {
        // The time of a full backup is rounded down to seconds.
        let ends =
            self.backups.iter().filter_map(|entry| Some(entry.summary.as_ref()?.time.0 + Duration::from_secs(1)));
        let is_unknown = |chain: &Chain| chain.times.is_empty() && matches!(chain.defect, Some(Defect::Unreadable(_)));
        self.chains
            .last()
            .is_some_and(|newest| is_unknown(newest) || self.last().map(Moment::system_time) >= ends.max())
    }

    /// Returns true if all data up to `time` is of one cluster, which therefore has replaced no other.
    pub(super) fn has_one_cluster_until(&self, time: Moment) -> bool {
        let backups = self.backups.iter().filter_map(|entry| entry.summary.as_ref());
        let backups = backups.filter(|backup| backup.time.0 <= time.system_time()).map(Summary::origin);
        let chains = self.chains.iter().filter(|chain| chain.first().is_some_and(|first| first <= time));
        let mut seen = Vec::new();
        chains.filter_map(Chain::origin).chain(backups).filter(|origin| is_new(&mut seen, *origin)).count() <= 1
    }

    /// Describes the candidates if they belong to several clusters. The newest can then be of an empty replacement.
    pub(super) fn doubt(&self) -> Option<String> {
        let backups = self.backups.iter().filter_map(|entry| {
            entry.summary.as_ref().map(|summary| (&entry.store, summary.origin(), String::from(summary.time)))
        });
        let chains = self.chains.iter().filter_map(|chain| {
            let period = chain.period().map_or_else(|| "unusable".to_owned(), |(from, to)| format!("{from} to {to}"));
            Some((&chain.store, chain.origin()?, period))
        });
        let mut seen = Vec::new();
        let latest = backups.chain(chains).rev().filter(|(_, origin, _)| is_new(&mut seen, *origin));
        let latest = latest.map(|(store, cluster, time)| format!("{store} (cluster {cluster}, {time})"));
        let latest: Vec<_> = latest.take(MAX_CANDIDATES).collect();
        (latest.len() > 1).then(|| format!("{} has data of several clusters: {}", self.source, latest.join(", ")))
    }

    /// Refuses a target in which a cluster and a renamed copy of it have restore points since `start`. Each would
    /// accept the other's cursors.
    pub(super) fn check_names(&self, start: When) -> Result<(), Failure> {
        let recent = self.chains.iter().filter(|chain| chain.last().map(When::At) >= Some(start));
        let origins = Vec::from_iter(recent.filter_map(Chain::origin));
        let has_copy = origins.iter().any(|one| origins.iter().any(|other| one.id == other.id && !one.matches(*other)));
        self.doubt().filter(|_| has_copy).map_or(Ok(()), |doubt| Err(error(format!("{doubt}; name the chain to use"))))
    }

    pub(super) fn warn_of_damage(&self) {
        for chain in self.chains.iter().filter(|chain| !chain.is_incomplete()) {
            let Err(Failure { text, .. }) = chain.check() else { continue };
            let doubt = if chain.cluster.is_none() { "; that chain may be of another cluster" } else { "" };
            print_stderr(&format!("warning: {text}{doubt}"));
        }
    }

    /// Fails if damage affects the last restore point. Falling back to an earlier one would lose writes silently.
    fn check_end(&self) -> Result<(), Failure> {
        let Some(newest) = self.chains.iter().rfind(|chain| !chain.is_incomplete()) else { return Ok(()) };
        match self.chains.iter().filter_map(|chain| chain.intact_until).max() {
            Some(intact) if newest.last().is_some_and(|last| last <= intact) => Ok(()),
            Some(intact) => {
                newest.check().map_err(|it| error(format!("{}; the last intact restore point is {intact}", it.text)))
            }
            None => newest.check(),
        }
    }

    /// Returns the chain and the time of a restore point.
    pub(super) fn choose(&self, when: When, side: Side) -> Result<(Store, Moment), Failure> {
        let time = match when {
            When::At(time) => time,
            When::Latest => {
                self.check_end()?;
                let last = self.last().ok_or_else(|| self.no_point(Moment::now()))?;
                // A chain that was written with a fast clock would hide its successors.
                if self.chains.len() > 1 && last.since(Moment::now()) > CLOCK_TOLERANCE {
                    let advice = "check the clocks, and name a time or a chain";
                    return Err(error(format!("the last restore point, {last}, is in the future; {advice}")));
                }
                last
            }
        };
        let covering: Vec<_> = self.chains.iter().filter(|chain| self.covers(chain, time, side)).collect();
        let intact = covering.iter().filter(|chain| chain.defect.is_none() || chain.intact_until >= Some(time));
        let points = intact.filter_map(|chain| {
            let point = match side {
                Side::Before => chain.times.iter().rfind(|point| **point <= time),
                Side::After => chain.times.iter().find(|point| **point >= time),
            };
            Some((chain, *point?))
        });
        let Some((chain, point)) = points.min_by_key(|(_, point)| point.0.abs_diff(time.0)) else {
            covering.iter().try_for_each(|chain| chain.check())?;
            return Err(self.no_point(time));
        };
        if let Some(doubt) = self.doubt().filter(|_| covering.iter().any(|other| other.is_foreign_to(chain))) {
            return Err(error(format!("{doubt}; name the chain to use")));
        }
        let distance = time.since(point).max(point.since(time));
        if distance > MAX_QUIET_DISTANCE + chain.usual_interval() {
            let advice = format!("to use the restore point at {point}, pass that time");
            return Err(error(format!("{time} is in a gap in which the follower stored nothing; {advice}")));
        }
        if distance > MAX_QUIET_DISTANCE {
            print_stderr(&format!("warning: the nearest restore point for {time} is {point}"));
        }
        Ok((chain.store.clone(), point))
    }

    /// Returns the coverage of a period. Fails unless its chains are of one cluster.
    pub(super) fn coverage(&self, from: Moment, to: Moment) -> Result<Coverage, Failure> {
        let periods = self.chains.iter().filter_map(|chain| Some((chain, chain.period()?)));
        let mut found = Vec::from_iter(periods.filter(|(_, (first, last))| *first <= to && from <= *last));
        found.sort_by_key(|(_, (_, last))| std::cmp::Reverse(*last));
        let Some((newest, _)) = found.first() else {
            self.chains.iter().filter(|chain| !chain.is_incomplete()).try_for_each(Chain::check)?;
            return Err(self.no_point(if from == Moment(0) { to } else { from }));
        };
        if let Some(doubt) = self.doubt().filter(|_| found.iter().any(|(other, _)| other.is_foreign_to(newest))) {
            return Err(error(format!("{doubt}; name the chain to use, or a period of one cluster")));
        }
        let gaps = self.gaps(newest).filter(|(start, end)| *start < to && from < *end).collect();
        let chains = found.into_iter().map(|(chain, (first, last))| (chain.store.clone(), first, last)).collect();
        Ok(Coverage { chains, gaps })
    }

    /// Returns the gaps between the chains that are of the same cluster as `chain`, oldest first.
    fn gaps(&self, chain: &Chain) -> impl Iterator<Item = (Moment, Moment)> + use<> {
        let related = self.chains.iter().filter(|other| !other.is_foreign_to(chain));
        let (mut periods, mut covered_until) = (Vec::from_iter(related.filter_map(Chain::period)), None);
        periods.sort_unstable();
        periods.into_iter().filter_map(move |(first, last)| {
            let start = covered_until.filter(|until| *until < first);
            covered_until = covered_until.max(Some(last));
            Some((start?, first))
        })
    }

    fn covers(&self, chain: &Chain, time: Moment, side: Side) -> bool {
        let Some((first, last)) = chain.first().zip(chain.last()) else { return false };
        let is_final = self.chains.iter().all(|other| other.is_foreign_to(chain) || other.last() <= Some(last));
        first <= time && (time <= last || (side == Side::Before && is_final && time.since(last) <= MAX_OVERHANG))
    }

    fn no_point(&self, time: Moment) -> Failure {
        let before = self.chains.iter().filter_map(Chain::last).filter(|last| *last < time).max();
        let after = self.chains.iter().filter_map(Chain::first).filter(|first| *first > time).min();
        error(match (before, after) {
            (Some(before), Some(after)) => {
                format!("{time} is in a gap between two chains; the nearest restore points are {before} and {after}")
            }
            (Some(last), None) => format!("{time} is after the last restore point, {last}; use that time or `latest`"),
            (None, Some(first)) => format!("{time} is before the first restore point, {first}"),
            (None, None) => format!("{} has no restore points; `scatterctl backup follow` records them", self.source),
        })
    }
}

/// Adds a cluster to `seen`. Returns false if it matches one of them.
fn is_new<'a>(seen: &mut Vec<Origin<'a>>, origin: Origin<'a>) -> bool {
    if let Some(known) = seen.iter_mut().find(|known| known.matches(origin)) {
        known.name = known.name.or(origin.name);
        return false;
    }
    seen.push(origin);
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outages_and_fast_clocks_never_select_a_distant_point() {
        let chains = vec![
            Chain::example("a", &[10, 20, 30, 1000]),
            Chain::example("a", &[2000, 3000, 4000]),
            Chain::example("a", &[Moment::now().0 / 1000 + 86_400]),
        ];
        let timeline = Timeline { source: Store::Folder("t".into()), chains, backups: Vec::new() };
        let at = |second: u64| When::At(Moment(second * 1000));
        for (when, side, expected) in [
            (at(100), Side::Before, "a10 at 30"),
            (at(101), Side::Before, "stored nothing"),
            (at(31), Side::After, "stored nothing"),
            (at(2999), Side::Before, "a2000 at 2000"),
            (When::Latest, Side::Before, "in the future"),
        ] {
            let chosen = timeline.choose(when, side);
            let text = chosen.map_or_else(|it| it.text, |(chain, time)| format!("{chain} at {}", time.0 / 1000));
            assert!(text.contains(expected), "{when:?}: {text}");
        }
    }

    #[test]
    fn period_that_starts_or_ends_in_a_gap_has_that_gap() {
        let chains = [[10, 40], [20, 30], [50, 60], [70, 80]].map(|times| Chain::example("a", &times)).into();
        let timeline = Timeline { source: Store::Folder("t".into()), chains, backups: Vec::new() };
        for (from, to, expected) in
            [(0, 99, &[(40, 50), (60, 70)][..]), (45, 55, &[(40, 50)]), (55, 65, &[(60, 70)]), (50, 60, &[])]
        {
            let gaps = timeline.coverage(Moment(from * 1000), Moment(to * 1000)).map_err(|it| it.text).unwrap().gaps;
            assert_eq!(Vec::from_iter(gaps.iter().map(|(start, end)| (start.0 / 1000, end.0 / 1000))), expected);
        }
    }

    #[test]
    fn times_select_a_point_or_name_the_obstacle() {
        let defect = Some(Defect::damaged("file", "missing"));
        let chains = vec![
            Chain::example("a", &[10, 20, 30]),
            Chain { defect, intact_until: Some(Moment(40_000)), ..Chain::example("a", &[28, 40, 60]) },
            Chain::example("a", &[70, 80]),
            Chain::example("b", &[90, 200]),
        ];
        let timeline = Timeline { source: Store::Folder("t".into()), chains, backups: Vec::new() };
        for (second, side, expected) in [
            (9, Side::Before, "before the first"),
            (19, Side::Before, "a10 at 10"),
            (11, Side::After, "a10 at 20"),
            (20, Side::After, "a10 at 20"),
            (29, Side::Before, "a28 at 28"),
            (40, Side::Before, "a28 at 40"),
            (55, Side::Before, "a28/file is damaged"),
            (61, Side::Before, "in a gap"),
            (85, Side::Before, "a70 at 80"),
            (91, Side::Before, "several clusters"),
            (201, Side::After, "after the last"),
            (216, Side::Before, "after the last"),
        ] {
            let chosen = timeline.choose(When::At(Moment(second * 1000)), side);
            let text = chosen.map_or_else(|it| it.text, |(chain, time)| format!("{chain} at {}", time.0 / 1000));
            assert!(text.contains(expected), "{second}: {text}");
        }
    }
}
