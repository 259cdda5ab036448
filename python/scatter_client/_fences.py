"""Fences: the conditions from `lock.held`, which know the state of their lock and must not get lost on the way."""

import math
import sys
import warnings
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass, field

from ._call_sites import Site, only_asks, taking_operator
from ._clock import TimeLeft
from ._errors import LockLostConditionError, SessionLostConditionError
from ._steps import If

MAX_SPENT_ITERATORS = 256


@dataclass
class Tenure:
    """What a session knows about one of its locks."""

    key: str
    # The time for which a request under this lock may continue.
    time_left: TimeLeft
    # Describes why the session may have ended, or returns None.
    session_loss: Callable[[], str | None]
    is_taken_away: bool = False
    has_ended: bool = False

    def loss(self) -> Exception | None:
        if cause := self.session_loss():
            return SessionLostConditionError(cause)
        if self.is_taken_away or self.has_ended:
            event = "deleted or replaced" if self.is_taken_away else "released"
            return LockLostConditionError(f"the lock {self.key!r} was {event}")
        return None


# The lock whose fence `and` has replaced with its right operand. The next write of the thread or task empties the list,
# even if it runs in a copy of the context.
_dropped: ContextVar[list[Tenure]] = ContextVar("scatter_dropped_fence")
# The latest iterators that have yielded a fence. A second write would find them empty.
_spent: deque[Iterator[If]] = deque(maxlen=MAX_SPENT_ITERATORS)


@dataclass(frozen=True, eq=False)
class Fence(If):
    """The condition that a lock is held.

    Python programs skip an optional value that is false, as in `[fence] if fence else []`. A lost fence therefore
    raises its error in a truth test, unless the expression that created it only asks about the lock.
    """

    _tenure: Tenure = field(repr=False)
    _site: Site = field(repr=False)

    def __bool__(self) -> bool:
        if operator := taking_operator(sys._getframe(1)):
            message = "`and` and `or` drop a condition; pass when=[lock.held, b], or test bool(lock.held)"
            warnings.warn(message, RuntimeWarning, stacklevel=2)
        if loss := self._tenure.loss():
            if only_asks(self._site):
                return False
            raise loss
        if operator == "and" and not only_asks(self._site):
            _dropped.set([self._tenure])
        return True

    def __eq__(self, other: object) -> bool:
        return isinstance(other, If) and self._json == other._json


class Conditions:
    """The argument `when` of one call, which ends once the session of one of its fences is lost."""

    def __init__(self, when: Iterable[If]) -> None:
        self.steps = list(when)
        self._tenures = {index: step._tenure for index, step in enumerate(self.steps) if isinstance(step, Fence)}
        if isinstance(when, Iterator):
            if self._tenures:
                _spent.append(when)
            elif when in _spent.copy():
                raise ValueError("an earlier write has taken the fence from this iterator; pass a list as `when`")
        with suppress(LookupError):
            self._check_carries(_dropped.get().pop())

    def _check_carries(self, tenure: Tenure) -> None:
        if self.steps and not tenure.has_ended and all(it is not tenure for it in self._tenures.values()):
            advice = "pass when=[lock.held, b], or test bool(lock.held)"
            raise ValueError(f"`and` has dropped the fence of the lock {tenure.key!r}; {advice}")

    def time_left(self) -> float:
        return min((tenure.time_left() for tenure in self._tenures.values()), default=math.inf)

    def first_lost(self) -> int | None:
        return next((index for index, tenure in self._tenures.items() if tenure.time_left() <= 0), None)

    def check(self) -> None:
        if (index := self.first_lost()) is not None:
            raise SessionLostConditionError(f"when[{index}] counts as false: {self._tenures[index].session_loss()}")
