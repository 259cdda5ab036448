//! Runs the experiments that `--parts` selects.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use scatter_testbed::quota::Quota;

use super::ScaleOptions;
use super::fleet::{Fleet, plans, setup};
use super::read_back::Writer;
use super::recorder::{Recorder, StageEnd};
use super::results::{Case, Generator, Load, Part, Phase, Results, Run, Work, name};
use crate::cluster::{Cluster, NODES, Programs};
use crate::error::BoxError;
use crate::interrupt;

/// The time in seconds that a newly started workload has to open its connections before its request rate is measured.
const RAMP: usize = 2;
const SMALL_CLIENTS: usize = 256;
const OPEN_FILES: u64 = 65_536;
const NO_SPLITS: &str = "policy.split=false";

/// Checks that this process may set CPU quotas, and raises its limit on open files.
pub(crate) fn check_host() -> Result<(), BoxError> {
    drop(Quota::new(100)?);
    rlimit::increase_nofile_limit(OPEN_FILES)?;
    Ok(())
}

/// Runs the requested parts of the benchmark, and adds each run to `results`.
pub(super) fn measure(
    options: &ScaleOptions,
    programs: &Programs,
    dir: &Path,
    results: &mut Results,
) -> Result<(), BoxError> {
    // Report missing permissions or a missing etcd before anything starts.
    check_host()?;
    if options.parts.contains(&Part::Etcd) && Command::new(&programs.etcd).arg("--version").output().is_err() {
        return Err(format!("{} does not run; pass --etcd \"$(scripts/etcd.sh)\"", programs.etcd.display()).into());
    }
    for (round, &part) in (1..=options.rounds).flat_map(|round| options.parts.iter().map(move |part| (round, part))) {
        let mut bench = Bench { options, programs, dir, round, results: &mut *results };
        let mut each_workload =
            |counts: &[usize]| options.workloads.iter().try_for_each(|work| bench.growth(part, *work, counts));
        match part {
            Part::Steps => each_workload(&options.nodes)?,
            Part::Direct => each_workload(&[NODES, options.direct_nodes])?,
            Part::Control => bench.control()?,
            Part::Etcd => bench.etcd()?,
            Part::Hot => bench.hot()?,
        }
    }
    Ok(())
}

struct Bench<'a> {
    options: &'a ScaleOptions,
    programs: &'a Programs,
    dir: &'a Path,
    round: u16,
    results: &'a mut Results,
}

fn seconds(time: Duration) -> usize {
    usize::try_from(time.as_secs()).unwrap_or(usize::MAX)
}

impl Bench<'_> {
    /// Saturates three nodes, then starts more nodes under the same load.
    fn growth(&mut self, part: Part, work: Work, counts: &[usize]) -> Result<(), BoxError> {
        let options = self.options;
        let case = self.case(part, work, counts.last().copied().unwrap_or(NODES));
        let settings = self.settings(&[]);
        let mut fleet = self.fleet(&case.to_string());
        fleet.add_scatter(self.programs, setup(case.nodes, case.load.quota, &settings), options.keys)?;
        // The extra writer's keys are later read back to detect lost writes. Start this writer only if the workload has
        // writes. In a read-only run, even a few writes would use a noticeable part of a small CPU quota.
        let gateway = fleet.clusters[0].gateway.as_ref().filter(|_| work.put_percent() > 0);
        let writer = gateway.map(|gateway| Writer::start(gateway.http));
        let mut recorder = self.recorder(case, &fleet.clusters)?;
        let warm_up = fleet.time_until(options.warm_up);
        recorder.stage(&mut fleet.clusters, Phase::Base, self.until_steady(seconds(warm_up)))?;
        for &nodes in &counts[1..] {
            fleet.grow(nodes)?;
            recorder.stage(&mut fleet.clusters, Phase::Grow, self.until_settled())?;
        }
        if let length @ 1.. = seconds(options.hold) {
            recorder.stage(&mut fleet.clusters, Phase::Hold, StageEnd::exactly(length))?;
        }
        let mut run = self.finish(case, &settings, recorder)?;
        if let Some(writer) = writer {
            let (read_back, failed) = writer.verify(&fleet.clusters[0].seeds, options.keys)?;
            run.read_back = Some(read_back);
            run.errors.extend((failed > 0).then(|| ("write of a known value".to_owned(), failed)));
        }
        self.keep(run);
        Ok(())
    }

    /// Measures independent three-node clusters as a baseline. The clusters start together and are reused for all
    /// workloads, so that they warm up only once.
    fn control(&mut self) -> Result<(), BoxError> {
        let options = self.options;
        let settings = self.settings(&[NO_SPLITS]);
        let mut fleet = self.fleet(&name(Part::Control));
        let quota = options.workloads.iter().map(|work| options.quota_for(*work)).max().unwrap_or(100);
        for index in 0..options.nodes.last().map_or(0, |nodes| nodes / NODES) {
            // A run that uses the n-th cluster also uses all earlier clusters and divides the load among them. The n-th
            // cluster therefore needs at most 1/n of the keys.
            let keys = options.keys.div_ceil(index as u64 + 1);
            fleet.add_scatter(self.programs, setup(NODES, quota, &settings), keys)?;
        }
        interrupt::sleep(fleet.time_until(options.warm_up))?;
        for &work in &options.workloads {
            fleet.set_quota(options.quota_for(work))?;
            for &nodes in &options.nodes {
                self.single_stage(
                    self.case(Part::Control, work, nodes),
                    &settings,
                    &mut fleet.clusters[..nodes / NODES],
                )?;
            }
        }
        Ok(())
    }

    fn etcd(&mut self) -> Result<(), BoxError> {
        let options = self.options;
        for &members in &options.etcd_members {
            for &work in &options.workloads {
                // Start a new cluster for each run, because an overloaded etcd would carry its backlog of requests into
                // the next run.
                let case = self.case(Part::Etcd, work, members);
                let mut fleet = self.fleet(&case.to_string());
                fleet.add_etcd(self.programs, members, options.keys)?;
                fleet.set_quota(case.load.quota)?;
                self.single_stage(case, &[], &mut fleet.clusters)?;
            }
        }
        Ok(())
    }

    fn hot(&mut self) -> Result<(), BoxError> {
        let mut fleet = self.fleet(&name(Part::Hot));
        let mut started = Vec::new();
        for voters in [3, 5] {
            let mut settings = self.settings(&[]);
            settings.extend((voters != NODES).then(|| format!("policy.target_size={voters}")));
            fleet.add_scatter(self.programs, setup(voters, self.options.quota_for(Work::HotGet), &settings), 1)?;
            fleet.grow(voters)?;
            started.push((voters, settings));
        }
        (0..started.len()).try_for_each(|cluster| fleet.wait_for_voters(cluster))?;
        interrupt::sleep(fleet.time_until(self.options.warm_up))?;
        for work in [Work::HotGet, Work::HotMix] {
            for clients in [1, SMALL_CLIENTS] {
                for (index, (voters, settings)) in started.iter().enumerate() {
                    let case = self.case(Part::Hot, work, *voters);
                    let load = Load { generator: Generator::Client, clients, ..case.load };
                    self.single_stage(Case { load, ..case }, settings, &mut fleet.clusters[index..=index])?;
                }
            }
        }
        Ok(())
    }

    /// Runs a single stage until its rate is steady.
    fn single_stage(&mut self, case: Case, settings: &[String], clusters: &mut [Cluster]) -> Result<(), BoxError> {
        let mut recorder = self.recorder(case, clusters)?;
        recorder.stage(clusters, Phase::Base, self.until_steady(0))?;
        let run = self.finish(case, settings, recorder)?;
        self.keep(run);
        Ok(())
    }

    fn until_steady(&self, warm_up: usize) -> StageEnd {
        let window = seconds(self.options.window);
        let min = warm_up.max(RAMP) + window;
        StageEnd { min, first_move: 0, calm: window, max: min + 2 * window }
    }

    fn until_settled(&self) -> StageEnd {
        let ScaleOptions { window, first_move, calm, step, .. } = *self.options;
        StageEnd { min: seconds(window), first_move: seconds(first_move), calm: seconds(calm), max: seconds(step) }
    }

    fn settings(&self, own: &[&str]) -> Vec<String> {
        own.iter().map(ToString::to_string).chain(self.options.set.iter().cloned()).collect()
    }

    fn case(&self, part: Part, work: Work, nodes: usize) -> Case {
        let ScaleOptions { connections, keys, generator, .. } = *self.options;
        let quota = self.options.quota_for(work);
        Case { part, load: Load { work, connections, quota, keys, generator, clients: 1 }, nodes }
    }

    fn fleet(&self, name: &str) -> Fleet {
        let logs = self.options.keep_logs.as_ref().map(|logs| logs.join(format!("round-{}", self.round)));
        Fleet::new(name, self.dir, logs.as_deref())
    }

    fn recorder(&self, case: Case, clusters: &[Cluster]) -> Result<Recorder, BoxError> {
        Recorder::start(case.to_string(), seconds(self.options.window), clusters, plans(clusters, case.load))
    }

    fn finish(&self, case: Case, settings: &[String], recorder: Recorder) -> Result<Run, BoxError> {
        let (stages, errors) = recorder.finish()?;
        Ok(Run { case, settings: settings.to_vec(), stages, errors, read_back: None })
    }

    fn keep(&mut self, run: Run) {
        if run.failed() > 0 {
            eprintln!("{}: failed requests: {:?}", run.case, run.errors);
        }
        if let Some(read_back) = run.read_back {
            eprintln!("{}: {} of {} keys were wrong on read-back", run.case, read_back.wrong, read_back.keys);
        }
        let groups = run.stages.last().map_or(0, |stage| stage.groups());
        if run.case.part == Part::Control && groups * NODES != run.case.nodes {
            eprintln!("{}: the control has {groups} groups, but needs exactly one per cluster", run.case);
        }
        self.results.runs.push(run);
    }
}
