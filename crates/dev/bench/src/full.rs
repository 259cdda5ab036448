//! `scatter-bench full`: compares Scatter and etcd with data sets larger than their caches.
//!
//! A nearly empty ("fresh") Scatter cluster serves as the baseline. Clusters without load are suspended with SIGSTOP,
//! so that none can compact while another is measured.

mod contender;
mod tables;

use std::path::Path;
use std::time::Duration;

use crate::cluster::{Cluster, Extras, NODES, Programs, System};
use crate::error::BoxError;
use crate::options::FullOptions;
use crate::workload::{Op, zipf};
use contender::{Choice, Compared, Contender, Run};

/// Number of keys in the baseline cluster.
const FRESH_KEYS: u64 = 10_000;
/// Duration of the reads that warm the caches.
const WARMING: Duration = Duration::from_secs(20);
/// Number of Zipf-distributed keys drawn in advance. This exceeds the number of requests in a run.
const DRAWN: usize = 4_000_000;

/// Reads come first, while the written data is still in the page cache.
const CASES: [(Op, Choice); 4] =
    [(Op::Get, Choice::Even), (Op::Get, Choice::Zipf), (Op::Put, Choice::Zipf), (Op::Put, Choice::Even)];

/// Returns the name of the generated section in the benchmarks page.
pub fn part(options: &FullOptions) -> String {
    format!("full-{}", options.value_bytes)
}

/// Fills and measures the clusters. Returns Markdown tables.
pub fn measure(options: &FullOptions, programs: &Programs, folder: &Path) -> Result<String, BoxError> {
    let servers = if options.apart { NODES } else { 2 * NODES } as u64;
    let memory = options.memory_mib.map_or_else(|| crate::machine::memory_bytes() / servers, |mib| mib << 20);
    let extras = Extras { settings: vec![format!("node.memory_bytes={memory}")], ..Extras::default() };
    let scatter = |name: &str, keys| -> Result<Contender, BoxError> {
        let (cluster, _) = Cluster::start_with(&extras, programs, &folder.join(name))?;
        Contender::fill(cluster, folder.join(name), keys, options.value_bytes)
    };
    let peer = Cluster::start_large_etcd(programs, &folder.join("etcd"))?;
    let mut peer = Contender::fill(peer, folder.join("etcd"), options.keys, options.value_bytes)?;
    let mut fresh = scatter("fresh", FRESH_KEYS)?;
    let mut text = format!("- Memory: `node.memory_bytes` is {} MiB.\n", memory >> 20);
    let mut compared = CASES.map(|(op, choice)| Compared { op, choice, runs: Default::default() });
    let (mut full, fresh_runs, peer_costs);
    if options.apart {
        let beside_peer = take_turns(options, &mut [&mut peer], &mut fresh, &mut compared)?;
        peer_costs = tables::costs(&peer)?;
        drop(peer);
        full = scatter("full", options.keys)?;
        fresh_runs = take_turns(options, &mut [&mut full], &mut fresh, &mut compared)?;
        text += &tables::drift(&beside_peer, &fresh_runs)?;
    } else {
        full = scatter("full", options.keys)?;
        fresh_runs = take_turns(options, &mut [&mut full, &mut peer], &mut fresh, &mut compared)?;
        peer_costs = tables::costs(&peer)?;
    }
    let steady = full.run(Op::Put, None, options.steady.max(Duration::from_secs(1)))?;
    text += &tables::cases(&compared)?;
    text += &tables::steady(&compared, &fresh_runs, &steady, full.pair_bytes())?;
    Ok(text + &tables::costs_table([tables::costs(&full)?, peer_costs]))
}

/// Measures each case on `contenders` and appends the runs to `compared`. Returns the runs of the baseline cluster.
fn take_turns(
    options: &FullOptions,
    contenders: &mut [&mut Contender],
    fresh: &mut Contender,
    compared: &mut [Compared],
) -> Result<Vec<Run>, BoxError> {
    for contender in &mut *contenders {
        contender.run(Op::Get, None, WARMING)?;
    }
    let mut fresh_runs = Vec::new();
    for case in compared {
        let among = (case.choice == Choice::Zipf).then(|| zipf(options.keys, DRAWN));
        contenders.iter_mut().try_for_each(|contender| contender.rest())?;
        for _ in 0..options.rounds {
            for contender in &mut *contenders {
                let runs = &mut case.runs[usize::from(contender.cluster.system == System::Etcd)];
                runs.push(contender.run(case.op, among.clone(), options.duration)?);
            }
            contenders.reverse();
            if (case.op, case.choice) == (Op::Put, Choice::Even) {
                fresh_runs.push(fresh.run(case.op, None, options.duration)?);
            }
        }
    }
    Ok(fresh_runs)
}
