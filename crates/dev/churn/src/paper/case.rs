//! Runs one cluster under churn, with the Chirp load and the clients whose histories are checked.

use super::chirp::{Chirp, Freshness};
use crate::Stop;
use crate::admin_ops::AdminOps;
use crate::client::{self, Client, Shared};
use crate::events::Events;
use crate::fleet::Fleet;
use crate::lifetime::Lifetimes;
use crate::options::Options;
use crate::timeline::{Statistics, Timeline};
use scatter_sim::random::Random;
use scatter_testbed::ring::{Group, Ring};
use scatter_testbed::sites::Sites;
use std::sync::PoisonError;
use std::time::{Duration, Instant};

/// The pause between two polls of the ring, which limits the precision of the repair times.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time limit of the final reads if a group is lost, whose keys stay unreadable.
const READ_TIME_AFTER_LOSS: Duration = Duration::from_secs(8);

/// The measurements of one run.
pub(super) struct CaseResult {
    pub lifetimes: Lifetimes,
    pub median_seconds: u64,
    pub kills: u64,
    pub leader_kills: u64,
    /// Fetches count as reads, and posts as writes.
    pub chirp: Statistics,
    pub freshness: Freshness,
    /// The number of operations that the linearizability checker has seen.
    pub checked: u64,
    pub violations: u64,
    /// `None` if the groups were neither repaired nor lost in time.
    pub lost_groups: Option<usize>,
    /// The seconds from each voter's death to its replacement, sorted.
    pub repairs: Vec<f64>,
    /// The number of dead voters that were never replaced.
    pub unrepaired: usize,
}

/// Returns the measurements and the errors. A lost group is no error.
///
/// # Panics
/// If the cluster does not start.
pub(super) fn run(options: &Options, events: &Events, sites: &Sites, mut random: Random) -> (CaseResult, Vec<String>) {
    let mut fleet = Fleet::start(options, events, sites.all(), random.fork());
    AdminOps::new(fleet.operator(), options, events).prepare();
    events.show(&format!("the churn begins; data and logs: {}", fleet.cluster.dir().display()));
    let shared = Shared::new(options, fleet.site_gateways.iter().map(|gateway| gateway.http).collect());
    let chirp = Chirp::new(&shared, options.duration, options.seed);
    let lost_groups = std::thread::scope(|scope| {
        let stop = Stop { shared: &shared, admin_ops: &[] };
        for number in 0..options.clients {
            let mut client = Client::new(number, &shared, random.fork());
            scope.spawn(move || client.run());
        }
        scope.spawn(|| chirp.run());
        fleet.schedule_kills();
        let began = Instant::now();
        while began.elapsed() < options.duration {
            fleet.tick(&shared.timeline);
            fleet.observe();
            std::thread::sleep(POLL_INTERVAL);
        }
        drop(stop);
        finish_repairs(options, events, &mut fleet, &shared.timeline)
    });
    let is_whole = lost_groups == Some(0);
    let unread =
        client::read_everything(&shared, if is_whole { options.patience } else { READ_TIME_AFTER_LOSS }, || ());
    fleet.detect_exits();
    events.log(&format!("the run is over after {} polls of the ring", fleet.counts.polls));

    let ((chirp, freshness), checks, counts) = (chirp.finish(), shared.histories.checks(), fleet.counts);
    let unexpected = shared.unexpected.into_inner().unwrap_or_else(PoisonError::into_inner);
    let mut errors = [checks.violations, unexpected, counts.ended].concat();
    let problems = [
        (lost_groups.is_none(), "a group with a live majority did not replace its dead voters"),
        (is_whole && unread > 0, "keys are unreadable although no group is lost"),
        (is_whole && (chirp.reads.answered == 0 || chirp.writes.answered == 0), "no fetch or no post succeeded"),
    ];
    errors.extend(problems.iter().filter(|(holds, _)| *holds).map(|(_, text)| (*text).to_owned()));
    fleet.cluster.keep_dir(options.keep || !is_whole || !errors.is_empty());
    let unrepaired = counts.dead_voters.open().count();
    let mut repairs = counts.dead_voters.replaced;
    repairs.sort_by(f64::total_cmp);
    let result = CaseResult {
        lifetimes: options.lifetimes,
        median_seconds: options.median_lifetime.as_secs(),
        kills: counts.kills,
        leader_kills: counts.leaders,
        chirp,
        freshness,
        checked: checks.operations,
        violations: checks.violated,
        lost_groups,
        repairs,
        unrepaired,
    };
    (result, errors)
}

/// Waits until every group is either repaired or lost. Returns the number of lost groups, or `None` after a timeout.
fn finish_repairs(options: &Options, events: &Events, fleet: &mut Fleet<'_>, timeline: &Timeline) -> Option<usize> {
    let began = Instant::now();
    while began.elapsed() < options.patience {
        fleet.cancel_kills();
        fleet.tick(timeline);
        if let Some(ring) = fleet.observe().filter(Ring::is_complete) {
            let alive = events.alive();
            let lost = ring.without_majority(&alive);
            let is_repaired = |group: &Group| group.voters.iter().all(|voter| alive.contains(voter));
            if ring.groups.iter().all(|group| lost.contains(&group.id) || is_repaired(group)) {
                return Some(lost.len());
            }
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    None
}
