//! The `planted` subcommand: checks that each planted bug is caught by its recorded witness, and finds new witnesses.

mod records;

use crate::{PlantedArguments, golden, print_line, summary, threads};
use records::{Case, Witness};
use scatter_core::planted::{Bug, plant};
use scatter_core::types::FeatureLevel;
use scatter_sim::plan::PLAN_SEEDS;
use scatter_sim::run::run_plan;
use std::collections::BTreeMap;
use std::process::Command;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The number of plans that one attempt examines to find a given scenario.
const PLANS_PER_ATTEMPT: u64 = 1_000;

/// A bug that needs a new witness.
struct Search {
    /// The witness that used to catch the bug.
    start: Witness,
    attempts: u64,
}

/// The state that the threads share.
struct Checker<'a> {
    arguments: &'a PlantedArguments,
    /// The text of each golden script, by name.
    scripts: BTreeMap<String, String>,
    /// Whether each witness passes without a bug. Many bugs share a witness.
    passes: Mutex<BTreeMap<Witness, bool>>,
    uncaught: Mutex<BTreeMap<Bug, Search>>,
}

/// Tests each selected bug and prints the results. Returns true if all were caught.
pub(crate) fn run_all(arguments: &PlantedArguments) -> Result<bool, String> {
    let records = records::read(&arguments.file)?;
    let named = arguments.bug.iter().map(|name| records::find_bug(name)).collect::<Result<Vec<_>, _>>()?;
    let bugs = if named.is_empty() { Bug::ALL } else { &named };
    let start = requested_start(arguments)?;
    let (mut recorded, mut uncaught) = (Vec::new(), BTreeMap::new());
    for bug in bugs {
        match (start.clone(), records.get(bug.name())) {
            (Some(start), _) => drop(uncaught.insert(*bug, Search { start, attempts: 0 })),
            (None, Some(witness)) => recorded.push((*bug, witness.clone())),
            (None, None) => {
                return Err(format!("{0} is not listed; run with --find --bug {0} --profile NAME", bug.name()));
            }
        }
    }
    let checker = Checker { arguments, scripts: scripts()?, passes: Mutex::default(), uncaught: Mutex::new(uncaught) };
    let recorded = Mutex::new(recorded);
    checker.in_parallel(|| {
        checker.replay(&recorded);
        Ok(())
    })?;
    if arguments.find {
        checker.in_parallel(|| checker.search())?;
    }
    let uncaught: Vec<&str> = lock(&checker.uncaught).keys().map(|bug| bug.name()).collect();
    print_line(&format!("{} of {} planted bugs caught", bugs.len() - uncaught.len(), bugs.len()));
    if !uncaught.is_empty() {
        let advice = if arguments.find { "try another profile, or add a scenario" } else { "run with --find" };
        print_line(&format!("not caught: {}; {advice}", uncaught.join(",")));
    }
    Ok(uncaught.is_empty())
}

/// Returns the start of the search if the arguments replace the recorded witnesses.
fn requested_start(arguments: &PlantedArguments) -> Result<Option<Witness>, String> {
    let Some(profile) = arguments.profile else { return Ok(None) };
    let mut cases = (1..=PLANS_PER_ATTEMPT).map(|seed| Case {
        profile,
        seed,
        is_combined: arguments.combined,
        level: arguments.level.map(FeatureLevel),
    });
    let scenario = |case: &Case| case.plan().scenario.map(|scenario| format!("{scenario:?}"));
    let start = cases.find(|case| arguments.scenario.is_none() || scenario(case) == arguments.scenario);
    Ok(Some(Witness::Run(start.ok_or("the profile has no such scenario")?)))
}

fn scripts() -> Result<BTreeMap<String, String>, String> {
    let read = |path: std::path::PathBuf| {
        let text =
            std::fs::read_to_string(&path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
        Ok((path.file_stem().unwrap_or_default().to_string_lossy().into_owned(), text))
    };
    golden::scripts().into_iter().map(read).collect()
}

impl Checker<'_> {
    fn in_parallel(&self, work: impl Fn() -> Result<(), String> + Sync) -> Result<(), String> {
        std::thread::scope(|scope| {
            let workers: Vec<_> = (0..threads(self.arguments.threads)).map(|_| scope.spawn(&work)).collect();
            workers.into_iter().try_for_each(|worker| worker.join().map_err(|_| "a thread has panicked".to_owned())?)
        })
    }

    /// Runs the recorded witnesses, and notes the bugs that they do not catch.
    fn replay(&self, recorded: &Mutex<Vec<(Bug, Witness)>>) {
        loop {
            let Some((bug, witness)) = lock(recorded).pop() else { return };
            if !self.catches(bug, &witness) {
                print_line(&format!("{}: not caught by {witness}", bug.name()));
                lock(&self.uncaught).insert(bug, Search { start: witness, attempts: 0 });
            }
        }
    }

    /// Gives the uncaught bugs one attempt each in turn, so that a hard bug does not delay the others.
    fn search(&self) -> Result<(), String> {
        while let Some((bug, attempt, witness)) = self.next_attempt() {
            if self.catches(bug, &witness) {
                let mut uncaught = lock(&self.uncaught);
                if uncaught.remove(&bug).is_some() {
                    records::update(&self.arguments.file, bug, witness)?;
                    print_line(&format!("{}: recorded after {attempt} attempts; {} left", bug.name(), uncaught.len()));
                }
            }
        }
        Ok(())
    }

    fn next_attempt(&self) -> Option<(Bug, u64, Witness)> {
        let mut uncaught = lock(&self.uncaught);
        let is_open =
            |search: &Search| matches!(search.start, Witness::Run(_)) && search.attempts < self.arguments.seeds;
        let open = uncaught.iter_mut().filter(|(_, search)| is_open(search));
        let (bug, search) = open.min_by_key(|(_, search)| search.attempts)?;
        let Witness::Run(start) = search.start else { return None };
        let witness = Witness::Run(candidate(start, self.arguments.from + search.attempts));
        search.attempts += 1;
        Some((*bug, search.attempts, witness))
    }

    /// Returns true if the witness fails with the bug and passes without it.
    fn catches(&self, bug: Bug, witness: &Witness) -> bool {
        let failure = self.failure(witness, Some(bug));
        let Some(failure) = failure.filter(|_| self.passes(witness)) else { return false };
        print_line(&format!("{}: caught by {witness}: {failure:.60}", bug.name()));
        true
    }

    fn passes(&self, witness: &Witness) -> bool {
        if let Some(passes) = lock(&self.passes).get(witness) {
            return *passes;
        }
        let failure = self.failure(witness, None);
        if let Some(failure) = &failure {
            print_line(&format!("{witness} fails without any planted bug: {failure}"));
        }
        *lock(&self.passes).entry(witness.clone()).or_insert(failure.is_none())
    }

    /// Runs a witness, and returns the first line of its failure.
    fn failure(&self, witness: &Witness, bug: Option<Bug>) -> Option<String> {
        let trace = self.arguments.trace && bug.is_some();
        plant(bug);
        match witness {
            Witness::Run(case) => {
                let report = run_plan(case.plan(), trace);
                if trace {
                    print_line(&format!("{}{}", report.text, summary(&report)));
                }
                report.failure.map(|failure| failure.lines().take(1).collect())
            }
            Witness::Script { name, shows, text } => {
                let script = self.scripts.get(name)?;
                let actual = std::panic::catch_unwind(|| golden::run_script(script)).ok()?;
                if trace {
                    print_line(&actual);
                }
                let mut lines = actual.lines().filter(|line| line.starts_with("  "));
                let is_shown = lines.any(|line| Vec::from_iter(line.split_whitespace()).join(" ").contains(text));
                (is_shown == *shows).then(|| "the trace has the symptom".to_owned())
            }
            Witness::Test(name) => run_core_test(name, bug).err(),
        }
    }
}

/// Runs one unit or integration test of the core. The tests are short, so an unoptimised build takes the least time.
fn run_core_test(name: &str, bug: Option<Bug>) -> Result<(), String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let output = Command::new("cargo")
        .args(["test", "--package=scatter-core", "--features=planted", "--lib", "--test=main"])
        .args(["core", "protocol"].map(|name| format!("--config=profile.dev.package.scatter-{name}.opt-level=0")))
        .arg("--target-dir")
        .arg(program.with_file_name("core-tests"))
        .args(["--", "--exact", name])
        .envs(bug.map(|bug| ("SCATTER_PLANTED", format!("{bug:?}"))))
        .output()
        .map_err(|error| format!("cannot run cargo: {error}"))?;
    let errors = String::from_utf8_lossy(&output.stderr);
    output.status.success().then_some(()).ok_or_else(|| errors.lines().last().unwrap_or_default().to_owned())
}

/// Returns the run for an attempt to replace `start`. Settings and a scenario that once exposed a bug are likely to do
/// so again. The attempts therefore alternate between the same plan, the same scenario and any plan.
fn candidate(start: Case, attempt: u64) -> Case {
    let (number, with_seed) = (attempt / 3 + 1, |seed| Case { seed, ..start });
    match attempt % 3 {
        0 => with_seed(start.seed % PLAN_SEEDS + number * PLAN_SEEDS),
        1 => {
            let scenario = start.plan().scenario;
            let mut cases = (0..PLANS_PER_ATTEMPT).map(|index| with_seed(number * PLANS_PER_ATTEMPT + index));
            cases.find(|case| case.plan().scenario == scenario).unwrap_or(start)
        }
        _ => with_seed(number),
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
