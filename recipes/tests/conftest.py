"""Fixtures: one cluster with several groups, and a terminal for each test."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness import TOP, Terminal, until


def split(terminal: Terminal, key: str) -> None:
    group = json.loads(terminal.run("lookup", key, "-o", "json"))["group"]
    until(lambda: terminal.scatterctl("split", group, "--key", key).wait() == 0, f"a split at {key}")


@pytest.fixture(scope="session")
def offset(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    offset = int(subprocess.check_output([TOP / "scripts/free-offset.py"]))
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
