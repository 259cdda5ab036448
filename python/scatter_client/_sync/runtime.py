"""Waits and background work with threads. `_async/runtime.py` has the same names for asyncio."""

import selectors
import socket
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import TypeVar

from .._clock import MAX_CLEANUP_WAIT

T = TypeVar("T")

Mutex = threading.Lock
INTERRUPTIONS = (KeyboardInterrupt,)
CANCELLATIONS: tuple[type[BaseException], ...] = ()


class Event(threading.Event):
    """An event with a reentrant lock, because a finalizer or a signal handler may set it inside `wait`."""

    def __init__(self) -> None:
        super().__init__()
        self._cond = threading.Condition(threading.RLock())


def sleep(seconds: float) -> None:
    if seconds > 0:
        time.sleep(seconds)


def wait_for_event(event: Event, timeout: float) -> bool:
    return event.wait(timeout)


def wait_for_socket(stream: socket.socket, to_write: bool, timeout: float) -> None:
    # Unlike the default selector, poll needs no file descriptor of its own.
    with getattr(selectors, "PollSelector", selectors.SelectSelector)() as selector:
        selector.register(stream.fileno(), selectors.EVENT_WRITE if to_write else selectors.EVENT_READ)
        selector.select(timeout)


class Scheduler:
    def request_slot(self, _timeout: float) -> AbstractContextManager[bool]:
        """The program's threads already limit the concurrent requests."""
        return nullcontext(True)

    def spawn(self, name: str, work: Callable[[], object]) -> Callable[[], object]:
        """Starts background work. A thread cannot be cancelled, so the returned function has no effect."""
        threading.Thread(target=work, name=name, daemon=True).start()
        return lambda: None

    def clean_up(self, work: Callable[[float], T], timeout: float, is_interrupted: bool) -> T | None:
        """Runs `work(timeout)`, with a shorter timeout after Ctrl-C."""
        return work(min(timeout, MAX_CLEANUP_WAIT) if is_interrupted else timeout)

    def close(self) -> None:
        """The threads end with their sessions."""
