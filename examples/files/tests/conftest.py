"""Fixtures: the example's program, the cluster that its page starts, and an empty tree for each test."""

import os
import subprocess
import warnings
from collections.abc import Iterator
from pathlib import Path

import pytest

from dev_cluster import free_offset
from files import SOURCE, Files, blocks
from harness import TOP, Terminal, until
from network import PrivateNetwork


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--seconds", type=float, default=20, help="the minimum length of the run with faults")


@pytest.fixture(scope="session")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    go = Path(subprocess.check_output([TOP / "scripts/tools.sh", "go"], text=True).strip())
    program = tmp_path_factory.mktemp("program") / "files"
    # With the flags of scripts/go.sh, the build finds the standard library and the client in the cache.
    settings = {"PATH": f"{go.parent}:{os.environ['PATH']}", "GOFLAGS": "-race -buildvcs=false", "GOPROXY": "off"}
    subprocess.run([go, "build", "-o", program], cwd=SOURCE, env=os.environ | settings, check=True)
    return program


@pytest.fixture(scope="session")
def network(program: Path) -> PrivateNetwork | None:
    """Depends on `program`, because the namespace has no route for downloading Go."""
    if obstacle := PrivateNetwork.obstacle():
        assert not os.environ.get("SCATTER_RUN_ALL"), obstacle
        warnings.warn(f"skipped the partitions; {obstacle}", stacklevel=1)
        return None
    return PrivateNetwork()


@pytest.fixture(scope="session")
def cluster(
    program: Path, network: PrivateNetwork | None, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Terminal]:
    (command,) = blocks("sh")
    with Terminal(tmp_path_factory.mktemp("cluster"), free_offset()) as terminal:
        process = terminal.start(*command.split(), "--ports", str(terminal.offset), SCATTER_POLICY__SPLIT="false")
        terminal.callback(process.wait)
        terminal.callback(process.child.terminate)
        process.expect("Scatter is ready")
        # A new cluster enables its features after a delay.
        until(lambda: Files(program, terminal.gateway_port).attempt("check").returncode == 0, "a snapshot")
        yield terminal


@pytest.fixture
def terminal(cluster: Terminal, tmp_path: Path) -> Iterator[Terminal]:
    with Terminal(tmp_path, cluster.offset) as terminal:
        yield terminal


@pytest.fixture
def files(program: Path, terminal: Terminal) -> Files:
    terminal.run("delete", "--prefix", "files/", "--yes")
    return Files(program, terminal.gateway_port)
