"""Fixtures: a cluster and a Chirp that scripts/chirp.sh starts, and a terminal for each test."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from chirp import Chirp
from dev_cluster import free_offset, run_script
from harness import Terminal

pytest_plugins = ["browser.conftest"]


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Terminal]:
    with Terminal(tmp_path_factory.mktemp("cluster"), free_offset()) as terminal:
        run_script(terminal, "chirp.sh").expect("Chirp is ready")
        yield terminal


@pytest.fixture
def chirp(cluster: Terminal) -> Chirp:
    return Chirp(8082 + cluster.offset)


@pytest.fixture
def terminal(cluster: Terminal, tmp_path: Path) -> Iterator[Terminal]:
    with Terminal(tmp_path, cluster.offset) as terminal:
        yield terminal
