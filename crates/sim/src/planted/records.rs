//! The file that records what catches each planted bug.

use scatter_core::planted::Bug;
use scatter_core::types::FeatureLevel;
use scatter_sim::plan::{Plan, Profile};
use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;

const HEADER: &str = "\
# Each line names a planted bug and its check: `BUG PROFILE SEED [level LEVEL]`, `BUG script NAME` or `BUG test NAME`.
# `make planted ARGS=--find` replaces the seeds that no longer work.
";

/// The arguments of one run.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Case {
    pub(super) profile: Profile,
    pub(super) seed: u64,
    /// An older feature level at which all hosts stay.
    pub(super) level: Option<FeatureLevel>,
}

impl Case {
    pub(super) fn plan(self) -> Plan {
        let mut plan = Plan::draw(self.seed, Some(self.profile));
        self.level.into_iter().for_each(|level| plan.hold_level(level));
        plan
    }
}

/// The run, script or test that catches a planted bug.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Witness {
    /// A simulated run, which violates an invariant.
    Run(Case),
    /// The name of a golden script, whose trace changes.
    Script(String),
    /// The name of an integration test of the core, which fails.
    Test(String),
}

impl fmt::Display for Witness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Run(Case { profile, seed, level: None }) => write!(f, "{} {seed}", profile.name()),
            Self::Run(Case { profile, seed, level: Some(level) }) => {
                write!(f, "{} {seed} level {}", profile.name(), level.0)
            }
            Self::Script(name) => write!(f, "script {name}"),
            Self::Test(name) => write!(f, "test {name}"),
        }
    }
}

/// The recorded witnesses, by the name of their bug.
pub(super) type Records = BTreeMap<&'static str, Witness>;

pub(super) fn find_bug(name: &str) -> Result<Bug, String> {
    Bug::ALL.iter().copied().find(|bug| bug.name() == name).ok_or_else(|| format!("no planted bug is called {name}"))
}

fn parse(line: &str) -> Result<(&'static str, Witness), String> {
    let (name, profile, seed, level) = match line.split(' ').collect::<Vec<_>>()[..] {
        [name, "script", script] => return Ok((find_bug(name)?.name(), Witness::Script(script.to_owned()))),
        [name, "test", test] => return Ok((find_bug(name)?.name(), Witness::Test(test.to_owned()))),
        [name, profile, seed] => (name, profile, seed, None),
        [name, profile, seed, "level", level] => (name, profile, seed, Some(level)),
        _ => return Err("expected `BUG PROFILE SEED [level LEVEL]`, `BUG script NAME` or `BUG test NAME`".to_owned()),
    };
    let seed = seed.parse().map_err(|error| format!("invalid seed: {error}"))?;
    let level = level.map(str::parse).transpose().map_err(|error| format!("invalid level: {error}"))?;
    Ok((find_bug(name)?.name(), Witness::Run(Case { profile: profile.parse()?, seed, level: level.map(FeatureLevel) })))
}

pub(super) fn read(path: &Path) -> Result<Records, String> {
    let text = std::fs::read_to_string(path).map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    let lines = text.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| parse(line).map_err(|error| format!("{}: {line}: {error}", path.display()))).collect()
}

/// Replaces one record. The file is renamed into place, so that an interrupted search leaves it whole.
pub(super) fn update(path: &Path, bug: Bug, witness: Witness) -> Result<(), String> {
    let mut records = read(path)?;
    records.insert(bug.name(), witness);
    let text = records.iter().fold(HEADER.to_owned(), |text, (name, witness)| format!("{text}{name} {witness}\n"));
    let temporary = path.with_extension("new");
    std::fs::write(&temporary, text)
        .and_then(|()| std::fs::rename(&temporary, path))
        .map_err(|error| format!("cannot write {}: {error}", path.display()))
}
