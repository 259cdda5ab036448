//! The servers' processor time for a request, each case beside the first.
//!
//! A machine's speed changes from one moment to the next by more than the cases differ. So two clusters are under load at once, on the same processors.

use std::sync::Barrier;
use std::time::{Duration, Instant};

use rand::seq::SliceRandom as _;

use super::{gateway, median, plan};
use crate::cluster::Cluster;
use crate::load::{self, Length};
use crate::scans::Failure;
use crate::socket::Proof;
use crate::{interrupt, process};

const CONNECTIONS: usize = 64;
const WARM_UP: Duration = Duration::from_millis(80);
/// Long enough for all handshakes.
const TLS_WARM_UP: Duration = Duration::from_millis(250);

/// Each column's name, share of PUTs, and whether it goes through the gateway.
const COLUMNS: [(&str, u8, bool); 4] =
    [("GET, leader", 0, false), ("PUT, leader", 100, false), ("GET, gateway", 0, true), ("PUT, gateway", 100, true)];

/// A name, a cluster by its number, and how requests prove who sends them.
pub(super) type Case = (String, usize, Proof);

/// The first case is the one that all others are held against. Each round has clusters of its own: two alike differ by some
/// percent for as long as they live.
pub(super) fn measure(
    cases: &[Case],
    start: impl Fn(usize) -> Result<Vec<Cluster>, Failure>,
    rounds: usize,
    duration: Duration,
) -> Result<String, Failure> {
    let Some((first, others)) = cases.split_first() else { return Ok(String::new()) };
    let mut pairs = vec![[const { Vec::new() }; COLUMNS.len()]; others.len()];
    for round in 0..rounds {
        eprintln!("requests: round {} of {rounds}", round + 1);
        let clusters = start(round)?;
        for (_, cluster, proof) in cases {
            load::start(plan(gateway(&clusters[*cluster]), proof, CONNECTIONS, 100, Length::EachOnce))?.finish()?;
        }
        for (column, (_, put_percent, through_gateway)) in COLUMNS.into_iter().enumerate() {
            // No case always follows the same one.
            let mut order = Vec::from_iter(others.iter().zip(&mut pairs));
            order.shuffle(&mut rand::rng());
            for (case, pairs) in order {
                let both = [first, case].map(|(_, cluster, proof)| (&clusters[*cluster], proof));
                pairs[column].push(costs(both, put_percent, through_gateway, duration)?);
            }
        }
    }
    let row = |name: &str, cells: [String; COLUMNS.len()]| format!("| {name} | {} |\n", cells.join(" | "));
    let mut text = format!("\n{}", row("server CPU for a request", COLUMNS.map(|(name, ..)| name.to_owned())));
    text += &row("---", COLUMNS.map(|_| "---:".to_owned()));
    let of_first = |column: usize| pairs.iter().flat_map(|pairs| &pairs[column]).map(|[first, _]| *first).collect();
    text += &row(&first.0, std::array::from_fn(|column| format!("{:.1} µs", median(of_first(column)))));
    for ((name, ..), pairs) in others.iter().zip(&pairs) {
        text += &row(name, pairs.each_ref().map(|pairs| difference(pairs)));
    }
    Ok(text)
}

/// By how much the second of each pair is larger: the geometric mean, and twice its standard error.
fn difference(pairs: &[[f64; 2]]) -> String {
    let logarithms = Vec::from_iter(pairs.iter().map(|[first, second]| (second / first).ln()));
    let count = logarithms.len() as f64;
    let mean = logarithms.iter().sum::<f64>() / count;
    let more = mean.exp_m1() * 100.0;
    if pairs.len() < 2 {
        return format!("{more:+.1} %");
    }
    let variance = logarithms.iter().map(|logarithm| (logarithm - mean).powi(2)).sum::<f64>() / (count - 1.0);
    format!("{more:+.1} ± {:.1} %", 200.0 * (variance / count).sqrt())
}

/// Microseconds for a request of each of two clusters, which are under load at once.
fn costs(
    both: [(&Cluster, &Proof); 2],
    put_percent: u8,
    through_gateway: bool,
    duration: Duration,
) -> Result<[f64; 2], Failure> {
    let warm_up = if both.iter().any(|(_, proof)| proof.tls.is_some()) { TLS_WARM_UP } else { WARM_UP };
    let begin = Barrier::new(both.len());
    let cost = |(cluster, proof): (&Cluster, &Proof)| -> Result<f64, Failure> {
        let leader = cluster.leader();
        begin.wait();
        let endpoints = if through_gateway { gateway(cluster) } else { vec![cluster.nodes[leader?].endpoint] };
        let running =
            load::start(plan(endpoints, proof, CONNECTIONS, put_percent, Length::Timed { warm_up, duration }))?;
        let (window, pids) = (running.window(), cluster.pids(through_gateway));
        let used_at = |moment: Instant| -> Result<Duration, Failure> {
            interrupt::sleep_until(moment)?;
            Ok(process::cpu_time_of(&pids)?)
        };
        let (before, after) = (used_at(window.from)?, used_at(window.until)?);
        let summary = running.finish()?.summary(duration);
        if summary.failures() > 0 || summary.operations() == 0 {
            return Err(format!("requests failed: {:?}", summary.errors).into());
        }
        Ok((after - before).as_secs_f64() * 1e6 / summary.operations() as f64)
    };
    let [first, second] = std::thread::scope(|scope| {
        let cost = &cost;
        let threads = both.map(|one| scope.spawn(move || cost(one).map_err(|error| error.to_string())));
        threads.map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    });
    Ok([first?, second?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_difference_does_not_depend_on_the_speed_of_a_round_or_lean_to_one_side() {
        assert_eq!(difference(&[[10.0, 11.0], [50.0, 55.0]]), "+10.0 ± 0.0 %");
        assert_eq!(difference(&[[1.0, 2.0], [2.0, 1.0]]), "+0.0 ± 138.6 %");
        assert_eq!(difference(&[[4.0, 3.0]]), "-25.0 %");
    }
}
