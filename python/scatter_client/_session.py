"""The lock that a session of either client returns."""

import sys
from typing import NamedTuple

from ._call_sites import Site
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
        """A condition for `when`, which rejects the writes of a holder that has lost the lock.

        As a truth value, it is true until the block ends, the session may have ended, or a keep-alive finds the key
        deleted or replaced. After that, `while lock.held`, `not lock.held` and `bool(lock.held)` find it false. Other
        truth tests raise `SessionLostError` or `LockLostError`, because they could drop the condition from a write.
        """
        condition = If.version(self.key, self.token)
        return condition if self._tenure is None else Fence(condition._json, self._tenure, Site.of(sys._getframe(1)))

    def __reduce__(self) -> tuple[type["Lock"], tuple[str, int]]:
        # A copy in another process can fence writes, but has no session to ask.
        return Lock, (self.key, self.token)
