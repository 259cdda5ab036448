"""Lost replies, refusals, and dead servers."""

import pickle
import socket
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle, islice

import httpx
import pytest

from blocking import Connect
from dev_cluster import kill_node
from harness import TIMEOUT, Process
from proxy import Action, Proxy, over_quota, refusal
from scatter_client import (
    Client,
    If,
    RefusedError,
    SessionLostError,
    StorageQuotaError,
    Transaction,
    UnavailableError,
    UnknownOutcomeError,
)
from secure_cluster import SecureCluster, url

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


def test_a_quota_error_has_the_numbers(proxied: Client, proxy: Proxy) -> None:
    proxy.plan = iter([over_quota("full/"), "lose", over_quota("full/")])
    with pytest.raises(StorageQuotaError, match="507 storage-quota") as caught:
        proxied.add("full/a")
    error = pickle.loads(pickle.dumps(caught.value))
    assert (error.prefix, error.usage, error.limit) == ("full/", (3, 40), (2, None))
    with pytest.raises(UnknownOutcomeError):
        proxied.add("full/a")


def test_no_retry_follows_a_long_pause(
    proxied: Client, package: str, proxy: Proxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    def clock() -> float:
        # The first reading after the attempt schedules the retry, and the pause follows it.
        return next(readings, 600) if proxy.writes else 0

    readings = iter([0])
    monkeypatch.setattr(f"{package}.transport.now", clock)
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


def test_closed_and_silent_servers(cluster: SecureCluster, connect: Connect) -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        address = f"http://127.0.0.1:{server.getsockname()[1]}"
        with connect(address, timeout=0.2) as client, pytest.raises(UnavailableError):
            client.add("silent")
        server.listen()
        servers = f"{address},https://127.0.0.1:{cluster.gateway_port}"
        with connect(servers, timeout=TIMEOUT, attempt_timeout=2) as client:
            assert client.add("silent") == 1


def test_writes_watches_and_locks_survive_the_death_of_each_node(cluster: SecureCluster, connect: Connect) -> None:
    nodes = [f"https://127.0.0.1:{7100 + node + cluster.offset}" for node in (1, 2, 3)]
    with (
        connect(nodes, timeout=TIMEOUT) as client,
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
            assert {"n": b"%d" % len(numbers)} in (state.copy() for state in states)
            cluster.restart_node(node)


def test_a_watch_resumes_at_another_server_with_every_missed_change(
    cluster: SecureCluster, spare: Process, connect: Connect, client: Client
) -> None:
    ports = [cluster.spare_ports[0], cluster.gateway_port]
    with connect([f"https://127.0.0.1:{port}" for port in ports]) as watcher:
        events = watcher.watch("missed/")
        assert "live" in (event.kind for event in events)
        spare.kill()
        versions = [client.put("missed/a", "") for _ in range(3)]
        changes = (change for event in events for change in event.changes)
        assert all(next(changes).version == version for version in versions)


def test_a_watch_leaves_a_server_that_makes_no_progress(connect: Connect, caplog: pytest.LogCaptureFixture) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server, ThreadPoolExecutor() as pool:
        address = f"http://127.0.0.1:{server.getsockname()[1]}"
        with connect([f"{address}/first", f"{address}/second"]).watch("a/") as events:
            ids = pool.submit(lambda: [event.id for event in events])
            server.settimeout(TIMEOUT)
            with server.accept()[0] as first:
                comment, event = b":\n\n", b"event: progress\nid: 7\ndata: {}\n\n"
                first.sendall(b"HTTP/1.1 200 OK\r\n\r\n" + (comment * 9 + event) * 2 + comment * 10)
                with server.accept()[0] as second:
                    request = second.recv(65536)
        assert request.startswith(b"GET /second/v1/watch") and b"Last-Event-ID: 7" in request
        assert ids.result() == ["7", "7"] and "no progress" in caplog.text


def test_overload_moves_only_a_request_that_is_refused_twice(
    cluster: SecureCluster, connect: Connect, proxy: Proxy
) -> None:
    client, busy = connect([proxy.url, url(cluster.gateway_port)], attempt_timeout=30), refusal(503, "overloaded", 0)
    reply = httpx.Response(200, json={"succeeded": True, "results": [{"number": -1}]})
    proxy.plan = iter([busy, reply, busy, busy, reply])
    assert [client.add("busy") for _ in range(3)] == [-1, 1, -1]


def test_a_prefix_delete_continues_and_reports_a_partial_result(proxied: Client, proxy: Proxy) -> None:
    partial = refusal(504, "deadline-exceeded", 0, deleted=1000, cursor="next", outcome=None)
    proxy.plan = iter([partial, httpx.Response(200, json={"deleted": 5}), partial, EXPIRED, EXPIRED])
    assert proxied.delete_prefix("a/") == 1005
    assert proxy.paths[1] == proxy.paths[0] + "&cursor=next"
    with pytest.raises(UnknownOutcomeError, match="after 1000 keys"):
        proxied.delete_prefix("a/")
    with pytest.raises(RefusedError):
        proxied.delete_prefix("a/")
    proxy.plan = iter(["lose"])
    with pytest.raises(UnknownOutcomeError, match="may still delete"):
        proxied.delete_prefix("a/")


def test_a_connection_that_the_server_closed_causes_no_doubt(
    cluster: SecureCluster, spare: Process, connect: Connect
) -> None:
    client = connect(url(cluster.spare_ports[0]))
    client.get("a")
    spare.kill()
    client._transport.timeout = 0.2
    with pytest.raises(UnavailableError):
        client.add("a")
