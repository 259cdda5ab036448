//! The servers' processor time for a request, case beside case in alternating slices of time.

use std::time::{Duration, Instant};

use rand::seq::SliceRandom as _;

use super::{gateway, median, plan};
use crate::cluster::Cluster;
use crate::load::{self, Length};
use crate::scans::Failure;
use crate::socket::Proof;
use crate::{interrupt, process};

const CONNECTIONS: usize = 64;
/// A machine's speed changes from second to second, so the cases take turns in slices of so long.
const SLICE: Duration = Duration::from_millis(125);
const WARM_UP: Duration = Duration::from_millis(30);
/// Long enough for all handshakes.
const TLS_WARM_UP: Duration = Duration::from_millis(250);

/// Each column's name, share of PUTs, and whether it goes through the gateway.
const COLUMNS: [(&str, u8, bool); 4] =
    [("GET, leader", 0, false), ("PUT, leader", 100, false), ("GET, gateway", 0, true), ("PUT, gateway", 100, true)];

/// A name, a cluster by its number, and how requests prove who sends them.
pub(super) type Case = (String, usize, Proof);

/// The first case is the one that all others are held against, slice by slice. Each round has clusters of its own: two alike differ by some
/// percent for as long as they live.
pub(super) fn measure(
    cases: &[Case],
    start: impl Fn(usize) -> Result<Vec<Cluster>, Failure>,
    rounds: usize,
    duration: Duration,
) -> Result<String, Failure> {
    let mut costs = vec![[const { Vec::new() }; COLUMNS.len()]; cases.len()];
    for round in 0..rounds {
        eprintln!("requests: round {} of {rounds}", round + 1);
        let clusters = start(round)?;
        for (_, cluster, proof) in cases {
            load::start(plan(gateway(&clusters[*cluster]), proof, CONNECTIONS, 100, Length::EachOnce))?.finish()?;
        }
        for (column, (_, put_percent, through_gateway)) in COLUMNS.into_iter().enumerate() {
            for _ in 0..duration.div_duration_f64(SLICE).ceil() as usize {
                // No case always follows the same one.
                let mut order = Vec::from_iter(cases.iter().zip(&mut costs));
                order.shuffle(&mut rand::rng());
                for ((_, cluster, proof), costs) in order {
                    costs[column].push(cost(&clusters[*cluster], proof, put_percent, through_gateway, SLICE)?);
                }
            }
        }
    }
    let mut text = format!(
        "\n| server CPU, µs a request | {} |\n| --- |{}\n",
        COLUMNS.map(|(name, ..)| name).join(" | "),
        " ---: |".repeat(COLUMNS.len())
    );
    for (nth, ((name, ..), own)) in cases.iter().zip(&costs).enumerate() {
        let cells = own.iter().zip(&costs[0]).map(|(own, first)| {
            let more = median(own.iter().zip(first).map(|(own, first)| (own / first - 1.0) * 100.0).collect());
            let more = if nth == 0 { String::new() } else { format!(" ({more:+.1} %)") };
            format!("{:.1}{more}", median(own.clone()))
        });
        text += &format!("| {name} | {} |\n", cells.collect::<Vec<_>>().join(" | "));
    }
    Ok(text)
}

fn cost(
    cluster: &Cluster,
    proof: &Proof,
    put_percent: u8,
    through_gateway: bool,
    duration: Duration,
) -> Result<f64, Failure> {
    let endpoints = if through_gateway { gateway(cluster) } else { vec![cluster.nodes[cluster.leader()?].endpoint] };
    let warm_up = if proof.tls.is_some() { TLS_WARM_UP } else { WARM_UP };
    let running = load::start(plan(endpoints, proof, CONNECTIONS, put_percent, Length::Timed { warm_up, duration }))?;
    let (window, pids) = (running.window(), cluster.pids(through_gateway));
    let used_at = |moment: Instant| -> Result<Duration, Failure> {
        interrupt::sleep(moment.saturating_duration_since(Instant::now()))?;
        Ok(process::cpu_time_of(&pids)?)
    };
    let (before, after) = (used_at(window.from)?, used_at(window.until)?);
    let summary = running.finish()?.summary(duration);
    if summary.failures() > 0 || summary.operations() == 0 {
        return Err(format!("requests failed: {:?}", summary.errors).into());
    }
    Ok((after - before).as_secs_f64() * 1e6 / summary.operations() as f64)
}
