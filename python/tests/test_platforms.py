"""Green threads, forking servers, names with several addresses, and an imitation of Windows."""

import asyncio
import select
import socket
from contextlib import suppress
from itertools import repeat
from typing import Any
from unittest.mock import Mock

import pytest

from blocking import Connect
from harness import TIMEOUT, Process
from proxy import Proxy, refusal
from scatter_client import AsyncClient, UnavailableError
from secure_cluster import SecureCluster, sockets, url


def resolve_to(monkeypatch: pytest.MonkeyPatch, *ports: int) -> str:
    """Returns a URL whose addresses differ in their ports, which spares the test further IP addresses."""

    def look_up(host: str, port: int, *rest: Any, **options: Any) -> list[Any]:
        return [found for it in (ports if port == 1 else [port]) for found in real(host, it, *rest, **options)]

    real = socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    return url(1)


@pytest.mark.parametrize("order", ["patch first", "import first"])
@pytest.mark.parametrize("library", ["gevent", "eventlet"])
def test_green_threads(cluster: SecureCluster, spare: Process, library: str, order: str) -> None:
    program = cluster.application(
        f"exec python3 python/tests/green_program.py {library} '{order}' {spare.child.pid}",
        SCATTER_GATEWAY=f"{url(cluster.spare_ports[0])},https://localhost:{cluster.gateway_port}",
    )
    assert program.wait() == 0, program.output()


def test_a_green_child_does_not_keep_its_parents_session_alive(cluster: SecureCluster) -> None:
    code = """
from gevent import monkey; monkey.patch_all()
import os
from scatter_client import Client, Session

Session._time_to_renewal = lambda _: 0.1
with Client(timeout=90) as client, client.session(1000) as session:
    if os.fork() == 0:
        print("stopped:", session.lost.wait(60), flush=True)
    else:
        os.wait()
        session.check()
"""
    program = cluster.application('exec python3 -c "$CODE"', CODE=code)
    assert program.wait() == 0 and "stopped: True" in program.output(), program.output()


def test_a_worker_uses_the_client_that_its_parent_closed(
    connect: Connect, package: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(f"{package}.pool.MAX_IDLE_TIME", TIMEOUT)
    client = connect()
    client.close()
    before = sockets()
    monkeypatch.setattr("os.getpid", lambda: -1)
    assert client.add("n") == 1
    assert len(sockets() - before) == 1, "the worker keeps no idle connection"
    client.close()
    with pytest.raises(RuntimeError, match="closed"):
        client.add("n")


def test_a_hung_address_is_tried_last(
    cluster: SecureCluster, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as hung:
        name = resolve_to(monkeypatch, hung.getsockname()[1], cluster.gateway_port)
        assert connect(name, attempt_timeout=2).add("n") == 1
        assert connect(name, attempt_timeout=2).mirror("quiet/").next(TIMEOUT) == {}


def test_the_idle_connection_to_a_failing_address_is_left(
    cluster: SecureCluster, proxy: Proxy, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    proxy.plan = repeat(refusal(503, "unavailable", 0))
    client = connect(resolve_to(monkeypatch, proxy.server_port, cluster.gateway_port), attempt_timeout=29)
    assert [client.add("n"), client.add("n"), len(proxy.writes)] == [1, 2, 1]


def test_a_pending_connection_is_not_established_on_windows(connect: Connect, monkeypatch: pytest.MonkeyPatch) -> None:
    # Windows has no `poll`, and names the peer of a connection that is still pending.
    with socket.create_server(("127.0.0.1", 0), backlog=0) as server, socket.create_connection(server.getsockname()):
        # The server's queue is full, so further connections stay pending.
        address = server.getsockname()
        monkeypatch.delattr(select, "poll")
        monkeypatch.setattr(socket.socket, "getpeername", lambda _: address)
        with pytest.raises(UnavailableError):
            connect(f"http://127.0.0.1:{address[1]}", timeout=1).add("n")


def test_a_refused_address_is_skipped_without_poll(
    cluster: SecureCluster, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        monkeypatch.delattr(select, "poll")
        assert connect(resolve_to(monkeypatch, closed.getsockname()[1], cluster.gateway_port)).add("n") == 1


def test_the_default_event_loop_of_windows(monkeypatch: pytest.MonkeyPatch) -> None:
    async def work() -> None:
        async with AsyncClient(timeout=TIMEOUT) as client, client.mirror("windows/") as states:
            assert await states.next() == {}
            with suppress(TimeoutError):
                await states.next(timeout=0.05)
            await client.put("windows/a", "x" * 500_000)
            assert await states.next() == {"a": b"x" * 500_000}

    with asyncio.Runner() as runner:
        for name in ("add_reader", "add_writer"):
            monkeypatch.setattr(runner.get_loop(), name, Mock(side_effect=NotImplementedError))
        runner.run(work())
