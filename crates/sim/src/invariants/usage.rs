//! I146: a replica's exact share of a prefix equals a full scan.
//!
//! The check draws no random numbers and schedules no events, so it does not change the course of a run.

use super::{CheckResult, require};
use crate::workload::key_of;
use crate::world::World;
use scatter_core::applier::ApplyOutput;
use scatter_core::serving::{PrefixCount, UsageMeter};
use scatter_core::store::map::MapView;
use scatter_core::time::Instant;
use scatter_core::usage::{Prefix, Purpose, UsageQuery};

/// One in this many outputs of the applier leads to a query.
const QUERY_INTERVAL: u32 = 8;

/// The measurements of one process.
#[derive(Default, Debug)]
pub struct Measurements {
    meter: UsageMeter,
    counts: Vec<PrefixCount<MapView>>,
    outputs: u32,
}

impl World {
    /// Advances each of a host's counts by one record, so that they overlap with writes, range changes and snapshots.
    /// Sometimes also measures a partition of the workload at a group that has changed.
    pub(crate) fn check_usage(&mut self, host: usize, done: &ApplyOutput) -> CheckResult {
        let Some(process) = &mut self.hosts[host].process else { return Ok(()) };
        let (Measurements { meter, counts, outputs }, applier) = (&mut process.measurements, &mut process.applier);
        for mut count in std::mem::take(counts) {
            count.advance(1);
            // A damaged block fails a count.
            counts.extend(meter.on_slice(applier, count).ok().flatten());
        }
        counts.extend(std::iter::from_fn(|| meter.next_count(applier)));
        let Some(group) = done.groups().next() else { return Ok(()) };
        *outputs += 1;
        if !outputs.is_multiple_of(QUERY_INTERVAL) {
            return Ok(());
        }
        let number = *outputs / QUERY_INTERVAL;
        let name = [key_of(number % 3).partition(), b"/"].concat();
        let (Ok(prefix), Some(state)) = (Prefix::new(&name), applier.state(group)) else { return Ok(()) };
        let purpose = if number.is_multiple_of(5) { Purpose::Quota } else { Purpose::Report };
        let query = UsageQuery { prefix, at: state.range.start.clone(), purpose };
        let exact = meter.measure(applier, group, &query, Instant(0)).ok().and_then(|usage| usage.exact);
        let Some((exact, machine)) = exact.zip(applier.machine(group)) else { return Ok(()) };
        let Ok(scanned) = machine.scan_totals(&name) else { return Ok(()) };
        require(146, exact == scanned, || {
            format!("host {host} measures {exact:?} for {:?} in group {group}, but has {scanned:?}", query.prefix)
        })
    }
}
