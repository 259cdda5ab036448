//! Figure 11: the throughput of one group by its size, with and without `policy.share`.

use std::collections::BTreeMap;

use scatter_figure::chart::{Chart, Series, Style};

use super::rig::{Load, Rig, failed_cell, library, rate_cell, ratio_cell};
use crate::cluster::Setup;
use crate::error::BoxError;
use crate::paper::{Context, Findings};
use crate::scale::analysis::ratio;
use crate::scale::results::Stage;
use crate::table::Table;
use crate::workload::{Op, Trace};

const REQUESTS: usize = 1_024;
/// The number of clients that read the hot key. The reads of one large client cost the generator as much as the nodes.
const READERS: usize = 64;
/// Seconds of load before the measurement, and of the measurement.
const READ_SECONDS: (u64, u64) = (5, 5);
const WRITE_SECONDS: (u64, u64) = (12, 10);
const LOADS: [&str; 2] = ["writes", "reads of one key"];
/// The paper's gain in writes from primaries, by group size.
const PAPER_GAINS: [(usize, f64); 2] = [(3, 15_000.0 / 9_000.0), (15, 11_000.0 / 1_300.0)];

pub(in crate::paper) fn primaries(context: Context<'_>) -> Result<Findings, BoxError> {
    let rig = Rig::new(context)?;
    let (sizes, mut results) = (rig.node_counts(&[3, 15]), BTreeMap::<(usize, bool), [Stage; 2]>::new());
    for (size, share) in sizes.iter().flat_map(|&size| [(size, false), (size, true)]) {
        let name = format!("{}-{size}", if share { "shared" } else { "leader" });
        results.extend(rig.tolerate(&name, measure(&rig, &name, size, share))?.map(|stages| ((size, share), stages)));
    }
    let mut table = Table::new(&[
        "load",
        "members",
        "leader alone, ops/s",
        "shared, ops/s",
        "gain",
        "the paper",
        "groups",
        "failed",
    ]);
    let mut charts = Vec::new();
    for (index, load) in LOADS.into_iter().enumerate() {
        let stage = |size: usize, share: bool| results.get(&(size, share)).map(|stages| &stages[index]);
        for &size in &sizes {
            let (alone, shared, dash) = (stage(size, false), stage(size, true), || "–".to_owned());
            let paper = PAPER_GAINS.iter().find(|(members, _)| index == 0 && *members == size);
            // Without a split, both runs of the writes are alike, and their ratio is noise.
            let is_unshared = index == 0 && shared.is_some_and(|stage| stage.groups() == 1);
            let gain = match is_unshared {
                true => "none: not split".to_owned(),
                false => ratio_cell(ratio(shared.and_then(Stage::rate), alone.and_then(Stage::rate))),
            };
            table.row([
                load.to_owned(),
                size.to_string(),
                alone.map_or_else(dash, rate_cell),
                shared.map_or_else(dash, rate_cell),
                gain,
                paper.map_or_else(dash, |(_, gain)| format!("about {gain:.1}")),
                shared.map_or_else(dash, |stage| stage.groups().to_string()),
                failed_cell(&Vec::from_iter(alone.into_iter().chain(shared))),
            ]);
        }
        let series = [("with policy.share", true), ("leader alone", false)].map(|(label, share)| {
            let points = sizes.iter().filter_map(|&size| Some((size as f64, stage(size, share)?.rate()?)));
            Series::new(label, Style::Line, points)
        });
        charts.push(Chart::new(format!("{load} per second"), "members", series));
    }
    Ok(Findings { text: table.text(), charts })
}

/// Returns a stage for each of the [`LOADS`].
fn measure(rig: &Rig<'_>, name: &str, size: usize, share: bool) -> Result<[Stage; 2], BoxError> {
    let settings = vec![
        format!("policy.share={share}"),
        format!("policy.split={share}"),
        // One plan can then give a part to every member.
        format!("policy.operations_per_node={}", 4 * size),
    ];
    let mut fleet = rig.scatter(name, size, size, Setup { settings, ..Setup::default() })?;
    rig.throttle(&fleet.clusters)?;
    let mut run = |kind, trace: Trace, clients, seconds| {
        let load = Load { target: &library(&fleet, rig.sized(clients, 1)), trace: &trace, requests: REQUESTS };
        rig.measure(&format!("{name} {kind}"), &mut fleet.clusters, load, seconds)
    };
    // The reads come first, because the writes can split the group.
    let reads = run("reads", [(Op::Get, 0)].into(), READERS, READ_SECONDS)?;
    let writes = run("writes", (0..rig.users() as u64).map(|key| (Op::Put, key)).collect(), 1, WRITE_SECONDS)?;
    Ok([writes, reads])
}
