//! Locates or builds the executables under test.
//!
//! `SCATTER_PROGRAMS` names a directory of up-to-date executables. `make test` sets it after building the workspace. If
//! it is unset, this module builds the executables into the test's target directory, once per test run.

use std::fs::OpenOptions;
use std::io::{Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// `scatter-unify` gives the dependencies the Cargo features of a workspace build, so they are not compiled again.
const PACKAGES: [&str; 5] = ["scatter-node", "scatter-gateway", "scatter-admin", "scatterctl", "scatter-unify"];

static PROGRAM_DIR: OnceLock<PathBuf> = OnceLock::new();

/// Overrides the directory of the executables. Returns false, without effect, if a directory was already chosen.
pub fn set_dir(dir: PathBuf) -> bool {
    PROGRAM_DIR.set(dir).is_ok()
}

/// Returns `chosen`, or else the directory of the running program.
#[must_use]
pub fn dir_or_own(chosen: Option<&Path>) -> PathBuf {
    let own = || std::env::current_exe().ok()?.parent().map(Path::to_owned);
    chosen.map(Path::to_owned).or_else(own).unwrap_or_default()
}

/// Returns the path of an executable, building it first if necessary. A test's first call also waits until few enough
/// other tests are running.
///
/// # Panics
/// If the build fails or the executable does not exist.
#[must_use]
pub fn path(name: &str) -> PathBuf {
    crate::concurrency::admit_test();
    let path = PROGRAM_DIR.get_or_init(find_or_build).join(name);
    assert!(path.is_file(), "{} does not exist", path.display());
    path
}

/// Returns `<target>/<profile>` if `program` is a test, which Cargo puts into its `build/<package>/<hash>/out`.
pub(crate) fn profile_dir(program: &Path) -> Option<&Path> {
    let (out, build) = (program.parent()?, program.ancestors().nth(4)?);
    build.parent().filter(|_| out.ends_with("out") && build.ends_with("build"))
}

fn find_or_build() -> PathBuf {
    if let Some(dir) = std::env::var_os("SCATTER_PROGRAMS") {
        return dir.into();
    }
    let test_executable = std::env::current_exe().expect("this test's own path");
    let dir = profile_dir(&test_executable).expect("the profile directory").to_owned();
    once_per_run(&dir, || build(&dir));
    dir
}

/// Calls `build` once per test run. nextest runs each test in its own process, so a file records the ID of the run for
/// which `build` was already called.
fn once_per_run(dir: &Path, build: impl FnOnce()) {
    let Ok(run) = std::env::var("NEXTEST_RUN_ID") else { return build() };
    let path = dir.join("scatter-e2e-built-for");
    let mut stamp = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(&path)
        .expect("the stamp file opens");
    stamp.lock().expect("the stamp file is locked");
    let mut built_for = String::new();
    stamp.read_to_string(&mut built_for).expect("the stamp file is read");
    if built_for == run {
        return;
    }
    build();
    stamp
        .set_len(0)
        .and_then(|()| stamp.rewind())
        .and_then(|()| stamp.write_all(run.as_bytes()))
        .expect("the stamp file is written");
}

fn build(dir: &Path) {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..");
    // Cargo inherits the variables with which this test was built. `scripts/cargo.sh` could choose others.
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command.current_dir(&root).args(["build", "--quiet", "--bins", "--target-dir"]);
    command.arg(dir.parent().expect("the target directory"));
    for package in PACKAGES {
        command.args(["-p", package]);
    }
    if dir.ends_with("release") {
        command.arg("--release");
    }
    let status = command.status().expect("cargo");
    assert!(status.success(), "building the programs failed");
}
