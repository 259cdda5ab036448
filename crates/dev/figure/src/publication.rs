//! Decides whether a measurement may be published, so that a reader can repeat every figure from its commit.

#[cfg(test)]
mod tests;

use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Git's pathspec for the files that count as code. `scripts/commit.sh` has the same list.
const CODE: [&str; 3] = ["--", ":!docs", ":!*.md"];
const COMMIT_DIGITS: usize = 8;
const UNKNOWN: &str = "unknown";

/// The reason why a measurement must not be published.
#[derive(Debug, thiserror::Error)]
pub enum Refusal {
    /// The listed files differ from the last commit.
    #[error("results are not published from a modified tree; commit these files, or measure without publishing:\n{0}")]
    Modified(String),
    /// A program reports a commit whose code is not that of the tree.
    #[error("{0} was built from commit {1}, which is not the code of this tree; build it again")]
    OtherCode(PathBuf, String),
    /// A program was built without link-time optimisation, or has no symbols that could show it.
    #[error("{0} is not an unstripped release build with link-time optimisation, so its results are not published")]
    Unoptimised(PathBuf),
    /// The document cannot be found.
    #[error("{0}: {1}")]
    Document(PathBuf, io::Error),
    /// A command that the check needs has failed.
    #[error("the origin of the results cannot be checked, because {0} failed: {1}")]
    Command(String, String),
}

/// Checks that measurements of `programs` may be written to `document`. Call this function before measuring.
///
/// A document in the `docs` directory of a source tree needs an unmodified tree, and release builds of that tree's
/// code. Any other document, or none, needs neither. Returns the commit to record: that of the first program, or that
/// of the tree if a model is published without programs.
pub fn check(document: Option<&Path>, programs: &[PathBuf]) -> Result<String, Refusal> {
    let Some(tree) = document.map(source_tree).transpose()?.flatten() else {
        return Ok(programs.first().and_then(|program| commit_of(program).ok()).unwrap_or_else(|| UNKNOWN.to_owned()));
    };
    let git = |arguments: &[&str], paths: &[&str]| {
        output(Command::new("git").arg("--no-optional-locks").args(arguments).args(paths).current_dir(&tree))
    };
    let changes = git(&["status", "--porcelain", "--untracked-files=normal"], &CODE)?;
    if !changes.is_empty() {
        return Err(Refusal::Modified(changes));
    }
    for program in programs {
        let commit = commit_of(program)?;
        let is_hash = commit.bytes().all(|digit| digit.is_ascii_hexdigit());
        if !is_hash || git(&["diff", "--quiet", &commit, "HEAD"], &CODE).is_err() {
            return Err(Refusal::OtherCode(program.clone(), commit));
        }
        if !has_lto(program)? {
            return Err(Refusal::Unoptimised(program.clone()));
        }
    }
    match programs.first() {
        Some(program) => commit_of(program),
        None => Ok(git(&["rev-parse", "HEAD"], &[])?.chars().take(COMMIT_DIGITS).collect()),
    }
}

/// Returns the source tree to whose documentation `document` belongs.
fn source_tree(document: &Path) -> Result<Option<PathBuf>, Refusal> {
    let document = document.canonicalize().map_err(|error| Refusal::Document(document.to_owned(), error))?;
    let mut trees = document.ancestors().filter(|directory| directory.ends_with("docs")).filter_map(Path::parent);
    Ok(trees.find(|tree| tree.join("Cargo.toml").exists()).map(Path::to_owned))
}

/// Reads the commit from `NAME VERSION (COMMIT)`.
fn commit_of(program: &Path) -> Result<String, Refusal> {
    let version = output(Command::new(program).arg("--version"))?;
    Ok(version.split(['(', ')']).nth(1).unwrap_or(UNKNOWN).to_owned())
}

/// Inspects the symbol table, which names every linked codegen unit. Only fat link-time optimisation, which the release
/// profile alone enables, merges the standard library's unit into the program's.
fn has_lto(program: &Path) -> Result<bool, Refusal> {
    let symbols = output(Command::new("readelf").args(["--syms", "--wide"]).arg(program))?;
    let units = Vec::from_iter(symbols.lines().filter(|line| line.contains(" FILE ") && line.contains("-cgu.")));
    Ok(!units.is_empty() && !units.iter().any(|unit| unit.contains(" std.")))
}

fn output(command: &mut Command) -> Result<String, Refusal> {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim_end().to_owned();
    let reason = match command.output() {
        Ok(output) if output.status.success() => return Ok(text(&output.stdout)),
        Ok(output) => text(&output.stderr),
        Err(error) => error.to_string(),
    };
    Err(Refusal::Command(command.get_program().to_string_lossy().into_owned(), reason))
}
