"""Runs scripts/pgo.sh with the real compiler on a tiny workspace, whose servers end with `_exit` like Scatter's."""

import shutil
import subprocess
from pathlib import Path

import pytest

SERVER = """unsafe extern "C" { fn _exit(code: i32) -> !; }

#[inline(never)]
fn work(count: usize) -> usize { (0..count).map(std::hint::black_box).sum() }

#[inline(never)]
fn never_trained() { println!("never"); }

fn main() {
    match std::env::args().nth(1).as_deref() {
        Some("crash") => std::process::abort(),
        Some("other") => never_trained(),
        rounds => println!("{}", work(rounds.map_or(0, |rounds| rounds.parse().unwrap()))),
    }
    unsafe { _exit(0) }
}"""
WORKSPACE = """[workspace]
resolver = "3"
members = ["crates/*"]
[profile.release]
debug = "line-tables-only"
codegen-units = 1
panic = "abort"
"""
PROGRAMS = ["profile.profdata", "scatter-admin", "scatter-gateway", "scatter-node", "scatterctl"]
BOTH = "./scatter-node 100000 && ./scatter-gateway 100000"


def write(name: str, text: str) -> None:
    path = Path(name)
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(text)
    path.chmod(0o755)


def run(command: str, code: int = 0) -> subprocess.CompletedProcess[str]:
    done = subprocess.run(command, shell=True, capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stderr
    return done


def set_training(commands: str) -> None:
    write("trainer", f'#!/bin/sh\ncd "$3"\n{commands}\n')


@pytest.fixture(autouse=True)
def workspace(repository: None, monkeypatch: pytest.MonkeyPatch) -> None:
    write("Cargo.toml", WORKSPACE)
    for name in ("node", "gateway", "admin", "scatterctl"):
        program = name if name == "scatterctl" else f"scatter-{name}"
        write(f"crates/{name}/Cargo.toml", f'[package]\nname = "{program}"\nedition = "2024"\n')
        write(f"crates/{name}/src/bin/{program}.rs", SERVER)
    write("crates/node/build.rs", "fn main() {}")
    write("scripts/rocksdb.sh", "#!/bin/sh\n")
    for name in ("scatter-admin", "scatterctl"):
        write(f"others/{name}", "#!/bin/sh\n")
    set_training(BOTH)
    run("cargo generate-lockfile")
    monkeypatch.delenv("PGO_PROFILE", raising=False)
    monkeypatch.setenv("PGO_TRAINER", "trainer")
    monkeypatch.setenv("PGO_OTHERS", "others")
    monkeypatch.setenv("CARGO_TARGET_DIR", "a target")
    monkeypatch.setenv("SCATTER_COMMIT", "12345678")


def stripped_node(programs: Path) -> bytes:
    run(f"strip -o stripped '{programs}/scatter-node'")
    return Path("stripped").read_bytes()


def test_a_profile_determines_the_programs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("PGO_OTHERS")
    first = run("scripts/pgo.sh")
    programs = Path(first.stdout.removesuffix("\n"))
    assert sorted(path.name for path in programs.iterdir()) == PROGRAMS
    assert "warning" not in first.stderr
    assert run(f"'{programs}/scatter-node' 4").stdout == "6\n"
    assert not list(Path().rglob("*.profraw"))
    node = stripped_node(programs)
    shutil.copy(programs / "profile.profdata", "published")

    again = run("scripts/pgo.sh").stderr
    assert "Compiling" not in again
    assert "training" not in again

    set_training("./scatter-node other && ./scatter-gateway other")
    run("scripts/pgo.sh train && scripts/pgo.sh optimise")
    assert stripped_node(programs) != node

    run("mkdir clone && cp -r Cargo.* crates scripts clone")
    rebuilt = run("PGO_PROFILE=published PGO_OTHERS=others clone/scripts/pgo.sh")
    assert "instrumented" not in rebuilt.stderr
    assert stripped_node(Path(rebuilt.stdout.removesuffix("\n"))) == node

    other_symbols = "CARGO_PROFILE_RELEASE_OPT_LEVEL=1 PGO_OTHERS=others scripts/pgo.sh optimise"
    assert "does not match scatter-node" in run(other_symbols, 1).stderr
    assert not programs.exists()


def test_an_incomplete_training_leaves_no_profile() -> None:
    run("scripts/pgo.sh instrument && scripts/pgo.sh train")
    for training, error in [
        ("true", "no process wrote a profile"),
        ("./scatter-node", "scatter-gateway wrote no profile"),
        (f"ulimit -c 0; ./scatter-node crash; {BOTH}", "did not exit normally"),
        (f"{BOTH} && false", "the training failed"),
    ]:
        set_training(training)
        assert error in run("scripts/pgo.sh train", 1).stderr
        assert "there is no profile" in run("scripts/pgo.sh optimise", 1).stderr


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("PGO_PROFILE=absent scripts/pgo.sh", "absent is missing or empty"),
        ("PGO_PROFILE=Cargo.toml scripts/pgo.sh", "not a merged LLVM profile"),
        ("PGO_TRAINER=absent scripts/pgo.sh", "absent is missing"),
        ("PGO_OTHERS=crates scripts/pgo.sh", "scatter-admin is missing"),
        ("scripts/pgo.sh train", "nothing is instrumented"),
        ("scripts/pgo.sh optimise now", "usage"),
        ("PATH=$PWD/newer:$PATH scripts/pgo.sh", "needs llvm-profdata of LLVM 999"),
    ],
)
def test_mistakes_are_reported_before_any_build(command: str, error: str) -> None:
    write("newer/rustc", "#!/bin/sh\necho 'LLVM version: 999.1.0'\n")
    stderr = run(command, 1).stderr
    assert error in stderr
    assert "Compiling" not in stderr
