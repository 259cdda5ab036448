//! Answers [`UsageQuery`] from the replicas' counters and tallies, and schedules the counts that make tallies exact.
//!
//! Quotas and reports have separate limits, queues and counts, so that reports can neither evict nor delay a quota's
//! measurement.

use crate::applier::Applier;
use crate::group::{SizeScan, StateMachine, Tally, UsageClass};
use crate::planted::{Bug, OrBug};
use crate::ring::KeyRange;
use crate::store::{Read, Store, StoreError};
use crate::time::Instant;
use crate::types::GroupId;
use crate::usage::{Estimate, GroupUsage, Prefix, Purpose, Totals, UsageQuery};
use std::collections::VecDeque;
use std::time::Duration;

/// The maximum number of a node's tallies for quotas. Further prefixes are refused.
const MAX_QUOTA_TALLIES: usize = 16_384;

/// The maximum number of a node's tallies for reports. A further prefix evicts the least recently used one.
pub const MAX_REPORT_TALLIES: usize = 1_024;

/// The maximum number of running counts of each class. Each one pins a view of the store.
const MAX_COUNTS: usize = 4;

/// The interval at which the other voters are told to keep a quota's tally.
const STANDBY_INTERVAL: Duration = Duration::from_secs(30);

/// The interval at which unused tallies are dropped.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

const fn max_tallies(class: UsageClass) -> usize {
    match class {
        UsageClass::Quota => MAX_QUOTA_TALLIES,
        UsageClass::Report => MAX_REPORT_TALLIES,
    }
}

/// Returns how long a tally outlives its last query.
const fn lifetime(class: UsageClass) -> Duration {
    match class {
        UsageClass::Quota => Duration::from_secs(30 * 60),
        UsageClass::Report => Duration::from_secs(5 * 60),
    }
}

/// The reason why a replica does not answer a query.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum UsageRefusal {
    /// The replica does not own the position, has sealed a part of the prefix, or has doubtful data.
    NotServed,
    /// The node has its maximum of tallies for quotas.
    Full,
}

/// Identifies a count and its tally.
#[derive(Debug)]
struct Ticket {
    id: u64,
    class: UsageClass,
    group: GroupId,
    prefix: Prefix,
}

impl Ticket {
    /// Returns the tally, unless it has been dropped or divided since the count was queued.
    fn tally<'a, S: Store>(&self, applier: &'a mut Applier<S>) -> Option<&'a mut Tally> {
        let tally = applier.machine_mut(self.group)?.tallies.get_mut(self.class, &self.prefix)?;
        (tally.count == Some(self.id)).then_some(tally)
    }
}

/// A running count of one group's share of a prefix.
#[derive(Debug)]
pub struct PrefixCount<V> {
    ticket: Ticket,
    scan: SizeScan<V>,
    /// The totals counted so far, minus the tally's running totals when the view was pinned.
    correction: Totals,
    error: Option<StoreError>,
}

impl<V: Read> PrefixCount<V> {
    /// Returns the budget to which the count is charged.
    pub fn class(&self) -> UsageClass {
        self.ticket.class
    }

    /// Reads a slice of about `max_bytes`, on any thread. The count must then go to [`UsageMeter::on_slice`].
    pub fn advance(&mut self, max_bytes: usize) {
        self.error = self.scan.count(max_bytes, &mut self.correction.keys, &mut self.correction.bytes).err();
    }
}

/// The measurements of one node. It runs on the applier's thread.
#[derive(Default, Debug)]
pub struct UsageMeter {
    queues: [VecDeque<Ticket>; 2],
    running: [usize; 2],
    last_id: u64,
    next_sweep: Option<Instant>,
}

impl UsageMeter {
    /// Answers a query from the applied state of `group`. The caller must then take [`Self::next_count`].
    pub fn measure<S: Store>(
        &mut self,
        applier: &mut Applier<S>,
        group: GroupId,
        query: &UsageQuery,
        now: Instant,
    ) -> Result<GroupUsage, UsageRefusal> {
        let UsageQuery { prefix, at, purpose } = query;
        let span = prefix.span();
        let machine = readable(applier, group, &span).filter(|machine| machine.state().range.contains(at));
        let machine = machine.ok_or(UsageRefusal::NotServed)?;
        let (state, tallies) = (machine.state(), &machine.tallies);
        let (range, has_exact_counts) = (state.range.clone(), state.has_exact_counts);
        let counters = span.encloses(&range).then_some(Totals { keys: state.keys, bytes: state.bytes });
        let mut usage = GroupUsage {
            range,
            exact: counters.filter(|_| has_exact_counts),
            estimate: counters.filter(|_| !has_exact_counts).map(|totals| Estimate { origin: None, totals }),
            needs_standby: false,
        };
        let is_for_quota = *purpose != Purpose::Report;
        let has_quota = is_for_quota || tallies.of(UsageClass::Quota).contains_key(prefix);
        let class = if has_quota { UsageClass::Quota } else { UsageClass::Report };
        if !tallies.of(class).contains_key(prefix) {
            // A quota needs a tally even for a group inside the span, to keep the sum exact through a split.
            if !is_for_quota && counters.is_some() {
                return Ok(usage);
            }
            self.create(applier, group, class, prefix, now)?;
        }
        let tally = applier.machine_mut(group).and_then(|machine| machine.tallies.get_mut(class, prefix));
        let tally = tally.ok_or(UsageRefusal::NotServed)?;
        if is_for_quota == has_quota {
            tally.asked_at = now;
        }
        if let Some(exact) = usage.exact {
            tally.correction = Some(exact.minus(tally.running));
        }
        (usage.exact, usage.estimate) = (tally.exact(), tally.estimate().or(usage.estimate));
        if *purpose == Purpose::Quota && tally.standby_at.is_none_or(|at| now.since(at) >= STANDBY_INTERVAL) {
            (tally.standby_at, usage.needs_standby) = (Some(now), true);
        }
        // The leader already recounts a whole group.
        if usage.exact.is_none() && counters.is_none() && tally.count.is_none() {
            self.last_id += 1;
            tally.count = Some(self.last_id);
            let queue = &mut self.queues[class as usize];
            queue.push_back(Ticket { id: self.last_id, class, group, prefix: prefix.clone() });
            if queue.len() > 2 * max_tallies(class) {
                queue.retain(|ticket| ticket.tally(applier).is_some());
            }
        }
        Ok(usage)
    }

    fn create<S: Store>(
        &mut self,
        applier: &mut Applier<S>,
        group: GroupId,
        class: UsageClass,
        prefix: &Prefix,
        now: Instant,
    ) -> Result<(), UsageRefusal> {
        // A split can leave more tallies than the limit.
        while applier.machines_mut().map(|it| it.tallies.of(class).len()).sum::<usize>() >= max_tallies(class) {
            if class == UsageClass::Quota {
                return Err(UsageRefusal::Full);
            }
            let oldest = applier.machines_mut().filter_map(|machine| {
                let (prefix, tally) = machine.tallies.of(class).iter().min_by_key(|(_, tally)| tally.asked_at)?;
                Some((tally.asked_at, prefix.clone(), machine))
            });
            let Some((_, evicted, machine)) = oldest.min_by_key(|(asked_at, ..)| *asked_at) else { break };
            machine.tallies.remove(class, &evicted);
        }
        let tallies = &mut applier.machine_mut(group).ok_or(UsageRefusal::NotServed)?.tallies;
        let mut tally = tallies.remove(UsageClass::Report, prefix).unwrap_or_default();
        tally.count = None;
        tallies.insert(class, prefix.clone(), tally);
        self.next_sweep.get_or_insert(now.after(SWEEP_INTERVAL));
        Ok(())
    }

    /// Pins a view for the next queued count, if its class has room for another one.
    pub fn next_count<S: Store>(&mut self, applier: &mut Applier<S>) -> Option<PrefixCount<S::View>> {
        for (queue, running) in self.queues.iter_mut().zip(&mut self.running) {
            while *running < MAX_COUNTS
                && let Some(ticket) = queue.pop_front()
            {
                let span = ticket.prefix.span();
                let Some(pinned) = ticket.tally(applier).map(|tally| tally.running) else { continue };
                let Some(machine) = readable(applier, ticket.group, &span) else {
                    ticket.tally(applier).into_iter().for_each(|tally| tally.count = None);
                    continue;
                };
                *running += 1;
                let scan = SizeScan::new(machine.store().view(), machine.tablets(), Some(&span));
                return Some(PrefixCount { ticket, scan, correction: Totals::default().minus(pinned), error: None });
            }
        }
        None
    }

    /// Takes a count back after a slice, and returns it if it needs another one. The next query restarts a count that
    /// has failed. The caller must then take [`Self::next_count`].
    pub fn on_slice<S: Store>(
        &mut self,
        applier: &mut Applier<S>,
        count: PrefixCount<S::View>,
    ) -> Result<Option<PrefixCount<S::View>>, StoreError> {
        let tally = count.ticket.tally(applier);
        if tally.is_some() && count.error.is_none() && !count.scan.is_done() {
            return Ok(Some(count));
        }
        self.running[count.class() as usize] -= 1;
        if let Some(tally) = tally {
            tally.count = None;
            let correction = count.correction.or_bug(Bug::CountMissesWrites, || count.correction.minus(tally.running));
            tally.correction = count.error.is_none().then_some(correction);
        }
        count.error.map_or(Ok(None), Err)
    }

    /// Returns the time at which [`Self::tick`] must be called next. There is none while nobody measures.
    #[must_use]
    pub const fn deadline(&self) -> Option<Instant> {
        self.next_sweep
    }

    /// Drops the tallies that nobody has asked for.
    pub fn tick<S: Store>(&mut self, applier: &mut Applier<S>, now: Instant) {
        if self.next_sweep.take_if(|due| *due <= now).is_none() {
            return;
        }
        for machine in applier.machines_mut() {
            machine.tallies.retain(|class, _, tally| now.since(tally.asked_at) < lifetime(class));
            if !machine.tallies.is_empty() {
                self.next_sweep = Some(now.after(SWEEP_INTERVAL));
            }
        }
    }
}

/// Returns a group's state machine if its share of `span` can be trusted. The next owner of a sealed range may already
/// have changed the data.
fn readable<'a, S: Store>(applier: &'a Applier<S>, group: GroupId, span: &KeyRange) -> Option<&'a StateMachine<S>> {
    let machine = applier.machine(group).filter(|machine| !machine.is_stale() && !applier.is_quarantined(group))?;
    machine.state().sealed().is_none_or(|sealed| !sealed.overlaps(span)).then_some(machine)
}
