//! The steps that the experiments under quotas share: starting Scatter, measuring a load, and reporting a rate.

use std::time::Duration;

use scatter_figure::with_commas;
use scatter_testbed::quota::Quota;
use scatter_testbed::social::USERS;

use crate::cluster::{NODES, Setup};
use crate::error::BoxError;
use crate::interrupt;
use crate::load::{self, Target};
use crate::measure::Failure;
use crate::paper::Context;
use crate::scale::analysis;
use crate::scale::fleet::{self, Fleet, UNTHROTTLED};
use crate::scale::recorder::{Recorded, Recorder, StageEnd};
use crate::scale::results::{Phase, Stage};
use crate::workload::Trace;

/// The requests in flight for each node, where the load grows with the cluster.
pub(super) const REQUESTS_PER_NODE: usize = 256;
const SMOKE_REQUESTS: usize = 16;
const SMOKE_USERS: usize = 100;
const OPEN_FILES: u64 = 65_536;
/// A Scatter node reads its quota every 3 s.
const QUOTA_NOTICED_AFTER: Duration = Duration::from_secs(4);
/// A stage lasts about a minute, so the policies wait a sixth of their default times.
const QUICK_POLICIES: [&str; 2] = ["policy.damping_ms=5000", "policy.cool_down_ms=10000"];

/// A closed-loop load.
pub(super) struct Load<'a> {
    pub(super) target: &'a Target,
    pub(super) trace: &'a Trace,
    /// The number of requests in flight.
    pub(super) requests: usize,
}

/// The state of one experiment.
pub(super) struct Rig<'a> {
    pub(super) context: Context<'a>,
}

impl<'a> Rig<'a> {
    /// Fails if this process cannot set quotas.
    pub(super) fn new(context: Context<'a>) -> Result<Self, BoxError> {
        drop(Quota::new(UNTHROTTLED)?);
        rlimit::increase_nofile_limit(OPEN_FILES)?;
        Ok(Self { context })
    }

    /// Returns `normal`, or `smoke` in a smoke test.
    pub(super) fn sized<T>(&self, normal: T, smoke: T) -> T {
        if self.context.options.smoke { smoke } else { normal }
    }

    pub(super) fn users(&self) -> usize {
        self.sized(USERS, SMOKE_USERS)
    }

    /// Returns the numbers of nodes to measure, in rising order.
    pub(super) fn node_counts(&self, default: &[usize]) -> Vec<usize> {
        let mut counts = Vec::from_iter(self.context.options.quotas.nodes.iter().copied().map(usize::from));
        counts.sort_unstable();
        counts.dedup();
        if counts.is_empty() { self.sized(default, &[NODES]).to_vec() } else { counts }
    }

    /// Notes the failure of a case, so that the other cases can still run. A smoke test fails at once.
    pub(super) fn tolerate<T>(&self, name: &str, result: Result<T, BoxError>) -> Result<Option<T>, BoxError> {
        interrupt::check()?;
        match result {
            Err(error) if !self.context.options.smoke => {
                self.context.record_failure(&format!("{name}: {error}"));
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    pub(super) fn fleet(&self, name: &str) -> Fleet {
        Fleet::new(name, self.context.dir, self.context.options.quotas.keep_logs.as_deref())
    }

    /// Starts `nodes` unthrottled nodes. One group with the first `voters` nodes stores the keys of all users.
    pub(super) fn scatter(&self, name: &str, nodes: usize, voters: usize, setup: Setup) -> Result<Fleet, BoxError> {
        let mut settings = vec![format!("policy.target_size={voters}"), format!("policy.max_size={voters}")];
        settings.extend(QUICK_POLICIES.map(String::from));
        settings.extend(setup.settings.iter().chain(&self.context.options.quotas.set).cloned());
        let setup = Setup { admin: setup.admin, ..fleet::setup(nodes, UNTHROTTLED, &settings) };
        let mut fleet = self.fleet(name);
        fleet.add_scatter(self.context.programs, setup, self.users() as u64)?;
        fleet.grow(voters)?;
        fleet.wait_for_voters(0)?;
        fleet.grow(nodes)?;
        fleet.clusters[0].wait_ready()?;
        Ok(fleet)
    }

    /// Puts the nodes under their quota. A smoke test leaves each a full core, which debug builds need.
    pub(super) fn throttle(&self, clusters: &[impl Recorded]) -> Result<(), BoxError> {
        let percent = self.sized(self.context.options.quotas.quota, UNTHROTTLED);
        clusters.iter().flat_map(Recorded::quotas).flatten().try_for_each(|quota| quota.set(percent))?;
        if clusters.iter().any(|cluster| cluster.status_endpoints().is_some()) {
            interrupt::sleep(self.sized(QUOTA_NOTICED_AFTER, Duration::ZERO))?;
        }
        Ok(())
    }

    /// Runs a load for `settle` seconds, and then for the `window` seconds that determine its rate.
    pub(super) fn measure(
        &self,
        name: &str,
        clusters: &mut [impl Recorded],
        load: Load<'_>,
        (settle, window): (u64, u64),
    ) -> Result<Stage, BoxError> {
        let [length, window] = [settle + window, window].map(|time| self.context.duration(time).as_secs() as usize);
        let requests = self.sized(load.requests, SMOKE_REQUESTS);
        let plan = fleet::endless(load.target.clone(), requests, self.users() as u64, 0);
        let mut recorder = Recorder::start(name.to_owned(), window, clusters, Vec::new())?;
        recorder.add(load::start_trace(plan, load.trace.clone())?);
        recorder.stage(clusters, Phase::Base, StageEnd { calm: window, ..StageEnd::exactly(length) })?;
        let (mut stages, errors) = recorder.finish()?;
        if [Failure::WrongValue, Failure::Malformed].iter().any(|kind| errors.contains_key(&kind.to_string())) {
            return Err(format!("some answers were wrong: {errors:?}").into());
        }
        let mut stage = stages.pop().ok_or("no stage was recorded")?;
        // A request that hangs fails only after the last sample.
        let late = errors.values().sum::<u64>().saturating_sub(analysis::failed(&stage.samples));
        stage.samples.last_mut().ok_or("no sample was recorded")?.failed += late;
        Ok(stage)
    }
}

/// Returns the target that reaches a fleet's Scatter cluster through `clients` instances of the client library.
pub(super) fn library(fleet: &Fleet, clients: usize) -> Target {
    Target::Client { seeds: fleet.clusters[0].seeds.clone(), clients }
}

/// Formats the rate of a stage, or the reason why it is invalid.
pub(super) fn rate_cell(stage: &Stage) -> String {
    stage.problem().map_or_else(|| with_commas(analysis::rate(stage.end())), |problem| format!("invalid: {problem}"))
}

/// Formats the number of requests that failed in the stages, including the time for settling.
pub(super) fn failed_cell(stages: &[&Stage]) -> String {
    with_commas(stages.iter().map(|stage| analysis::failed(&stage.samples)).sum::<u64>() as f64)
}

pub(super) fn ratio_cell(ratio: Option<f64>) -> String {
    ratio.map_or_else(|| "–".to_owned(), |ratio| format!("{ratio:.2}"))
}
