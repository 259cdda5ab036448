"""Cancelling a task of the asyncio client leaks no lock, connection or task."""

import asyncio
import gc
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from itertools import count, repeat
from typing import Any

import pytest

from harness import TIMEOUT
from proxy import Action, Proxy, refusal
from scatter_client import AsyncClient, AsyncSession, AsyncTransaction, Op, UnavailableError
from scatter_client._async import runtime
from secure_cluster import sockets

pytestmark = pytest.mark.anyio


@pytest.fixture
def anyio_backend() -> str:
    return "asyncio"


@pytest.fixture(autouse=True)
def no_finalizers(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keeps the socket of a forgotten connection open, so that the tests find it."""
    forgotten: list[object] = []
    gc.collect()
    monkeypatch.setattr("scatter_client._async.connection.Connection.__del__", lambda it: forgotten.append(it._socket))


@asynccontextmanager
async def leak_free_client() -> AsyncIterator[AsyncClient]:
    connections, tasks = sockets(), asyncio.all_tasks()
    async with AsyncClient(timeout=TIMEOUT, attempt_timeout=30) as client:
        yield client
    assert sockets() <= connections and asyncio.all_tasks() <= tasks


async def clean_ups() -> None:
    await asyncio.gather(*(task for task in asyncio.all_tasks() if task.get_name() == "scatter-clean-up"))


async def hold(session: AsyncSession) -> None:
    async with session.lock("locks/a"):
        await runtime.sleep(0)


async def cancel(task: asyncio.Task[Any], repeatedly: bool) -> None:
    """Starlette cancels a task again at each `await`."""
    while task.cancel() and repeatedly:
        await asyncio.sleep(0)
    await asyncio.wait([task])
    assert task.cancelled()


@pytest.mark.parametrize("repeatedly", [False, True])
async def test_cancellation_at_every_wait(repeatedly: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    was_cancelled = False

    async def work(client: AsyncClient) -> None:
        async with client.session(1000) as session, client.mirror("locks/") as states:
            await anext(states)
            await client.transact(lambda txn: txn.get("a"))
            await hold(session)

    def interrupt() -> None:
        nonlocal was_cancelled
        if task.cancel():
            was_cancelled = True
            if repeatedly:
                asyncio.get_running_loop().call_soon(interrupt)

    def counted(wait: Callable[..., Awaitable[None]]) -> Callable[..., Awaitable[None]]:
        def wrapper(*arguments: object) -> Awaitable[None]:
            if next(waits_left) == 0:
                interrupt()
            return wait(*arguments)

        return wrapper

    for name in ("sleep", "wait_for_socket"):
        monkeypatch.setattr(runtime, name, counted(getattr(runtime, name)))
    for position in count():
        waits_left, was_cancelled = count(position, -1), False
        async with leak_free_client() as client:
            task = asyncio.create_task(work(client))
            await asyncio.wait([task])
            assert task.cancelled() == was_cancelled
            await clean_ups()
            assert await client.get("locks/a") is None
        if not was_cancelled:
            task.result()
            break
    assert position >= 9


@pytest.mark.parametrize("repeatedly", [False, True])
@pytest.mark.parametrize("plan", [["delay request"], ["delay reply"], ["pass", "delay reply"]], ids=str)
async def test_a_cancelled_lock_is_free_and_its_session_survives(
    proxy: Proxy, plan: list[Action], repeatedly: bool
) -> None:
    async with (
        AsyncClient(proxy.url, timeout=TIMEOUT, attempt_timeout=30) as client,
        client.session(1000) as session,
        session.lock("locks/other"),
    ):
        proxy.plan = iter(plan)
        task = asyncio.create_task(hold(session))
        assert await asyncio.to_thread(proxy.is_delaying.wait, TIMEOUT)
        await cancel(task, repeatedly)
        if len(plan) == 1:
            await clean_ups()  # The delayed message arrives after the withdrawal.
        proxy.resume.set()
        assert await asyncio.to_thread(proxy.has_resumed.wait, TIMEOUT)
        await clean_ups()
        assert await client.get("locks/a") is None


async def test_a_cancelled_waiter_neither_frees_the_lock_nor_wins_it_later(proxy: Proxy) -> None:
    async with AsyncClient(proxy.url, timeout=TIMEOUT, attempt_timeout=30) as client, client.session(1000) as session:
        async with session.lock("locks/a"):
            proxy.plan = iter(["delay request"])
            task = asyncio.create_task(hold(session))
            assert await asyncio.to_thread(proxy.is_delaying.wait, TIMEOUT)
            await cancel(task, repeatedly=False)
            await clean_ups()
        proxy.resume.set()
        assert await asyncio.to_thread(proxy.has_resumed.wait, TIMEOUT)
        assert await client.get("locks/a") is None


async def test_a_cancelled_read_of_a_watch_loses_nothing() -> None:
    async with leak_free_client() as client, asyncio.timeout(TIMEOUT):
        states = client.mirror("steps/")
        for number in range(5):
            value = b"%d" % number * 50_000
            await client.put("steps/a", value)
            for turns in count():
                task = asyncio.create_task(states.next())
                for _ in range(turns % 5):
                    await asyncio.sleep(0)
                if task.done():
                    break
                await cancel(task, repeatedly=False)
            assert task.result() == {"a": value}


async def test_many_tasks_share_few_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runtime, "MAX_REQUESTS", 4)
    before = sockets()
    async with leak_free_client() as client:
        assert sorted(await asyncio.gather(*(client.add("n") for _ in range(50)))) == list(range(1, 51))
        assert len(sockets() - before) <= 4


async def test_a_conflict_in_a_task_group_repeats_the_transaction() -> None:
    async def read(txn: AsyncTransaction) -> list[bytes | None]:
        if await txn.get("a") is None:
            await client.commit(Op.put(key, "new") for key in "abc")
        async with asyncio.TaskGroup() as group:
            reads = [group.create_task(txn.get(key)) for key in "abc"]
        return [task.result() for task in reads]

    async with leak_free_client() as client:
        assert await client.transact(read) == [b"new"] * 3


async def test_a_refused_lock_request_needs_no_withdrawal(proxy: Proxy, monkeypatch: pytest.MonkeyPatch) -> None:
    async def cancelled_backoff(*_: object) -> None:
        raise asyncio.CancelledError

    async with AsyncClient(proxy.url, timeout=TIMEOUT, attempt_timeout=30) as client, client.session(1000) as session:
        proxy.plan = repeat(refusal(429, "quota", 1))
        monkeypatch.setattr("scatter_client._async.transport.sleep_until", cancelled_backoff)
        with pytest.raises(asyncio.CancelledError):
            await hold(session)
    assert len(proxy.writes) == 1


async def test_a_queued_request_keeps_its_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runtime, "MAX_REQUESTS", 0)
    async with AsyncClient(timeout=0.05) as client, asyncio.timeout(TIMEOUT):
        with pytest.raises(UnavailableError):
            await client.add("n")
