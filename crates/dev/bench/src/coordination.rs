//! `scatter-bench coordination`: compares watches, sessions and locks with etcd.

mod changes;
mod client;
mod grpc;
mod locks;
mod options;
mod results;
mod sessions;
mod sse;
mod tasks;
mod watcher;
mod watches;

use std::path::Path;

use clap::ValueEnum as _;

use crate::cluster::{Cluster, Programs, System};
use crate::error::BoxError;
use crate::host::Provenance;
use crate::interrupt;
pub use options::CoordinationOptions;
use options::Part;
use results::{Outcome, Results};

/// Name of the section of the benchmarks page that this subcommand generates.
const SECTION: &str = "coordination";
/// File descriptors that a process needs besides those of the watchers.
const SPARE_FILES: u64 = 2_000;

/// Measures the selected parts and publishes their tables. Returns an error afterwards if a trial has failed.
pub fn run(options: &CoordinationOptions, programs: &Programs, dir: &Path) -> Result<(), BoxError> {
    // The servers inherit the limit.
    let files = rlimit::increase_nofile_limit(u64::MAX)?;
    let needed = options.fan_out.iter().max().map_or(0, |most| most.get() as u64).saturating_add(SPARE_FILES);
    if options.selects(Part::FanOut) && files < needed {
        return Err(format!("--fan-out needs {needed} open files, but the limit (ulimit -Hn) is {files}").into());
    }
    let etcd = options.systems.contains(&System::Etcd).then_some(programs.etcd.as_path());
    let facts = Provenance::gather(&options.tables, programs, options.describe(), etcd, dir)?;
    let mut results = Results::default();
    for &part in Part::value_variants().iter().filter(|part| options.selects(**part)) {
        Bench { options, programs, dir }.measure(part, &mut results);
        interrupt::check()?;
    }
    options.tables.publish(SECTION, &(facts.markdown() + &results.text))?;
    match results.failures {
        0 => Ok(()),
        failures => Err(format!("{failures} of the trials failed").into()),
    }
}

struct Bench<'a> {
    options: &'a CoordinationOptions,
    programs: &'a Programs,
    dir: &'a Path,
}

impl Bench<'_> {
    fn measure(&self, part: Part, results: &mut Results) {
        let options = self.options;
        let rounds = options.rounds.get();
        match part {
            Part::Latency => results.compare(
                "A change to one watcher",
                &self.in_turns(rounds, |cluster| watches::latency(options, cluster)),
            ),
            Part::FanOut => {
                for watchers in &options.fan_out {
                    let trials = self.in_turns(1, |cluster| watches::fan_out(options, cluster, watchers.get()));
                    results.compare(&format!("A change to {watchers} watchers"), &trials);
                }
            }
            Part::Events => results.compare(
                &format!("Events from {} writers to {} watchers", options.writers, options.watchers),
                &self.in_turns(rounds, |cluster| watches::events(options, cluster)),
            ),
            Part::Sessions => results.compare(
                &format!("{} sessions of {} s kept alive", options.sessions, options.session_ttl.as_secs()),
                &self.in_turns(1, |cluster| sessions::kept_alive(options, cluster)),
            ),
            Part::Expiry => results.compare(
                &format!("Expiry after {} s in a rolling restart", options.expiry_ttl.as_secs()),
                &self.together(|cluster| sessions::expiry(options, cluster)),
            ),
            Part::Locks => results.compare(
                &format!("A lock passed among {} waiters", options.waiters),
                &self.in_turns(rounds, |cluster| locks::measure(options, cluster)),
            ),
        }
    }

    /// Measures one system at a time. Each round begins with another system, to avoid ordering bias.
    fn in_turns(&self, rounds: usize, measure: impl Fn(&mut Cluster) -> Outcome) -> Vec<(System, Outcome)> {
        let systems = &self.options.systems;
        let turns = (0..rounds).flat_map(|round| systems.iter().cycle().skip(round).take(systems.len()));
        turns.map(|&system| (system, self.trial(system, &measure))).collect()
    }

    /// Measures all systems at the same time.
    fn together(&self, measure: impl Fn(&mut Cluster) -> Outcome + Sync) -> Vec<(System, Outcome)> {
        let measure = &measure;
        std::thread::scope(|scope| {
            let start = |&system| (system, scope.spawn(move || self.trial(system, measure)));
            let threads: Vec<_> = self.options.systems.iter().map(start).collect();
            threads.into_iter().map(|(system, thread)| (system, tasks::join(thread))).collect()
        })
    }

    fn trial(&self, system: System, measure: &impl Fn(&mut Cluster) -> Outcome) -> Outcome {
        interrupt::check()?;
        eprintln!("measuring {system}");
        let dir = tempfile::tempdir_in(self.dir)?;
        let mut cluster = Cluster::start(system, self.programs, dir.path())?;
        let outcome = measure(&mut cluster);
        for member in cluster.gateway.iter().chain(&cluster.nodes) {
            if outcome.is_err() && !interrupt::requested() {
                eprintln!("the log of {} ends with:\n{}", member.name, member.log_tail());
            }
        }
        outcome
    }
}
