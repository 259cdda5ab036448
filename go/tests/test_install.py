"""Installs the Go client outside the checkout as its guide says, without a network, and runs the guide's examples."""

import os
import re
import shutil
import signal
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path

import pytest

from dev_cluster import free_offset
from harness import PROGRAMS, TOP, Process, until
from secure_cluster import SecureCluster

MODULE = "scatter.invalid/scatter"
VERSION = tomllib.loads((TOP / "Cargo.toml").read_text())["workspace"]["package"]["version"]
GUIDE = (TOP / "docs/how-to/go.md").read_text()
*EXCERPTS, ELECTION = sorted(re.findall(r"```go\n(.*?)```", GUIDE, re.DOTALL), key=lambda code: "package main" in code)


class Project:
    """An empty module. Its commands can reach neither a module proxy nor a git server."""

    def __init__(self, directory: Path) -> None:
        go = Path(subprocess.check_output([TOP / "scripts/tools.sh", "go"], text=True).strip())
        self.directory = directory / "project"
        self.directory.mkdir()
        self.variables = os.environ | {
            "PATH": f"{go.parent}:{os.environ['PATH']}",
            "GOENV": "off",
            "GOFLAGS": "-modcacherw -buildvcs=false -race",
            "GOMODCACHE": str(directory / "modules"),
            "GOPROXY": "off",
            "GOSUMDB": "off",
            "GIT_ALLOW_PROTOCOL": "https:file",
            "GIT_CONFIG_GLOBAL": os.devnull,
            "GIT_CONFIG_COUNT": "1",
            "GIT_CONFIG_KEY_0": f"url.{directory.as_uri()}/.insteadOf",
            "GIT_CONFIG_VALUE_0": "https://",
        }
        (self.directory / "main.go").write_text(ELECTION)
        self.run("go mod init application")

    def run(self, script: str, **variables: str) -> str:
        environment = self.variables | variables
        return subprocess.check_output(["sh", "-ec", script], cwd=self.directory, env=environment, text=True)

    def install(self, source: str) -> None:
        """Runs the commands under a comment of the guide."""
        (script,) = re.findall(rf"```sh\n# From {source}\n(.*?)```", GUIDE, re.DOTALL)
        self.run(script.replace("HOST", "git.invalid").replace("VERSION", VERSION).replace("CLONE", "../clone"))

    def pack(self) -> Path:
        subprocess.run([sys.executable, TOP / "go/pack.py", VERSION, self.directory], check=True)
        return self.directory / f"scatter-go-{VERSION}.zip"


@pytest.fixture
def project(tmp_path: Path) -> Project:
    return Project(tmp_path)


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecureCluster]:
    with SecureCluster(tmp_path_factory.mktemp("cluster"), free_offset()) as cluster:
        cluster.launch()
        yield cluster


def test_the_guide_shows_the_examples() -> None:
    assert (TOP / "go/examples/elect/main.go").read_text() == ELECTION
    assert (TOP / "go/LICENSE").read_text() == (TOP / "LICENSE").read_text()
    examples = re.sub("^\t", "", (TOP / "go/example_test.go").read_text(), flags=re.MULTILINE)
    assert EXCERPTS and [code for code in EXCERPTS if code not in examples] == []


def test_the_election_has_at_most_40_lines() -> None:
    assert len(ELECTION.splitlines()) <= 40


def test_a_module_proxy_can_serve_the_archive(project: Project, tmp_path: Path) -> None:
    versions = tmp_path / "proxy" / MODULE / "@v"
    versions.mkdir(parents=True)
    shutil.move(project.pack(), versions / f"v{VERSION}.zip")
    shutil.copy(TOP / "go/go.mod", versions / f"v{VERSION}.mod")
    (versions / f"v{VERSION}.info").write_text(f'{{"Version": "v{VERSION}"}}')
    script = f"go mod edit -require {MODULE}@v{VERSION}; go mod tidy; go list -m all"
    modules = project.run(script, GOPROXY=(tmp_path / "proxy").as_uri())
    assert modules.splitlines() == ["application", f"{MODULE} v{VERSION}"]


def test_a_clone_can_be_installed(project: Project, tmp_path: Path) -> None:
    shutil.copytree(TOP / "go", tmp_path / "clone/go")
    project.install("a clone")
    assert MODULE in project.run("go list -deps").split()


@pytest.mark.parametrize("source", ["a release's archive", "a git URL"])
def test_the_examples_run(source: str, project: Project, cluster: SecureCluster, tmp_path: Path) -> None:
    def campaign(name: str) -> Process:
        return cluster.application(f"exec {project.directory}/elect", NAME=name)

    def configure(mode: str) -> None:
        assert cluster.application(f"scatterctl put config/mode {mode}", **programs).wait() == 0
        until(lambda: read("status/mode") == mode, "the leader's write")

    def read(key: str) -> str:
        process = cluster.application(f"scatterctl get {key}", **programs)
        process.wait()
        return process.output().strip()

    programs = {"PATH": f"{PROGRAMS}:{os.environ['PATH']}"}
    if source == "a git URL":
        repository = tmp_path / "git.invalid/scatter.git"
        shutil.copytree(TOP / "go", repository / "go")
        commit = "git -c user.name=Test -c user.email=test@example.com commit -qm Add"
        project.run(f"cd {repository}; git init -qb main; git add go; {commit}")
    else:
        project.pack()
    project.install(source)
    project.run("go build -o elect")
    first = campaign("first")
    first.expect("leading with token")
    second = campaign("second")
    configure(f"old{cluster.started}")
    assert read("leaders/app") == "first" and "leading" not in second.output()
    first.child.send_signal(signal.SIGINT)
    assert first.wait() == 0 and read("leaders/app") != "first"
    configure(f"new{cluster.started}")
    second.child.send_signal(signal.SIGINT)
    assert second.wait() == 0 and "leading with token" in second.output()

    (project.directory / "examples").mkdir()
    shutil.copy(TOP / "go/example_test.go", project.directory / "examples")
    output = project.run("go test -v ./examples", **cluster.client_variables())
    assert output.count("--- PASS") == (TOP / "go/example_test.go").read_text().count("func Example")
