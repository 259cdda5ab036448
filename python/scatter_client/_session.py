"""The lock that a session of either client returns."""

from typing import NamedTuple

from ._fences import Fence, Tenure
from ._steps import If


class _Fields(NamedTuple):
    key: str
    token: int


class Lock(_Fields):
    """An acquired lock. `token` is the fencing token, which is higher for each new holder."""

    _tenure: Tenure | None = None

    @property
    def held(self) -> If:
        """A condition for `when`, which rejects the writes of a former holder. It has no truth value."""
        return Fence(If.version(self.key, self.token)._json, self._tenure)

    @property
    def is_held(self) -> bool:
        """True until the block ends, the session may have ended, or a keep-alive finds the key deleted or replaced.

        It can end a loop, but protects no write, because the process can pause right after the test.
        """
        if self._tenure is None:
            raise RuntimeError("a copy of a lock has no session to ask; use `client.commit([], when=[lock.held])`")
        return not self._tenure.has_ended and self._tenure.session_loss() is None

    def __reduce__(self) -> tuple[type["Lock"], tuple[str, int]]:
        # A copy in another process can fence writes, but has no session to ask.
        return Lock, (self.key, self.token)
