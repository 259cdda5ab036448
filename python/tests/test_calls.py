"""The calls of the client on a healthy cluster."""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from dev_cluster import send
from harness import TIMEOUT, Terminal, until
from scatter_client import (
    Client,
    ConditionFailedError,
    ConflictError,
    If,
    LockLostError,
    RefusedError,
    SessionLostError,
    Transaction,
)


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
def test_bad_settings_are_rejected(bad: dict[str, Any]) -> None:
    with pytest.raises(ValueError):
        Client(**bad)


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


def test_endless_conflicts_time_out(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    def conflict(txn: Transaction) -> None:
        txn.get("busy")
        client.add("busy")

    monkeypatch.setattr("scatter_client._transaction.now", iter([0, 1, 2, TIMEOUT]).__next__)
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


def test_an_ended_session_is_reported(client: Client, cluster: Terminal) -> None:
    with pytest.raises(SessionLostError), client.session(10) as session:
        until(lambda: send(cluster.gateway_port, "DELETE", f"/v1/sessions/{session.id}")[0] == 404, "the end")
        assert session.lost.wait(TIMEOUT)
        with pytest.raises(RefusedError, match="session-not-found"):
            client.put("bound", "", session=session.id)


def test_a_paused_process_distrusts_its_session(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(SessionLostError), client.session(1000):
        monkeypatch.setattr("scatter_client._session.now", lambda: time.clock_gettime(time.CLOCK_BOOTTIME) + 900)


def test_a_password_in_a_url_is_rejected_but_not_shown() -> None:
    with pytest.raises(ValueError, match="credentials") as caught:
        Client("http://ada:secret@127.0.0.1")
    assert "secret" not in str(caught.value)


def test_a_transaction_cannot_outlive_its_function(client: Client) -> None:
    txn = client.transact(lambda txn: txn)
    for late in (txn.get, txn.delete):
        with pytest.raises(RuntimeError, match="ended"):
            late("late")


def test_a_child_process_uses_its_own_connections(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    def connection() -> object:
        return client._transport.call("GET", "/version").extensions["network_stream"]

    inherited, child = connection(), os.getpid() + 1
    monkeypatch.setattr("os.getpid", lambda: child)
    assert connection() is not inherited
