"""Fixtures: one cluster with several groups, and a terminal for each test."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from dev_cluster import free_offset, split
from harness import Terminal, until


@pytest.fixture(scope="session")
def offset(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    offset = free_offset()
    with Terminal(tmp_path_factory.mktemp("cluster"), offset) as terminal:
        cluster = terminal.start("scatterctl", "dev", "--ports", str(offset), SCATTER_POLICY__MERGE="false")
        terminal.callback(cluster.wait)
        terminal.callback(cluster.child.terminate)
        cluster.expect("Scatter is ready")
        # A new cluster enables sessions after a delay.
        create = ["curl", "-sf", "-X", "POST", f"http://127.0.0.1:{terminal.gateway_port}/v1/sessions?ttl=2s"]
        until(lambda: terminal.start(*create).wait() == 0, "sessions")
        # The watched prefixes span two groups each.
        for key in ("config/m", "queue/jobs/"):
            split(terminal, key)
        yield offset


@pytest.fixture
def terminal(offset: int, tmp_path: Path) -> Iterator[Terminal]:
    with Terminal(tmp_path, offset) as terminal:
        terminal.run("delete", "--prefix", "config/", "--yes")
        yield terminal
