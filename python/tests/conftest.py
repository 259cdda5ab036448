"""Fixtures: one secured cluster with several groups, and both clients with and without a faulty proxy."""

from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any, cast

import pytest

from blocking import Blocking, Connect, background_loop
from dev_cluster import free_offset, split
from harness import TIMEOUT, Process
from proxy import Proxy
from scatter_client import AsyncClient, Client, Op
from secure_cluster import SecureCluster


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SecureCluster]:
    with (
        SecureCluster(tmp_path_factory.mktemp("cluster"), free_offset()) as cluster,
        pytest.MonkeyPatch.context() as environment,
    ):
        cluster.launch()
        for name, value in cluster.client_variables().items():
            environment.setenv(name, value)
        with Client(timeout=TIMEOUT) as client:
            client.snapshot("bank/")  # A new cluster enables its features after a delay.
        split(cluster, "bank/50")
        yield cluster


@pytest.fixture(autouse=True)
def empty_store(cluster: SecureCluster) -> None:
    with Client(timeout=TIMEOUT) as client:
        keys = [entry.key for entry in client.scan(keys_only=True)]
        for start in range(0, len(keys), 100):
            client.commit(map(Op.delete, keys[start : start + 100]))


@pytest.fixture(params=["sync", "async"])
def package(request: pytest.FixtureRequest) -> str:
    return f"scatter_client._{request.param}"


@pytest.fixture
def connect(package: str) -> Iterator[Connect]:
    """Creates clients of the kind under test, and closes them after the test."""
    with background_loop() as loop, ExitStack() as clients:

        def connect(*servers: Any, **options: Any) -> Client:
            options.setdefault("timeout", TIMEOUT)
            if package.endswith("._sync"):
                return clients.enter_context(Client(*servers, **options))
            return cast(Client, clients.enter_context(Blocking(AsyncClient(*servers, **options), loop)))

        yield connect


@pytest.fixture
def client(connect: Connect) -> Client:
    return connect()


@pytest.fixture
def proxy(cluster: SecureCluster) -> Iterator[Proxy]:
    with Proxy(cluster) as proxy, proxy.gateway:
        yield proxy
        proxy.resume.set()
        proxy.shutdown()


@pytest.fixture
def proxied(proxy: Proxy, connect: Connect) -> Client:
    return connect(proxy.url, attempt_timeout=30)


@pytest.fixture
def spare(cluster: SecureCluster) -> Iterator[Process]:
    """A gateway on the first spare port, which the test may pause or kill."""
    gateway = cluster.gateway(cluster.spare_ports[0])
    yield gateway
    gateway.kill()
