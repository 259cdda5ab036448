"""A client for the Scatter key-value store. Start with `Client` or `AsyncClient`."""

from ._async.client import AsyncClient
from ._async.session import AsyncSession
from ._async.transaction import AsyncTransaction
from ._async.watch import AsyncWatch
from ._errors import (
    ConditionFailedError,
    ConflictError,
    LockLostError,
    NotAppliedError,
    RefusedError,
    ScatterError,
    SessionLostError,
    StorageQuotaError,
    UnavailableError,
    UnknownOutcomeError,
)
from ._rows import Entry, Page, Size, Usage
from ._session import Lock
from ._state import MirrorState
from ._steps import If, Op, Result
from ._sync.client import Client
from ._sync.session import Session
from ._sync.transaction import Transaction
from ._sync.watch import Watch
from ._watch import Change, Event

__all__ = [
    "AsyncClient",
    "AsyncSession",
    "AsyncTransaction",
    "AsyncWatch",
    "Change",
    "Client",
    "ConditionFailedError",
    "ConflictError",
    "Entry",
    "Event",
    "If",
    "Lock",
    "LockLostError",
    "MirrorState",
    "NotAppliedError",
    "Op",
    "Page",
    "RefusedError",
    "Result",
    "ScatterError",
    "Session",
    "SessionLostError",
    "Size",
    "StorageQuotaError",
    "Transaction",
    "UnavailableError",
    "UnknownOutcomeError",
    "Usage",
    "Watch",
]
