"""The lock that a session of either client returns."""

from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple

from ._steps import If


class _Fields(NamedTuple):
    key: str
    token: int


class Lock(_Fields):
    """An acquired lock. `token` is the fencing token, which is higher for each new holder."""

    _is_held: Callable[["Lock"], bool] | None = None

    @property
    def held(self) -> If:
        """A condition for `when`, which rejects the writes of a holder that has lost the lock.

        As a truth value, it is false once the block has ended or the session may have ended. A deleted or replaced key
        makes it false after the next keep-alive.
        """
        condition, is_held = If.version(self.key, self.token), self._is_held
        return condition if is_held is None else replace(condition, _test=lambda: is_held(self))

    def __reduce__(self) -> tuple[type["Lock"], tuple[str, int]]:
        # A copy in another process can fence writes, but has no session to ask.
        return Lock, (self.key, self.token)
