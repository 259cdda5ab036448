"""The calls of the client on a healthy cluster."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

import pytest

from blocking import Connect
from harness import TIMEOUT, until
from proxy import Proxy
from scatter_client import (
    Client,
    ConditionFailedError,
    ConflictError,
    If,
    LockLostError,
    Op,
    RefusedError,
    SessionLostError,
    Transaction,
)
from scatter_client._clock import now
from secure_cluster import SecureCluster, sockets


@pytest.mark.parametrize("key", ["odd/../a b+c&d=%2F#?", "odd/Zürich\u2028\x85", b"odd/\xff\x00"])
def test_any_bytes_survive(client: Client, key: str | bytes) -> None:
    version = client.put(key, key)
    (entry,) = client.scan(key)
    assert entry[1:] == (version, key.encode() if isinstance(key, str) else key)
    assert client.get(entry.key) == entry
    assert next(event for event in client.watch(key=key) if event.changes).changes == [tuple(entry)]
    assert [client.delete(entry.key), client.delete(key), client.get(key)] == [True, False, None]


def test_conditions_counters_and_expiry(client: Client) -> None:
    version = client.put("n", "5", when=[If.absent("n")])
    for false in (If.absent("n"), If.version("n", 1), If.value("n", ""), If.at_least("n", 6), If.at_most("n", 0)):
        with pytest.raises(ConditionFailedError, match=r"when\[1\]"):
            client.delete("n", when=[If.exists("n"), false])
    assert client.add("n", -7, when=[If.version("n", version), If.value("n", "5"), If.at_most("n", 5)]) == -2
    client.put("n", "", ttl=0.01)
    until(lambda: client.get("n") is None, "the expiry")


def test_scans_follow_cursors(client: Client) -> None:
    entries = [(f"page/{n}", client.put(f"page/{n}", "x"), b"x") for n in range(5)]
    assert list(client.scan("page/", page_size=2)) == client.snapshot("page/") == entries
    found = client.scan(start="page/1", end="page/4", reverse=True, keys_only=True, page_size=2)
    assert list(found) == [(key, version, b"") for key, version, _ in entries[3:0:-1]]


@pytest.mark.parametrize("bad", [{"timeout": 301}, {"servers": []}, {"servers": "ftp://"}, {"authority": __file__}])
def test_bad_settings_are_rejected(connect: Connect, bad: dict[str, Any]) -> None:
    with pytest.raises(ValueError):
        connect(**bad)


def test_only_an_exception_from_current_reads_escapes(client: Client) -> None:
    def fail(txn: Transaction) -> None:
        seen = txn.get("stale")
        if seen is None:
            client.put("stale", "new")
        txn.put("discarded", "own")
        raise LookupError(seen, txn.get("discarded"))

    with pytest.raises(LookupError, match="new.*own"):
        client.transact(fail)
    assert client.get("discarded") is None


def test_endless_conflicts_time_out(client: Client, package: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def conflict(txn: Transaction) -> None:
        txn.get("busy")
        clock[0] = client.add("busy") * TIMEOUT / 2

    clock = [0.0]
    monkeypatch.setattr(f"{package}.transaction.now", lambda: clock[0])
    with pytest.raises(ConflictError, match="2 runs"):
        client.transact(conflict)


def test_locks_exclude_and_fence(client: Client) -> None:
    def increment(_: int) -> None:
        with client.session(TIMEOUT) as session, session.lock("locks/a"):
            entry = client.get("locked")
            client.put("locked", (entry.value if entry else b"") + b"x")

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(increment, range(8)))
    assert client.commit([], when=[If.value("locked", "x" * 8)])
    with client.session(TIMEOUT) as session, pytest.raises(LockLostError), session.lock("locks/a") as lock:
        for timeout in (0, 0.05):
            with pytest.raises(TimeoutError), session.lock("locks/a", timeout=timeout):
                pass
        client.put("locks/a", "another holder")
        with pytest.raises(ConditionFailedError):
            client.transact(lambda txn: txn.delete("locked"), when=[lock.held])
    assert client.get("locks/a") and client.get("locked")


def test_an_ended_session_is_reported(client: Client, cluster: SecureCluster) -> None:
    with pytest.raises(SessionLostError), client.session(10) as session, cluster.http() as http:
        http.headers.update(client._transport.credentials())
        until(lambda: http.delete(f"/v1/sessions/{session.id}").status_code == 404, "the end")
        until(session.lost.is_set, "the loss")
        with pytest.raises(RefusedError, match="session-not-found"):
            client.put("bound", "", session=session.id)


def test_a_paused_process_distrusts_its_session(client: Client, package: str, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(SessionLostError), client.session(1000):
        monkeypatch.setattr(f"{package}.session.now", lambda: now() + 900)


def test_a_password_in_a_url_is_rejected_but_not_shown() -> None:
    with pytest.raises(ValueError, match="credentials") as caught:
        Client("http://ada:secret@127.0.0.1")
    assert "secret" not in str(caught.value)


def test_a_transaction_cannot_outlive_its_function(client: Client) -> None:
    txn = client.transact(lambda txn: txn)
    for late in (txn.get, txn.delete):
        with pytest.raises(RuntimeError, match="ended"):
            late("late")


def test_a_child_process_uses_its_own_connections(
    client: Client, package: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.get("a")
    inherited, child = sockets(), os.getpid() + 1
    monkeypatch.setattr(f"{package}.connection.os", SimpleNamespace(getpid=lambda: child))
    client.get("a")
    assert sockets() - inherited


def test_a_closed_client_refuses_calls(client: Client) -> None:
    client.close()
    for call in (client.get, client.add, client.watch):
        with pytest.raises(RuntimeError, match="closed"):
            call("a")


def test_large_values_arrive_or_are_refused(client: Client) -> None:
    value = os.urandom(1_000_000)
    version = client.put("large", value)
    assert client.get("large") == ("large", version, value)
    with pytest.raises(RefusedError, match="too-large"):
        client.put("large", value * 8)


def test_servers_may_come_from_a_generator(cluster: SecureCluster, connect: Connect) -> None:
    assert connect(f"https://{host}:{cluster.gateway_port}" for host in ("127.0.0.1", "localhost")).add("a") == 1
    with pytest.raises(ValueError, match="empty"):
        connect(iter(()))


def test_get_many_keeps_the_order(client: Client) -> None:
    version = client.commit([Op.put("bank/99", b"\xff"), Op.put("bank/00", "")]).version
    high, low = ("bank/99", version, b"\xff"), ("bank/00", version, b"")
    assert client.get_many(["bank/99", "absent", b"bank/00", "bank/99"]) == [high, None, low, high]
    assert client.get_many([]) == []
    with pytest.raises(TypeError, match="list of keys"):
        client.get_many("bank/00")
    with pytest.raises(RefusedError, match="1,?000"):
        client.get_many(map(str, range(1001)))


def test_get_many_in_a_transaction_sees_its_writes_and_checks_its_reads(client: Client) -> None:
    def read(txn: Transaction) -> list[bytes | None]:
        txn.put("own", "1")
        values = txn.get_many(["own", "late", "absent"])
        client.commit([Op.put("late", "2")], when=[If.absent("late")])
        return values

    assert client.transact(read) == [b"1", b"2", None]


@pytest.mark.parametrize("swallowed", [(), (Exception,)])
def test_a_transaction_sees_one_moment(client: Client, swallowed: tuple[type[Exception], ...]) -> None:
    def read(txn: Transaction) -> None:
        first = txn.get("bank/00")
        client.commit([Op.put("bank/00", "new"), Op.put("bank/99", "new")], when=[If.absent("bank/00")])
        with suppress(*swallowed):
            seen.append((first, txn.get("bank/99")))

    seen: list[object] = []
    client.transact(read)
    assert seen == [(b"new", b"new")]


def test_a_long_transaction_leaves_a_false_cycle_at_a_linear_cost(proxied: Client, proxy: Proxy) -> None:
    def walk(txn: Transaction) -> int:
        key, steps = b"list/0", 0
        while successor := txn.get(key):
            key, steps = successor, steps + 1
            if steps > 100:
                pytest.fail("the walk is endless")
            if steps == 40:
                proxied.commit([Op.delete("list/0"), Op.put("list/40", "list/0")])
        return steps

    proxied.commit(Op.put(f"list/{n}", f"list/{n + 1}") for n in range(40))
    assert proxied.transact(walk) == 0
    assert sum(body.count(b'"version"') for body in proxy.bodies) < 4 * 40


def test_a_transaction_keeps_a_ttl(client: Client, package: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def append(txn: Transaction, duration: float = 0) -> float | None:
        for key, value in zip(keys, txn.get_many(keys), strict=True):
            txn.put(key, (value or b"") + b"x", ttl=5000, keep_ttl=True)
        monkeypatch.setattr(f"{package}.transaction.now", lambda: now() + duration)
        return txn.ttl("brief")

    keys = ["brief", "lasting", "new"]
    client.commit([Op.put("brief", "", ttl=1000), Op.put("lasting", "")])
    assert client.transact(append) == pytest.approx(1000, abs=TIMEOUT)
    assert [client.ttl(key) for key in [*keys, "absent"]] == pytest.approx([1000, None, 5000, None], abs=TIMEOUT)
    assert client.transact(lambda txn: append(txn, 2000)) == 0
    assert [entry and entry.value for entry in client.get_many(keys)] == [None, b"xx", b"xx"]
    with pytest.raises(ValueError, match="earlier read"):
        client.transact(lambda txn: txn.put("new", "", keep_ttl=True))


def test_a_prefix_delete_spares_other_keys(client: Client) -> None:
    client.commit(Op.put(key, "") for key in ("bank/00", "bank/99", "bank/+", "bank/ ", "banker"))
    for prefix in ("", "bank"):
        with pytest.raises(RefusedError, match="malformed"):
            client.delete_prefix(prefix)
    assert [client.delete_prefix(prefix) for prefix in ("bank/+", "bank/", "bank/")] == [1, 3, 0]
    assert client.get("banker")


def test_a_put_takes_a_session_or_its_id(client: Client) -> None:
    with client.session(TIMEOUT) as session:
        client.put("bound/a", "", session=session)
        client.put("bound/b", "", session=session.id)
        client.transact(lambda txn: txn.put("bound/c", "", session=session))
        assert len(client.snapshot("bound/")) == 3
    until(lambda: not client.snapshot("bound/"), "the deletes")
