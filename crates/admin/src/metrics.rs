//! Cluster-wide Prometheus metrics. A background task polls the nodes, so the metrics do not depend on API traffic.

use crate::cluster_view::json::{NODE_STATES, PROBLEM_KINDS};
use crate::shortfalls::{Shortfalls, Worst};
use crate::state::{Admin, Poll};
use prometheus::Registry;
use scatter_service::metrics::{SampledMetric, SamplingCollector};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The delay between two polls. More frequent polls would cost much and gain little: every poll contacts every node,
/// and alerts wait a minute before they fire.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

/// The metric values from one poll.
#[derive(Clone, Default, Debug)]
struct Totals {
    /// The Unix time of the poll, in seconds.
    at: f64,
    /// The duration of the poll, in seconds.
    duration: f64,
    groups: usize,
    shortfall: Worst,
    problems: [usize; PROBLEM_KINDS.len()],
    nodes: [usize; NODE_STATES.len()],
}

impl Totals {
    fn of(poll: &Poll, shortfalls: &mut Shortfalls) -> Self {
        let (ring, nodes) = (poll.view.ring(), poll.view.nodes().nodes);
        Self {
            at: poll.at_ms as f64 / 1000.0,
            duration: poll.duration.as_secs_f64(),
            groups: ring.groups.len(),
            shortfall: shortfalls.observe(ring, Instant::now()),
            problems: PROBLEM_KINDS.map(|kind| ring.problems.iter().filter(|problem| problem.kind == kind).count()),
            nodes: NODE_STATES.map(|state| nodes.iter().filter(|node| node.state == state).count()),
        }
    }
}

/// Registers the metrics and starts the background polls. All values are zero until the first poll completes.
pub(crate) fn start(admin: Arc<Admin>, registry: &Registry) -> prometheus::Result<()> {
    let last = Arc::new(Mutex::new(Totals::default()));
    let shown = Arc::clone(&last);
    // Lock poisoning is harmless, because the totals are replaced in a single assignment.
    SamplingCollector::register(registry, readings(), move || {
        shown.lock().unwrap_or_else(PoisonError::into_inner).clone()
    })?;
    crate::teams::register(Arc::clone(&admin), registry)?;
    tokio::spawn(async move {
        let poll = async {
            let mut shortfalls = Shortfalls::default();
            loop {
                admin.client.check_links();
                let totals = Totals::of(&admin.poll().await, &mut shortfalls);
                *last.lock().unwrap_or_else(PoisonError::into_inner) = totals;
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = poll => {}
            () = crate::quota_poll::run(Arc::clone(&admin)) => {}
            () = crate::traffic::run(Arc::clone(&admin)) => {}
            () = admin.shutdown.requested() => {}
        }
    });
    Ok(())
}

fn readings() -> Vec<SampledMetric<Totals>> {
    fn labelled(names: &[&str], counts: &[usize]) -> Vec<(String, f64)> {
        names.iter().zip(counts).map(|(name, count)| ((*name).to_owned(), *count as f64)).collect()
    }
    vec![
        SampledMetric::gauges(
            "scatter_problems",
            "Problems detected in the cluster, by kind.",
            "kind",
            |poll: &Totals| labelled(&PROBLEM_KINDS, &poll.problems),
        ),
        SampledMetric::gauge("scatter_ring_groups", "Groups on the ring.", |poll: &Totals| poll.groups as f64),
        SampledMetric::gauge(
            "scatter_ring_missing_copies",
            "Most live voters that any group lacks for policy.target_size.",
            |poll: &Totals| poll.shortfall.copies as f64,
        ),
        SampledMetric::gauge(
            "scatter_ring_missing_copies_seconds",
            "Longest time for which one group has had fewer live voters than policy.target_size.",
            |poll: &Totals| poll.shortfall.age.as_secs_f64(),
        ),
        SampledMetric::gauges("scatter_ring_nodes", "Known nodes, by state.", "state", |poll: &Totals| {
            labelled(&NODE_STATES, &poll.nodes)
        }),
        SampledMetric::gauge(
            "scatter_ring_look_seconds",
            "Duration of the last poll of all nodes.",
            |poll: &Totals| poll.duration,
        ),
        SampledMetric::gauge(
            "scatter_ring_look_timestamp_seconds",
            "Unix time of the last poll of all nodes, or 0 before the first poll.",
            |poll: &Totals| poll.at,
        ),
    ]
}
