"""The commands that the benchmark scripts run. `scatter-figure` tests the rules for publishing."""

import subprocess
from pathlib import Path

import pytest


@pytest.fixture(autouse=True)
def programs(repository: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """Replaces cargo and the benchmark with scripts that print their arguments."""
    for path in map(Path, ("scripts/cargo.sh", "target/release/scatter-bench")):
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text('#!/bin/sh\necho "$@"\n')
        path.chmod(0o755)
    monkeypatch.setenv("ETCD", "true")
    monkeypatch.setenv("SCATTER_COMMIT", "12345678")
    monkeypatch.delenv("PREBUILT", raising=False)
    monkeypatch.setenv("PGO", "0")


def bench(*arguments: str) -> list[str]:
    """Returns the commands of the builds, and then that of the benchmark."""
    done = subprocess.run(["scripts/bench.sh", *arguments], capture_output=True, text=True, check=True)
    return [line for line in done.stderr.splitlines() if line.startswith("build ")] + done.stdout.splitlines()


def test_all_benchmarks_share_one_build(monkeypatch: pytest.MonkeyPatch) -> None:
    *builds, run = bench()
    assert len(builds) == 2
    assert "--write docs/reference/benchmarks.md" in run
    for name in ("backup", "groups", "field"):
        assert bench(name)[:-1] == builds
    monkeypatch.setenv("PREBUILT", "1")
    assert bench() == [run]


def test_the_shipped_programs_are_measured_by_default(monkeypatch: pytest.MonkeyPatch) -> None:
    Path("scripts/pgo.sh").write_text('#!/bin/sh\nmkdir -p target/pgo/programs\necho "build with $PGO_TRAINER" >&2\n')
    trainer = Path("target/release/scatter-bench").resolve()
    trainer.write_text('#!/bin/sh\necho "$0"\n')
    assert bench()[-1] == str(trainer)
    monkeypatch.delenv("PGO")
    assert bench()[1:] == [f"build with {trainer}", str(Path("target/pgo/programs/scatter-bench").resolve())]


def test_a_modified_tree_is_measured_only_without_publishing(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SCATTER_COMMIT", "12345678-modified")
    with pytest.raises(subprocess.CalledProcessError) as refusal:
        bench("scans")
    assert refusal.value.output == ""
    assert "--release" not in refusal.value.stderr
    assert bench("scans", "--no-publish", "--keys", "1")[-1] == "scans --etcd true --keys 1"
    with pytest.raises(subprocess.CalledProcessError):
        bench("field")
    assert bench("field", "--no-publish")[-1] == "field"


def test_the_last_release_is_measured_without_publishing() -> None:
    Path("Makefile").write_text("RELEASE := abc\n")
    Path("scripts/release.sh").write_text('#!/bin/sh\necho "$1-$2"\n')
    assert bench("release", "--parts=restore")[-1] == "release --against abc-optimised --parts=restore"
    assert bench("release", "--parts=restore", "--against=other")[-1] == "release --parts=restore --against=other"
