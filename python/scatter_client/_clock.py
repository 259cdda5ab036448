"""The clock, and the limits of waits."""

import math
import random
import sys
import time
from collections.abc import Callable

MAX_BACKOFF = 1.0
# A wait asks its caller this often whether it should continue.
CHECK_INTERVAL = 0.5
# Ctrl-C and cancellation wait this long for each release.
MAX_CLEANUP_WAIT = 3.0

# Returns the seconds for which a caller still wants to wait. The result can drop to 0 at any time.
TimeLeft = Callable[[], float]


class AbandonedError(Exception):
    """A wait ended because its caller had no time left."""


def now() -> float:
    """A monotonic clock. On Linux it includes time in suspension, during which sessions and records expire."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    return time.monotonic()


def unlimited() -> float:
    return math.inf


def deadline_after(timeout: float | None) -> float:
    if timeout is not None and math.isnan(timeout):
        raise ValueError("the timeout must be a number of seconds or None")
    return math.inf if timeout is None else now() + max(0, timeout)


def backoff(failures: int) -> float:
    return random.uniform(0.5, 1) * min(MAX_BACKOFF, 0.01 * 2.0 ** min(failures, 10))
