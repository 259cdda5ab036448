"""Fixtures: one secured cluster for all tests, and the ways to reach it."""

from collections.abc import Iterator

import pytest

from browser.conftest import Page, RealCluster, running
from servers import Gateway, Proxy, Team, open_gateway

pytest_plugins = ["browser.conftest"]


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealCluster]:
    yield from running(tmp_path_factory, "--nodes", "1", "--secure")


@pytest.fixture(scope="session")
def other(cluster: RealCluster) -> Iterator[Gateway]:
    """A gateway without authentication and quotas, which accepts the largest values."""
    with open_gateway(cluster, 8082, f"api.maximum_value_bytes={8 << 20}") as gateway:
        yield gateway


@pytest.fixture(scope="session")
def secured_gateway(cluster: RealCluster) -> Team:
    return Team(cluster)


@pytest.fixture
def team(secured_gateway: Team, page: Page) -> Iterator[Team]:
    """The team with a new token and its usual roles. The tab forgets the token afterwards."""
    secured_gateway.issue_token()
    yield secured_gateway
    page.run("sessionStorage.clear()")


@pytest.fixture
def proxy(other: Gateway) -> Iterator[Proxy]:
    with Proxy(other) as server:
        yield server
        server.go_down()
        server.shutdown()
