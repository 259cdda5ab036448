"""No idiom drops a fence silently, and a fenced request ends with its session."""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import repeat
from types import SimpleNamespace
from typing import Any

import pytest

from harness import TIMEOUT, until
from proxy import Proxy, refusal
from scatter_client import (
    AsyncClient,
    Client,
    ConditionFailedError,
    If,
    Lock,
    LockLostError,
    Op,
    SessionLostError,
    UnknownOutcomeError,
)
from scatter_client._async import runtime
from secure_cluster import SecureCluster

pytestmark = pytest.mark.filterwarnings("ignore:`and` and `or`:RuntimeWarning")


def appended(lock: Lock, fence: If) -> list[If]:
    when = []
    if lock.held:
        when.append(fence)
    return when


def branched(lock: Lock, _: If) -> list[If]:
    if not lock.held:  # noqa: SIM108
        when = []
    else:
        when = [lock.held]
    return when


def returned_early(lock: Lock, _: If) -> list[If]:
    if not lock.held:
        return []
    return [lock.held]


def from_an_attribute(_: Lock, fence: If) -> list[If]:
    job = SimpleNamespace(held=fence)
    if not job.held:
        return list[If]()
    return [fence]


def in_a_loop_header(lock: Lock, _: If) -> list[If]:
    while (when := [lock.held] if lock.held else []) is None:
        pass
    return when


def skipped(lock: Lock, _: If) -> list[If]:
    when = []
    for it in [lock]:
        if not it.held:
            continue
        when.append(it.held)
    return when


def yielded(lock: Lock, _: If) -> Iterator[If]:
    if not lock.held:
        return
    yield lock.held


# Each idiom gets the lock, and a condition that was stored while the lock was held.
IDIOMS: dict[str, Callable[[Lock, If], Any]] = {
    "if": lambda _, fence: [fence] if fence else [],
    "if not": lambda _, fence: [] if not fence else [fence],  # noqa: SIM212
    "if held": lambda lock, _: [lock.held] if lock.held else [],
    "if not held": lambda lock, _: [] if not lock.held else [lock.held],  # noqa: SIM212
    "if bool": lambda lock, _: [lock.held] if bool(lock.held) else [],
    "or": lambda lock, _: [lock.held or If.absent("other")],
    "and or": lambda _, fence: fence and [fence] or [],
    "and": lambda _, fence: fence and [fence],
    "filter": lambda lock, _: filter(None, [lock.held, None]),
    "filter bool": lambda _, fence: filter(bool, [fence]),
    "comprehension": lambda _, fence: [it for it in (fence, None) if it],
    "comprehension of locks": lambda lock, _: [it.held for it in [lock] if bool(it.held)],
    "any": lambda _, fence: [fence] if any([fence]) else [],
    "product": lambda _, fence: [fence] * bool(fence),
    "product of held": lambda lock, _: [lock.held] * bool(lock.held),
    "bool and or": lambda lock, _: bool(lock.held) and [lock.held] or [],
    "index": lambda lock, _: ([], [lock.held])[bool(lock.held)],
    "skipped": skipped,
    "yielded": yielded,
    "no source": eval("lambda lock, _: [lock.held] * bool(lock.held)"),
} | {idiom.__name__: idiom for idiom in (appended, branched, returned_early, from_an_attribute, in_a_loop_header)}


@contextmanager
def losable_lock(client: Client) -> Iterator[tuple[Lock, Callable[[], None]]]:
    """Yields a lock, and a function that ends the trust in its session. The cluster still has the lock then."""

    def lose() -> None:
        session.lost.set()
        until(session.lost.is_set, "the loss")

    with pytest.raises(SessionLostError) as raised, client.session(1000) as session, session.lock("locks/a") as lock:
        yield lock, lose
    assert raised.type is SessionLostError, "the error came from the block, not from its end"


@pytest.mark.parametrize("idiom", IDIOMS)
def test_an_idiom_keeps_the_fence_or_raises(client: Client, idiom: str) -> None:
    with losable_lock(client) as (lock, lose):
        fence = lock.held
        assert list(IDIOMS[idiom](lock, fence)) == [fence]
        client.put("report", "in time", when=IDIOMS[idiom](lock, fence))
        lose()
        with pytest.raises(ConditionFailedError) as raised:
            client.put("report", "too late", when=IDIOMS[idiom](lock, fence))
        assert isinstance(raised.value, SessionLostError)
    assert client.commit([], when=[If.value("report", "in time")])


def test_a_stored_fence_raises_after_its_block(client: Client) -> None:
    with client.session(1000) as session:
        with session.lock("locks/a") as lock:
            fence = lock.held
        with pytest.raises(LockLostError, match="released"):
            client.put("report", "", when=[fence] if fence else [])
        assert not client.commit([Op.put("report", "")], when=[fence])


def test_questions_about_a_lost_lock_get_an_answer(client: Client) -> None:
    seen: list[object] = []
    with losable_lock(client) as (lock, lose):
        while lock.held and len(seen) < 2:
            seen.append(client.add("rounds", when=[lock.held]))
            lose()
        if not lock.held:
            seen.append("stepping down")
        seen += [bool(lock.held) and True, not lock.held]
        assert not lock.held, "the test works in a rewritten assertion"
    assert seen == [1, "stepping down", False, True]


def test_a_guard_before_a_fenced_write_gets_an_answer(client: Client) -> None:
    with losable_lock(client) as (lock, lose):
        for _ in range(2):
            if not lock.held:
                continue
            assert client.add("rounds", when=[lock.held]) == 1
            lose()


def test_a_flag_does_not_affect_the_next_write(client: Client) -> None:
    with client.session(1000) as session, session.lock("locks/a") as lock:
        is_ready = bool(lock.held and session.id)
        client.put("ready", str(is_ready), when=[If.absent("ready")])


def test_a_write_is_refused_after_and_has_dropped_its_fence(client: Client) -> None:
    with client.session(1000) as session:
        with session.lock("locks/a") as lock:
            with pytest.raises(ValueError, match="dropped the fence"):
                client.put("report", "", when=[lock.held and If.absent("report")])
            client.put("report", "", when=[If.absent("report")])
            client.put("report", str(lock.held and True))
            _ = lock.held or None
            client.put("report", "", when=[If.exists("report")])
            _ = lock.held and True
        client.put("report", "", when=[If.exists("report")])


def test_a_spent_iterator_is_refused(client: Client) -> None:
    with client.session(1000) as session, session.lock("locks/a") as lock:
        when = filter(None, [lock.held])
        assert client.add("n", when=when) == 1
        with pytest.raises(ValueError, match="pass a list"):
            client.add("n", when=when)
        assert client.add("n", when=iter(())) == 2


def test_a_fenced_write_in_flight_ends_in_doubt(proxied: Client, proxy: Proxy) -> None:
    with ThreadPoolExecutor() as pool, losable_lock(proxied) as (lock, lose):
        proxy.plan = iter(["delay reply"])
        write = pool.submit(proxied.commit, [Op.put("report", "")], when=[lock.held])
        until(proxy.is_delaying.is_set, "the write")
        lose()
        with pytest.raises(UnknownOutcomeError, match="is lost"):
            write.result()
        assert not proxy.has_resumed.is_set() and proxied.get("report")


def test_a_fenced_write_that_was_only_refused_ends_as_false(proxied: Client, proxy: Proxy) -> None:
    with ThreadPoolExecutor() as pool, losable_lock(proxied) as (lock, lose):
        proxy.plan, before = repeat(refusal(503, "unavailable", 60)), len(proxy.writes)
        # A session that is lost before the client has read the refusal would leave the write in doubt.
        transport, fail_over = proxied._transport, proxied._transport.fail_over
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(transport, "fail_over", lambda *failure: (fail_over(*failure), pool.submit(lose)))
            assert proxied.commit([Op.put("report", "")], when=[If.absent("report"), lock.held]).failed == 1
        assert len(proxy.writes) == before + 1


def test_the_reads_of_a_fenced_transaction_end_too(proxied: Client, proxy: Proxy) -> None:
    with ThreadPoolExecutor() as pool, losable_lock(proxied) as (lock, lose):
        proxy.also_planned, proxy.plan = "POST /v1/txn", iter(["delay request"])
        transaction = pool.submit(proxied.transact, lambda txn: txn.get("report"), when=[lock.held])
        until(proxy.is_delaying.is_set, "the read")
        lose()
        with pytest.raises(ConditionFailedError, match="is lost"):
            transaction.result()
        assert not proxy.has_resumed.is_set()
        assert proxied.add("unfenced") == 1


def test_a_queued_write_ends_with_its_session(monkeypatch: pytest.MonkeyPatch) -> None:
    async def write(lock: Lock, lose: Callable[[], None]) -> None:
        async with AsyncClient(timeout=300) as client, asyncio.timeout(TIMEOUT):
            asyncio.get_running_loop().call_later(0.01, lose)
            with pytest.raises(ConditionFailedError, match="is lost"):
                await client.put("report", "", when=[lock.held])

    monkeypatch.setattr(runtime, "MAX_REQUESTS", 0)
    with Client(timeout=TIMEOUT) as client, losable_lock(client) as (lock, lose):
        asyncio.run(write(lock, lose))


def test_a_forked_child_writes_under_the_lock_that_its_parent_renews(cluster: SecureCluster) -> None:
    code = """
import os
from scatter_client import Client, _clock, _sync

with Client(timeout=90) as client, client.session(1000) as session, session.lock("locks/a") as lock:
    if os.fork() == 0:
        _sync.session.now = lambda: _clock.now() + 1000
        print("written", client.add("n", when=[lock.held]))
    else:
        os.wait()
"""
    cluster.application('exec python3 -c "$CODE"', CODE=code).expect("written 1")
