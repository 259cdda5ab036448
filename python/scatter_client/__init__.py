"""A client for the Scatter key-value store. Start with `Client`."""

from ._client import Client
from ._errors import (
    ConditionFailedError,
    ConflictError,
    LockLostError,
    NotAppliedError,
    RefusedError,
    ScatterError,
    SessionLostError,
    UnavailableError,
    UnknownOutcomeError,
)
from ._rows import Entry
from ._session import Lock, Session
from ._steps import If, Op, Result
from ._transaction import Transaction
from ._watch import Change, Event

__all__ = [
    "Change",
    "Client",
    "ConditionFailedError",
    "ConflictError",
    "Entry",
    "Event",
    "If",
    "Lock",
    "LockLostError",
    "NotAppliedError",
    "Op",
    "RefusedError",
    "Result",
    "ScatterError",
    "Session",
    "SessionLostError",
    "Transaction",
    "UnavailableError",
    "UnknownOutcomeError",
]
