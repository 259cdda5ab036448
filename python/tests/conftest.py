"""Fixtures: one cluster with several groups, and clients with and without a faulty proxy."""

import os
from collections.abc import Iterator

import pytest

from dev_cluster import free_offset, run_script, split
from harness import TIMEOUT, Terminal
from proxy import Proxy
from scatter_client import Client


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Terminal]:
    with Terminal(tmp_path_factory.mktemp("cluster"), free_offset()) as terminal:
        # Locks must work although their wait exceeds this maximum.
        run_script(terminal, "run.sh", SCATTER_API__MAXIMUM_TIMEOUT_MS="29000").expect("Scatter is ready")
        with Client(f"127.0.0.1:{terminal.gateway_port}", timeout=TIMEOUT) as client:
            client.snapshot("bank/")  # A new cluster enables its features after a delay.
        split(terminal, "bank/50")
        yield terminal


@pytest.fixture(autouse=True)
def environment(cluster: Terminal, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SCATTER_GATEWAY", f"http://127.0.0.1:{cluster.gateway_port}")
    for name in ("SCATTER_TOKEN", "SCATTER_TOKEN_FILE", "SCATTER_AUTHORITY"):
        monkeypatch.delenv(name, raising=False)


@pytest.fixture
def client() -> Iterator[Client]:
    with Client(timeout=TIMEOUT) as client:
        yield client


@pytest.fixture
def proxy() -> Iterator[Proxy]:
    with Proxy(os.environ["SCATTER_GATEWAY"]) as proxy:
        yield proxy
        proxy.shutdown()


@pytest.fixture
def proxied(proxy: Proxy) -> Iterator[Client]:
    with Client(proxy.url, timeout=TIMEOUT, attempt_timeout=30) as client:
        yield client
