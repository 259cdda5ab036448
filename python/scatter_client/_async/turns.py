"""First-in-first-out turns for the keys on which the transactions of one client conflict.

Turns only reduce conflicts, and the server still checks every commit. It is therefore safe to end a turn early.
"""

import math
import os
import threading
from collections import deque
from collections.abc import Iterable

from .._clock import CHECK_INTERVAL, TimeLeft, now
from . import runtime

# After this many seconds, a slow or nested function loses its turn to the next caller.
MAX_TURN = 1.0


class Place:
    """One call's place in the queue of a key."""

    def __init__(self, key: bytes) -> None:
        self.key, self.is_first, self.ends_at = key, runtime.Event(), math.inf

    def has_turn(self) -> bool:
        return now() < self.ends_at < math.inf


class Turns:
    """The queues of one client. Each has at most one place for each running call, and the first has the turn."""

    def __init__(self) -> None:
        self._reset()

    def contended(self, keys: Iterable[bytes]) -> bytes | None:
        """Returns the first of these keys for which a call has the turn or waits."""
        with self._guard():
            queues = ((key, self._queues.get(key)) for key in keys)
            return next((key for key, queue in queues if queue and (len(queue) > 1 or queue[0].has_turn())), None)

    async def wait(self, place: Place, time_left: TimeLeft) -> None:
        """Joins the queue, and returns with the turn or without time left. The caller must `leave` in any case."""
        with self._guard():
            queue = self._queues.setdefault(place.key, deque())
            queue.append(place)
            if len(queue) == 1:
                self._begin_turn(place)
        while (left := time_left()) > 0:
            with self._guard():
                # Green threads survive a fork, but their queues do not.
                if place.ends_at < math.inf or self._queues.get(place.key) is not queue:
                    return
                first = queue[0]
            if (turn_left := first.ends_at - now()) <= 0:
                self.leave(first)
            else:
                await runtime.wait_for_event(place.is_first, min(left, turn_left, CHECK_INTERVAL))

    def leave(self, place: Place | None) -> None:
        """Gives up a place or its turn, unless that has already happened."""
        with self._guard():
            if place is None or place not in (queue := self._queues.get(place.key, deque())):
                return
            queue.remove(place)
            if not queue:
                del self._queues[place.key]
            elif queue[0].ends_at == math.inf:
                self._begin_turn(queue[0])

    def _begin_turn(self, place: Place) -> None:
        place.ends_at = now() + MAX_TURN
        place.is_first.set()

    def _guard(self) -> "threading.RLock":
        # A forked child has none of its parent's callers, one of which may have held the lock.
        if self._process != os.getpid():
            self._reset()
        return self._lock

    def _reset(self) -> None:
        self._queues: dict[bytes, deque[Place]] = {}
        # The lock is reentrant, because a signal handler may run a transaction.
        self._lock, self._process = threading.RLock(), os.getpid()
