"""No idiom drops a fence silently, and a fenced request ends with its session."""

import asyncio
import pickle
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import repeat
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
    Op,
    SessionLostError,
    UnknownOutcomeError,
)
from scatter_client._async import runtime
from secure_cluster import SecureCluster

# Each of these would drop a fence that is false, or one that is true.
TRUTH_TESTS: dict[str, Callable[[If], object]] = {
    "bool": bool,
    "not": lambda fence: not fence,
    "if": lambda fence: [fence] if fence else [],
    "and": lambda fence: [fence and If.absent("other")],
    "or": lambda fence: [fence or If.absent("other")],
    "after or": lambda fence: [If.absent("other") or fence],
    "filter": lambda fence: list(filter(None, [fence, None])),
}


@contextmanager
def losable_lock(client: Client) -> Iterator[tuple[Lock, Callable[[], None]]]:
    """Yields a lock, and a function that ends the trust in its session. The cluster still has the lock then."""

    def lose() -> None:
        session.lost.set()
        until(session.lost.is_set, "the loss")

    with pytest.raises(SessionLostError) as raised, client.session(1000) as session, session.lock("locks/a") as lock:
        yield lock, lose
    assert raised.type is SessionLostError, "the error came from the block, not from its end"


@pytest.mark.parametrize("name", TRUTH_TESTS)
def test_a_truth_test_raises_whether_or_not_the_lock_is_held(client: Client, name: str) -> None:
    remedy = "when=" if name == "after or" else "lock.is_held"
    with losable_lock(client) as (lock, lose):
        for _ in ("held", "lost"):
            for fence in (lock.held, pickle.loads(pickle.dumps(lock.held)), Lock(*lock).held):
                with pytest.raises(TypeError, match=remedy):
                    TRUTH_TESTS[name](fence)
            lose()


def test_a_loop_and_its_writes_end_with_the_lock(client: Client) -> None:
    with losable_lock(client) as (lock, lose):
        while lock.is_held:
            assert client.add("rounds", when=[lock.held]) == 1
            lose()
        with pytest.raises(ConditionFailedError) as raised:
            client.add("rounds", when=[lock.held])
        assert isinstance(raised.value, SessionLostError)
    assert client.commit([], when=[If.value("rounds", "1")])


def test_a_stored_fence_is_false_after_its_block(client: Client) -> None:
    with client.session(1000) as session:
        with session.lock("locks/a") as lock:
            fence = lock.held
        assert not client.commit([Op.put("report", "")], when=[fence])


def test_when_refuses_a_flag_and_an_iterator_with_a_fence(client: Client) -> None:
    with client.session(1000) as session, session.lock("locks/a") as lock:
        mistakes: list[Any] = [[lock.is_held], iter([lock.held]), iter([Lock(*lock).held])]
        for when in mistakes:
            with pytest.raises(TypeError, match="`when`"):
                client.add("n", when=when)
        assert client.add("n", when=iter([If.absent("n")])) == 1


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
