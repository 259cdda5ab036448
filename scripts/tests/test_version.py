"""The version and commit that builds report, and the trees and programs from which no artefacts are built."""

import re
import shutil
import subprocess
import tomllib
from pathlib import Path

import pytest

TOP = Path(__file__).resolve().parents[2]
VERSION = tomllib.loads((TOP / "Cargo.toml").read_text())["workspace"]["package"]["version"]


def output(command: str) -> str:
    return subprocess.check_output(command, shell=True, text=True).strip()


def error(command: str) -> str:
    done = subprocess.run(command, shell=True, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    return done.stderr


def write(name: str, script: str = "") -> None:
    path = Path(name)
    path.parent.mkdir(exist_ok=True)
    path.write_text(f"#!/bin/sh\n{script}\n")
    path.chmod(0o755)


@pytest.fixture(autouse=True)
def head(monkeypatch: pytest.MonkeyPatch, request: pytest.FixtureRequest) -> str:
    """Commits the scratch repository, with stubs in place of everything that compiles or installs."""
    request.getfixturevalue("repository")
    for name in ("SCATTER_COMMIT", "SCATTER_PROGRAMS", "CARGO_ENCODED_RUSTFLAGS"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("PATH", str(Path("bin").resolve()), prepend=":")
    write("bin/cargo", '[ "$1" = fetch ] || echo "$SCATTER_COMMIT $CARGO_ENCODED_RUSTFLAGS"')
    write("scripts/rocksdb.sh")
    write("scripts/tools.sh", "exit 1")
    output("git add . && git -c user.name=test -c user.email=test@localhost -c commit.gpgsign=false commit -m x")
    return output("git rev-parse HEAD")[:8]


@pytest.mark.parametrize("files", ["docker/.env", "k8s/chart/Chart.yaml", "k8s/manifests/*/*.yaml"])
def test_deployment_files_have_the_workspace_version(files: str) -> None:
    text = "".join(file.read_text() for file in TOP.glob(files))
    assert set(re.findall(r"(?:VERSION=|\bversion: |appVersion: |image: scatter\S*:)(\d\S*)", text)) == {VERSION}


@pytest.mark.parametrize(
    ("file", "suffix"),
    [("Cargo.toml", "-modified"), ("new.rs", "-modified"), ("docs/a.svg", ""), ("a/b.md", "")],
)
def test_only_changed_sources_mark_the_commit(head: str, file: str, suffix: str) -> None:
    write(file)
    assert output("scripts/cargo.sh build") == head + suffix


def test_sources_without_history_report_the_given_commit_or_none() -> None:
    shutil.copytree("scripts", "unpacked/scripts")
    assert output("unpacked/scripts/cargo.sh build") == "unknown"
    assert output("SCATTER_COMMIT=12345678 unpacked/scripts/cargo.sh build") == "12345678"
    assert "git finds none" in error("unpacked/scripts/artefacts.sh")


def test_only_release_builds_remap_paths() -> None:
    assert f"--remap-path-prefix={Path.cwd()}=." in output("scripts/cargo.sh build --release")
    assert "remap" not in output("scripts/cargo.sh run -- --release")


@pytest.mark.parametrize("file", ["Cargo.toml", "CHANGELOG.md"])
def test_a_modified_tree_is_not_released(file: str) -> None:
    write(file)
    assert re.search(f"the tree is modified.*\n.*{file}", error("scripts/artefacts.sh"))


@pytest.mark.parametrize("variable", ["SCATTER_PROGRAMS", "SCATTER_COMMIT", "PGO_OTHERS"])
def test_a_release_takes_no_other_programs_or_commit(variable: str) -> None:
    assert f"unset {variable}" in error(f"{variable}=other scripts/artefacts.sh")


def test_programs_of_different_commits_are_not_packed() -> None:
    for program in ("scatter-node", "scatter-gateway", "scatter-admin", "scatterctl"):
        write(f"bin/{program}", f"echo '{program} {VERSION} (11111111)'")
    write("bin/scatter-node", f"echo 'scatter-node {VERSION} (22222222)'")
    assert "different builds" in error("SCATTER_PROGRAMS=bin scripts/dist.sh")
