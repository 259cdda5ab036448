"""How watches stop, time out and become stale."""

import gc
import signal
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from threading import Event
from typing import Any, TypeVar

import pytest

from blocking import Connect
from harness import TIMEOUT, Process, until
from scatter_client import Client, Watch
from scatter_client._clock import now
from scatter_client._watch import EventParser
from secure_cluster import SecureCluster, sockets, url

T = TypeVar("T")


def poll(watch: Watch[T]) -> T | None:
    with suppress(TimeoutError):
        return watch.next(timeout=0)
    return None


@pytest.mark.parametrize("closed", ["watch", "client"])
@pytest.mark.parametrize("server", ["healthy", "silent", "down"])
def test_another_thread_stops_a_watch(
    connect: Connect, closed: str, server: str, caplog: pytest.LogCaptureFixture
) -> None:
    with socket.socket() as listener, ThreadPoolExecutor() as pool:
        listener.bind(("127.0.0.1", 0))
        if server == "silent":
            listener.listen()
        before = sockets()
        client = connect(None if server == "healthy" else url(listener.getsockname()[1]), attempt_timeout=2 * TIMEOUT)
        states = client.mirror("quiet/")
        if server == "healthy":
            assert next(states) == {}
            caplog.clear()
        rest = pool.submit(lambda: list(states))
        until(states._reading.locked, "the reader")
        with pytest.raises(ValueError, match="already has a reader"):
            next(states)
        (states if closed == "watch" else client).close()
        assert rest.result(TIMEOUT) == [] and states.stale and states.next() is None
        assert sockets() <= before
        assert server == "down" or not caplog.text


def test_the_collector_may_free_a_watch_during_any_call(client: Client) -> None:
    client.get("config/a")
    before, thresholds = sockets(), gc.get_threshold()
    try:
        for allocations in range(1, 120, 3):
            gc.disable()
            states = client.mirror("config/")
            next(states)
            cycle: list[object] = [states]
            cycle.append(cycle)
            del states, cycle
            gc.set_threshold(gc.get_count()[0] + allocations)
            gc.enable()
            assert client.get("config/a") is None
    finally:
        gc.set_threshold(*thresholds)
        gc.enable()
    gc.collect()
    assert len(sockets()) <= len(before)


def test_requests_reuse_a_connection_beside_many_watches(
    connect: Connect, package: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(f"{package}.pool.MAX_IDLE_TIME", TIMEOUT)
    client = connect(attempt_timeout=30)
    watches = [client.mirror("many/") for _ in range(70)]
    assert [next(watch) for watch in watches] == [{}] * 70
    before, used = sockets(), list[str]()
    for _ in range(5):
        client.get("many/a")
        used += sockets() - before
    assert len(used) == 5 and len(set(used)) == 1


def test_timeouts_lose_no_progress(client: Client) -> None:
    with client.mirror("polled/") as states:
        until(lambda: poll(states) == {}, "the first state")
        with pytest.raises(TimeoutError):
            states.next(timeout=0.01)
        client.put("polled/a", "x" * 300_000)
        until(lambda: poll(states) == {"a": b"x" * 300_000}, "the change")
    assert list(states) == []


def test_a_watch_is_stale_while_it_is_disconnected(cluster: SecureCluster, spare: Process, connect: Connect) -> None:
    states = connect(url(cluster.spare_ports[0])).mirror("quiet/")
    assert [states.stale, next(states), states.stale] == [True, {}, False]
    spare.kill()
    with pytest.raises(TimeoutError, match="stale"):
        states.next(timeout=0.1)
    replacement = cluster.gateway(cluster.spare_ports[0])
    try:
        until(lambda: not poll(states) and not states.stale, "the new connection")
    finally:
        replacement.kill()


def test_a_watch_is_stale_without_confirmations(
    cluster: SecureCluster, spare: Process, connect: Connect, package: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    states = connect(url(cluster.spare_ports[0])).mirror("quiet/")
    assert [next(states), states.stale] == [{}, False]
    spare.child.send_signal(signal.SIGSTOP)
    monkeypatch.setattr(f"{package}.watch.now", lambda: now() + 16)
    assert states.stale


def test_events_may_be_cut_anywhere() -> None:
    stream = ":\n\nevent: a\r\ndata: ü\u2028x\r\n\r\n:\n\nevent: incomplete\ndata: {}\n".encode()
    for cut in range(len(stream)):
        parser = EventParser()
        parser.feed(stream[:cut])
        parser.feed(stream[cut:])
        assert (list(parser.messages), parser.comments) == ([{"event": "a", "data": "ü\u2028x"}], 1)


def test_a_confirmation_from_a_backlog_does_not_count(
    client: Client, package: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    events = client.watch("quiet/")
    assert "live" in (event.kind for event in events)
    events._parser.messages.append({"event": "progress", "id": "old", "data": "{}"})
    monkeypatch.setattr(f"{package}.watch.now", lambda: now() + 16)
    assert next(events).kind == "progress" and events.stale
    until(lambda: not poll(events) and not events.stale, "the end of the backlog")


def test_a_slow_lookup_is_shared_and_delays_no_timeout(
    cluster: SecureCluster, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    def slow(*address: Any, **options: Any) -> object:
        if not options["flags"]:
            lookups.append(answer.wait(TIMEOUT))
        return look_up(*address, **options)

    look_up, answer, lookups = socket.getaddrinfo, Event(), list[bool]()
    monkeypatch.setattr(socket, "getaddrinfo", slow)
    client = connect(f"https://localhost:{cluster.gateway_port}", attempt_timeout=30)
    watches = [client.mirror("quiet/") for _ in range(3)]
    assert [poll(watch) for watch in watches] == [None] * 3
    answer.set()
    assert [next(watch) for watch in watches] == [{}] * 3 and lookups == [True]


def test_a_watch_selects_a_range(client: Client) -> None:
    for name in "abc":
        client.put(f"range/{name}", "")
    keys: list[str] = []
    with client.watch(start="range/b", end="range/c") as watch:
        while (event := watch.next(timeout=TIMEOUT)) and event.kind != "live":
            keys += [change.key for change in event.changes]
    assert keys == ["range/b"]
