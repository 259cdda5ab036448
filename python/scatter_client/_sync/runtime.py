"""Waits and background work with threads. `_async/runtime.py` has the same names for asyncio."""

import socket
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import TypeVar

from .._clock import MAX_CLEANUP_WAIT, TimeLeft
from .._readiness import is_ready

T = TypeVar("T")

INTERRUPTIONS = (KeyboardInterrupt,)
CANCELLATIONS: tuple[type[BaseException], ...] = ()


class Event(threading.Event):
    """An event with a reentrant lock, because a finalizer or a signal handler may set it inside `wait`."""

    def __init__(self) -> None:
        super().__init__()
        self._cond = threading.Condition(threading.RLock())


def new_mutex() -> AbstractContextManager[object]:
    # A library of green threads may replace the class after the import.
    return threading.Lock()


def sleep(seconds: float) -> None:
    if seconds > 0:
        time.sleep(seconds)


def wait_for_event(event: Event, timeout: float) -> bool:
    return event.wait(timeout)


def wait_for_socket(stream: socket.socket, to_write: bool, timeout: float) -> None:
    is_ready(stream, to_write, timeout)


class Scheduler:
    def request_slot(self, _time_left: TimeLeft) -> AbstractContextManager[bool]:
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
