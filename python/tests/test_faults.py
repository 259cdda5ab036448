"""Lost replies, refusals, and dead servers."""

import socket
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle, islice

import httpx
import pytest

from dev_cluster import kill_node, restart_node
from harness import TIMEOUT, Terminal
from proxy import Action, Proxy, refusal
from scatter_client import (
    Client,
    If,
    RefusedError,
    SessionLostError,
    Transaction,
    UnavailableError,
    UnknownOutcomeError,
)

OUTAGE, EXPIRED = refusal(503, "unavailable", 3600), refusal(401, "unauthenticated")


def test_lost_replies_apply_nothing_twice(proxied: Client, proxy: Proxy) -> None:
    def increment(txn: Transaction) -> int:
        number = int(txn.get("count") or 0) + 1
        txn.put("count", str(number))
        return number

    proxy.plan = cycle(["lose", "pass", "pass"])
    with ThreadPoolExecutor(3) as pool:
        numbers = pool.map(lambda n: proxied.add("count") if n % 2 else proxied.transact(increment), range(200))
        assert sorted(numbers) == list(range(1, 201))
    assert len(proxy.writes) >= 300


def test_retries_return_the_first_outcome(proxied: Client, proxy: Proxy) -> None:
    proxy.plan = cycle(["lose", "pass"])
    proxied.put("once", "text", when=[If.absent("once")])
    with pytest.raises(RefusedError, match="add-failed"):
        proxied.add("once")
    assert proxied.delete("once")
    with proxied.session(TIMEOUT) as session:
        with session.lock("once", "me", timeout=1) as lock:
            assert proxied.get("once") == ("once", lock.token, b"me")
        assert proxied.get("once") is None


@pytest.mark.parametrize(
    ("plan", "error"),
    [
        (["lose", OUTAGE], UnknownOutcomeError),
        (["lose", EXPIRED], UnknownOutcomeError),
        (["lose", httpx.Response(200, text='{"succeeded":')], UnknownOutcomeError),
        ([httpx.Response(502), OUTAGE], UnknownOutcomeError),
        ([refusal(409, "conflict", 0), OUTAGE], UnavailableError),
        ([refusal(409, "conflict", 0), refusal(409, "conflict")], RefusedError),
    ],
)
def test_doubt_outlasts_not_applied(proxied: Client, proxy: Proxy, plan: list[Action], error: type[Exception]) -> None:
    proxy.plan = iter(plan)
    with pytest.raises(error):
        proxied.transact(lambda txn: txn.put("doubt", ""))
    assert len(proxy.writes) == 2


def test_no_retry_follows_a_long_pause(proxied: Client, proxy: Proxy, monkeypatch: pytest.MonkeyPatch) -> None:
    sleeps: list[float] = []
    monkeypatch.setattr("time.sleep", sleeps.append)
    monkeypatch.setattr("scatter_client._transport.now", lambda: 600 * len(sleeps))
    proxy.plan = iter(["lose"])
    with pytest.raises(UnknownOutcomeError):
        proxied.add("paused")
    assert len(proxy.writes) == 1


def test_retry_after_is_respected(proxied: Client, proxy: Proxy) -> None:
    proxy.plan = iter([refusal(429, "quota", 1)])
    assert proxied.add("patient") == 1
    assert proxy.writes[1] - proxy.writes[0] >= 1


def test_a_lock_in_doubt_is_not_kept_alive(proxied: Client, proxy: Proxy) -> None:
    proxy.plan = iter(["lose", OUTAGE])
    with (
        pytest.raises(SessionLostError),
        proxied.session(TIMEOUT) as session,
        pytest.raises(UnknownOutcomeError),
        session.lock("locks/doubt"),
    ):
        pass


def test_closed_and_silent_servers(cluster: Terminal) -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{server.getsockname()[1]}"
        with Client(address, timeout=0.2) as client, pytest.raises(UnavailableError):
            client.add("silent")
        server.listen()
        with Client(f"{address},127.0.0.1:{cluster.gateway_port}", timeout=TIMEOUT, attempt_timeout=2) as client:
            assert client.add("silent") == 1


def test_writes_watches_and_locks_survive_the_death_of_each_node(cluster: Terminal) -> None:
    with (
        Client([f"127.0.0.1:{7100 + node + cluster.offset}" for node in (1, 2, 3)], timeout=TIMEOUT) as client,
        client.session(TIMEOUT) as session,
        session.lock("locks/survivor"),
        ThreadPoolExecutor(4) as pool,
    ):
        states, numbers = client.mirror("survivor/"), []
        assert next(states) == {}
        for node in (1, 2, 3):
            adds = pool.map(client.add, ["survivor/n"] * 60)
            numbers += list(islice(adds, 10))
            kill_node(cluster, node)
            numbers += adds
            assert sorted(numbers) == list(range(1, 60 * node + 1))
            assert {"n": b"%d" % len(numbers)} in states
            restart_node(cluster, node)


def test_a_watch_resumes_at_another_server_with_every_missed_change(cluster: Terminal, client: Client) -> None:
    ports = [cluster.spare_ports[0], cluster.gateway_port]
    gateway = cluster.gateway(ports[0])
    with Client([f"127.0.0.1:{port}" for port in ports]) as watcher:
        events = watcher.watch("missed/")
        assert "live" in (event.kind for event in events)
        gateway.kill()
        versions = [client.put("missed/a", "") for _ in range(3)]
        changes = (change for event in events for change in event.changes)
        assert all(next(changes).version == version for version in versions)


def test_a_watch_leaves_a_server_that_makes_no_progress() -> None:
    def serve(request: httpx.Request) -> httpx.Response:
        event = f"event: progress\nid: {request.headers.get('Last-Event-ID', '')}{request.url.port}\ndata: {{}}\n\n"
        return httpx.Response(200, text="".join(":\n\n" * comments + event for comments in (9, 9, 10)))

    with Client("127.0.0.1:1,127.0.0.1:2") as client:
        client._transport._http = httpx.Client(transport=httpx.MockTransport(serve))
        assert [event.id for event in islice(client.watch("a/"), 3)] == ["1", "1", "12"]
