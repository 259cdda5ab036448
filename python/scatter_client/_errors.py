"""The exceptions, grouped by what the caller may conclude."""

from ._rows import Size


class ScatterError(Exception):
    """The base class of this package's exceptions."""


class UnknownOutcomeError(ScatterError):
    """The write may have been applied, or may be applied later. Repeating the call can apply it twice."""


class NotAppliedError(ScatterError):
    """The call wrote nothing."""


class UnavailableError(NotAppliedError):
    """No server could serve the request within the timeout."""


class UnavailableTimeoutError(UnavailableError, TimeoutError):
    """A lock's timeout has passed during an outage."""


class UnknownOutcomeTimeoutError(UnknownOutcomeError, TimeoutError):
    """A lock's timeout has passed while its request was in doubt. The client withdraws the request."""


class ConflictError(NotAppliedError):
    """Other clients kept changing the keys of a transaction until the timeout."""


class StaleReadError(ConflictError):
    """The condition with the index `failed`, which stands for an earlier read of a transaction, is false."""

    failed: int


class ConditionFailedError(NotAppliedError):
    """A condition of the write is false."""


class RefusedError(NotAppliedError):
    """An error response. `kind` is the problem's type, such as "forbidden", or empty if a proxy answered."""

    def __init__(self, status: int, kind: str, detail: str) -> None:
        super().__init__(status, kind, detail)
        self.status, self.kind, self.detail = status, kind, detail

    def __str__(self) -> str:
        return f"{self.status} {self.kind or 'error'}: {self.detail}"


class StorageQuotaError(RefusedError):
    """The `usage` of `prefix` has reached its `limit`. Reads and deletes still work."""

    prefix: str
    usage: Size
    limit: Size


class SessionLostError(ScatterError):
    """The session may have ended, so others may hold its locks."""


class LockLostError(ScatterError):
    """The lock's key was deleted or replaced before the holder released it."""


class SessionLostConditionError(SessionLostError, ConditionFailedError):
    """A fence counts as false, because its session may have ended."""
