"""Conditions and operations, and the request that runs them atomically."""

import json
from collections.abc import Iterable
from dataclasses import dataclass

from ._errors import UnavailableError, UnknownOutcomeError
from ._rows import Data, Json, milliseconds, to_base64
from ._transport import Transport


def _step(key: Data, **fields: object) -> Json:
    return {"key_base64": to_base64(key)} | {name: value for name, value in fields.items() if value is not None}


@dataclass(frozen=True)
class If:
    """A condition on one key."""

    _json: Json

    @staticmethod
    def exists(key: Data) -> "If":
        """The key exists."""
        return If(_step(key, exists=True))

    @staticmethod
    def absent(key: Data) -> "If":
        """The key does not exist."""
        return If(_step(key, exists=False))

    @staticmethod
    def version(key: Data, version: int) -> "If":
        """The key exists with this version."""
        return If(_step(key, version=version))

    @staticmethod
    def value(key: Data, value: Data) -> "If":
        """The key exists with this value."""
        return If(_step(key, value_base64=to_base64(value)))

    @staticmethod
    def at_least(key: Data, bound: int) -> "If":
        """The counter is at least `bound`. An absent key counts as 0."""
        return If(_step(key, at_least=bound))

    @staticmethod
    def at_most(key: Data, bound: int) -> "If":
        """The counter is at most `bound`. An absent key counts as 0."""
        return If(_step(key, at_most=bound))


@dataclass(frozen=True)
class Op:
    """A write of one key."""

    _json: Json

    @staticmethod
    def put(key: Data, value: Data, *, ttl: float | None = None, session: str | None = None) -> "Op":
        """Stores a value, optionally for `ttl` seconds or until the session with this ID ends."""
        return Op(_step(key, op="put", value_base64=to_base64(value), ttl_ms=milliseconds(ttl), session=session))

    @staticmethod
    def delete(key: Data) -> "Op":
        """Deletes the key if it exists."""
        return Op(_step(key, op="delete"))

    @staticmethod
    def add(key: Data, amount: int, *, ttl: float | None = None) -> "Op":
        """Adds to a counter. `ttl` applies only if this creates the key."""
        return Op(_step(key, op="add", by=amount, ttl_ms=milliseconds(ttl)))


@dataclass(frozen=True)
class Result:
    """The outcome of a commit, which is true if all conditions held."""

    failed: int | None
    """The index of the first false condition."""
    version: int
    """The version of all writes, or 0 if there were none."""
    results: list[Json]
    """For each operation: {} for a put, {"deleted": bool} or {"number": int}."""

    def __bool__(self) -> bool:
        return self.failed is None


def commit(transport: Transport, operations: Iterable[Op], when: Iterable[If]) -> Result:
    request = {"if": [step._json for step in when], "then": [step._json for step in operations], "else": []}
    if not any(request.values()):
        return Result(None, 0, [])
    response = transport.call("POST", "/v1/txn", json.dumps(request).encode(), is_write=bool(request["then"]))
    try:
        reply = response.json()
        return Result(None if reply["succeeded"] else reply["failed"], reply.get("version", 0), reply["results"])
    except (ValueError, KeyError, TypeError) as error:
        kind = UnknownOutcomeError if request["then"] else UnavailableError
        raise kind(f"the reply from {response.url} is incomplete or not from Scatter") from error
