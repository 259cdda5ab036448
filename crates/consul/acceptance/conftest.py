"""Fixtures: a new Scatter cluster, a real Consul and a shell for each test."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from dev_cluster import send
from guide import Shell
from harness import until
from servers import CONSUL, Cluster


def pytest_sessionstart() -> None:
    if Path("/proc/net/route").read_text().splitlines()[1:]:
        pytest.exit("these tests need a network namespace of their own; run `make consul-test`")


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    with Cluster(tmp_path / "cluster") as cluster:
        cluster.launch()
        yield cluster


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    with Shell(tmp_path) as shell:
        yield shell


@pytest.fixture
def real_consul(shell: Shell) -> None:
    ports = f"ports {{ http={CONSUL.port} serf_wan=-1 dns=-1 grpc=-1 }}"
    shell.spawn(f"exec consul agent -dev -bind=127.0.0.1 -node=test -hcl=disable_update_check=true -hcl='{ports}'")
    until(lambda: "passing" in send(CONSUL.port, "GET", "/v1/health/node/test")[1], "Consul")
