//! `scatter-bench full`: compares Scatter and etcd with data sets larger than their caches.
//!
//! A nearly empty ("fresh") Scatter cluster serves as the baseline. Clusters without load are suspended with SIGSTOP,
//! so that none can compact while another is measured.

mod contender;
mod tables;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rand::Rng as _;

use crate::cluster::{Cluster, Extras, NODES, Programs, System};
use crate::options::FullOptions;
use crate::scans::Failure;
use crate::workload::Op;
use contender::{Contender, Run};

/// Number of keys in the baseline cluster.
const FRESH_KEYS: u64 = 10_000;
/// Duration of the reads that warm the caches.
const WARMING: Duration = Duration::from_secs(20);
/// Number of Zipf-distributed keys drawn in advance. This exceeds the number of requests in a run.
const DRAWN: usize = 4_000_000;

/// Distribution of the requested keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Choice {
    Even,
    Zipf,
}

/// Reads come first, while the written data is still in the page cache.
const CASES: [(Op, Choice); 4] =
    [(Op::Get, Choice::Even), (Op::Get, Choice::Zipf), (Op::Put, Choice::Zipf), (Op::Put, Choice::Even)];

/// The runs of one case: Scatter's at index 0 and etcd's at index 1, each ordered by round.
struct Compared {
    op: Op,
    choice: Choice,
    runs: [Vec<Run>; 2],
}

/// Returns the name of the generated section in the benchmarks page.
pub fn part(options: &FullOptions) -> String {
    format!("full-{}", options.value_bytes)
}

/// Fills and measures the clusters. Returns Markdown tables.
pub fn measure(options: &FullOptions, programs: &Programs, folder: &Path) -> Result<String, Failure> {
    let servers = if options.apart { NODES } else { 2 * NODES } as u64;
    let memory = options.memory_mib.map_or_else(|| crate::machine::memory_bytes() / servers, |mib| mib << 20);
    let extras = Extras { settings: vec![format!("node.memory_bytes={memory}")], ..Extras::default() };
    let scatter = |name: &str, keys| -> Result<Contender, Failure> {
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
    text += &tables::bars(&compared, &fresh_runs, &steady, &full)?;
    text += &tables::cases(&compared, &fresh_runs)?;
    text += &tables::steady(&steady, full.pair_bytes())?;
    text += &tables::threads(&compared, &fresh_runs, &steady)?;
    Ok(text + tables::COSTS + &tables::costs(&full)? + &peer_costs + &tables::filling(&full.filled))
}

/// Measures each case on `contenders` and appends the runs to `compared`. Returns the runs of the baseline cluster.
fn take_turns(
    options: &FullOptions,
    contenders: &mut [&mut Contender],
    fresh: &mut Contender,
    compared: &mut [Compared],
) -> Result<Vec<Run>, Failure> {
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

/// Draws `count` key numbers below `keys`. The frequency of the k-th most popular key is roughly proportional to 1/k.
pub(crate) fn zipf(keys: u64, count: usize) -> Arc<[u64]> {
    let draw = |_| ((keys + 1) as f64).powf(rand::rng().random()) as u64;
    // Spread the popular keys, because adjacent keys would share pages in etcd. The factor is a prime above the maximum
    // key count.
    (0..count).map(draw).map(|rank| rank * 2_147_483_647 % keys).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;

    #[test]
    fn by_zipfs_law_the_square_root_of_the_keys_takes_half_of_the_requests() {
        let mut counts = BTreeMap::new();
        for key in zipf(10_000, 200_000).iter() {
            *counts.entry(*key).or_insert(0) += 1;
        }
        assert!(counts.len() > 9_000 && counts.keys().all(|key| *key < 10_000));
        let mut counts: Vec<u32> = counts.into_values().collect();
        counts.sort_unstable();
        assert!((97_000..103_000).contains(&counts.iter().rev().take(100).sum::<u32>()));
    }
}
