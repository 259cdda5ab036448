"""The queues for contended keys."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import TIMEOUT, until
from scatter_client._async.turns import Place, Turns
from scatter_client._clock import unlimited
from scatter_client._sync import turns as threaded


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    clock = [0.0]
    for package in ("_async", "_sync"):
        monkeypatch.setattr(f"scatter_client.{package}.turns.now", lambda: clock[0])
    return clock


def test_threads_get_their_turns_in_order_of_arrival() -> None:
    def work(number: int) -> None:
        turns.wait(place := threaded.Place(b"k"), unlimited)
        order.append(number)
        turns.leave(place)

    turns, first, order = threaded.Turns(), threaded.Place(b"k"), list[int]()
    turns.wait(first, unlimited)
    with ThreadPoolExecutor(4) as pool:
        for number in range(4):
            pool.submit(work, number)
            until(lambda: len(turns._queues[b"k"]) == number + 2, "the waiter")  # noqa: B023
        before = order.copy(), turns.contended([b"other", b"k"])
        turns.leave(first)
    assert before == ([], b"k") and order == [0, 1, 2, 3] and not turns._queues


def test_a_turn_is_bounded_and_a_waiter_may_give_up(clock: list[float]) -> None:
    async def run() -> None:
        turns, (slow, impatient, second, third) = Turns(), (Place(b"k") for _ in range(4))
        await turns.wait(slow, unlimited)
        await turns.wait(impatient, lambda: 0)
        turns.leave(impatient)
        assert slow.has_turn() and not impatient.has_turn()
        clock[0] = 1.5
        assert turns.contended([b"k"]) is None
        await turns.wait(second, unlimited)
        waiter = asyncio.create_task(turns.wait(third, unlimited))
        await asyncio.sleep(0)
        turns.leave(slow)
        assert second.has_turn() and not third.has_turn()
        turns.leave(second)
        await waiter
        turns.leave(third)
        assert not turns._queues

    asyncio.run(asyncio.wait_for(run(), TIMEOUT))


def test_a_forked_child_ignores_its_parents_queues(monkeypatch: pytest.MonkeyPatch) -> None:
    turns = threaded.Turns()
    turns.wait(place := threaded.Place(b"k"), unlimited)
    monkeypatch.setattr("os.getpid", lambda: -1)
    assert turns.contended([b"k"]) is None
    turns.leave(place)
