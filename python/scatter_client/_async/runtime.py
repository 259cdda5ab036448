"""Waits and background work with asyncio. `_sync/runtime.py` has the same names for threads."""

import asyncio
import socket
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import asynccontextmanager, suppress
from typing import Any, TypeVar

from .._clock import MAX_CLEANUP_WAIT

T = TypeVar("T")
# Each request needs a connection, and a program can start any number of tasks.
MAX_REQUESTS = 128

Mutex = asyncio.Lock
sleep = asyncio.sleep
INTERRUPTIONS = (asyncio.CancelledError, KeyboardInterrupt)
# These exceptions arrive only during a wait, so they leave a watch's state intact.
CANCELLATIONS = (asyncio.CancelledError,)


class Event(asyncio.Event):
    """An event that other threads may set too."""

    def __init__(self) -> None:
        super().__init__()
        self._owner = asyncio.get_running_loop()

    def set(self) -> None:
        with suppress(RuntimeError):
            if asyncio.get_running_loop() is self._owner:
                super().set()
        if not (self.is_set() or self._owner.is_closed()):
            self._owner.call_soon_threadsafe(super().set)


async def wait_for_event(event: Event, timeout: float) -> bool:
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            await event.wait()
    return event.is_set()


async def wait_for_socket(stream: socket.socket, to_write: bool, timeout: float) -> None:
    loop, ready, descriptor = asyncio.get_running_loop(), asyncio.Event(), stream.fileno()
    (loop.add_writer if to_write else loop.add_reader)(descriptor, ready.set)
    timer = loop.call_later(timeout, ready.set)
    try:
        await ready.wait()
    finally:
        timer.cancel()
        (loop.remove_writer if to_write else loop.remove_reader)(descriptor)


class Scheduler:
    """Owns the tasks of one client, and limits its concurrent requests."""

    def __init__(self) -> None:
        self._tasks: set[asyncio.Task[Any]] = set()
        self._slots: tuple[asyncio.AbstractEventLoop, asyncio.Semaphore] | None = None

    @asynccontextmanager
    async def request_slot(self, timeout: float) -> AsyncIterator[bool]:
        """Yields whether the request got its turn within the timeout."""
        loop, slots = asyncio.get_running_loop(), self._slots
        if slots is None or slots[0] is not loop:
            slots = self._slots = loop, asyncio.Semaphore(MAX_REQUESTS)
        has_slot = False
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(timeout):
                    has_slot = await slots[1].acquire()
            yield has_slot
        finally:
            if has_slot:
                slots[1].release()

    def spawn(self, name: str, work: Callable[[], Coroutine[Any, Any, object]]) -> Callable[[], object]:
        """Starts background work, and returns a function that hastens its end."""
        return self._start(name, work()).cancel

    async def clean_up(
        self, work: Callable[[float], Coroutine[Any, Any, T]], timeout: float, is_interrupted: bool
    ) -> T | None:
        """Runs `work(timeout)`, which continues in the background if the caller is cancelled or stops waiting."""
        task = self._start("scatter-clean-up", work(timeout))
        await asyncio.wait([task], timeout=MAX_CLEANUP_WAIT if is_interrupted else None)
        return task.result() if task.done() and not task.cancelled() else None

    async def aclose(self) -> None:
        if self._tasks:
            _, late = await asyncio.wait(self._tasks, timeout=MAX_CLEANUP_WAIT)
            for task in late:
                task.cancel()
            await asyncio.gather(*late, return_exceptions=True)

    def _start(self, name: str, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        task = asyncio.create_task(work, name=name)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task
