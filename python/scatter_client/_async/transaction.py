"""Optimistic transactions: a function's writes are committed if none of its reads has changed."""

from collections.abc import Awaitable, Callable, Iterable
from typing import NamedTuple, TypeVar

from .._clock import backoff, now
from .._errors import ConditionFailedError, ConflictError, RefusedError, ScatterError
from .._fences import Conditions
from .._rows import Data, Entry, to_bytes, to_entry, to_keys, to_ttl
from .._steps import If, Op, Owner
from . import runtime
from .batches import commit, get, read
from .transport import Transport

T = TypeVar("T")
# Checking all earlier reads with every read would have a quadratic cost.
MAX_CHECKED_READS = 8

# The error stands for the unknown TTL of a value that is too large for a transaction to read.
_Ttl = float | RefusedError | None


class _State(NamedTuple):
    value: bytes | None
    ttl: _Ttl
    seen_at: float

    def time_left(self) -> float | None:
        if isinstance(self.ttl, RefusedError):
            raise self.ttl
        return None if self.ttl is None else max(0, self.seen_at + self.ttl - now())

    def rewrite(self, key: bytes) -> Op:
        # Keys outlast their TTL by a moment, so frequent puts with a tiny TTL would keep a key for ever.
        ttl = self.time_left()
        return Op.delete(key) if ttl == 0 or self.value is None else Op.put(key, self.value, ttl=ttl)


def _is_unchanged(key: bytes, entry: Entry | None) -> If:
    return If.version(key, entry.version) if entry else If.absent(key)


class AsyncTransaction:
    """The reads and the buffered writes of one run of a function. See `AsyncClient.transact`.

    The first eight reads show one moment, because each also checks the earlier ones. After that, a check follows
    whenever the number of reads has doubled. A failed check raises `ConflictError`, and the function runs again.
    """

    def __init__(self, transport: Transport, fences: Conditions) -> None:
        self._transport, self._fences = transport, fences
        self._states: dict[bytes, _State] = {}
        self._unchanged: list[If] = []
        # None stands for a put that keeps the expiry. Its TTL is computed at the commit.
        self._writes: dict[bytes, Op | None] = {}
        self._reads, self._is_consistent = 0, True
        self._reading = runtime.new_mutex()
        self._has_ended = self._has_conflict = False

    async def get(self, key: Data) -> bytes | None:
        """Returns the value, including this run's own writes, or None if the key is absent."""
        (value,) = await self.get_many([key])
        return value

    async def get_many(self, keys: Iterable[Data]) -> list[bytes | None]:
        """Like `get` for each key, but with at most one request."""
        return [state.value for state in await self._read(to_keys(keys))]

    async def ttl(self, key: Data) -> float | None:
        """Returns the approximate time until a key expires, or None if it is absent or has no TTL."""
        (state,) = await self._read([to_bytes(key)])
        return state.time_left()

    def put(
        self, key: Data, value: Data, *, ttl: float | None = None, session: Owner = None, keep_ttl: bool = False
    ) -> None:
        """Stores a value at the commit. See `Op.put`.

        With `keep_ttl`, a key that this run has read keeps its expiry, or is deleted if that has passed. `ttl` then
        applies only if the key is absent.
        """
        key, value = to_bytes(key), to_bytes(value)
        if keep_ttl and (key not in self._states or session is not None):
            raise ValueError("`keep_ttl` needs an earlier read of the key, and no session")
        if keep_ttl and self._states[key].value is not None:
            self._write(key, self._states[key]._replace(value=value), None)
        else:
            self._write(key, _State(value, ttl, now()), Op.put(key, value, ttl=ttl, session=session))

    def delete(self, key: Data) -> None:
        """Deletes a key at the commit."""
        self._write(to_bytes(key), _State(None, None, now()), Op.delete(key))

    async def _read(self, keys: list[bytes]) -> list[_State]:
        # Concurrent reads take turns, so that a check covers all earlier ones.
        async with self._reading:
            self._check_open()
            self._reads += 1
            must_check = self._reads <= MAX_CHECKED_READS or self._reads.bit_count() == 1
            missing = [key for key in dict.fromkeys(keys) if key not in self._states]
            # Cached reads count too, because inconsistent values can send the function into an endless loop.
            if missing or (must_check and not self._is_consistent):
                try:
                    found = await self._fetch(missing, self._unchanged if must_check else [])
                except ConflictError:
                    self._has_conflict = True
                    raise
                self._is_consistent = must_check
                for key, (entry, ttl) in zip(missing, found, strict=True):
                    self._states.setdefault(key, _State(entry.value if entry else None, ttl, now()))
                    self._unchanged.append(_is_unchanged(key, entry))
            return [self._states[key] for key in keys]

    async def _fetch(self, keys: list[bytes], unchanged: list[If]) -> list[tuple[Entry | None, _Ttl]]:
        try:
            rows = await read(self._transport, keys, unchanged, self._fences)
        except RefusedError as error:
            if error.kind != "too-large" or len(keys) != 1:
                raise
            entry = await get(self._transport, keys[0], self._fences)
            if unchanged:
                await read(self._transport, [], [*unchanged, _is_unchanged(keys[0], entry)], self._fences)
            return [(entry, error if entry else None)]
        return [(to_entry(row) if row else None, to_ttl(row)) for row in rows]

    def _write(self, key: bytes, state: _State, operation: Op | None) -> None:
        self._check_open()
        self._states[key], self._writes[key] = state, operation

    def _check_open(self) -> None:
        if self._has_ended:
            raise RuntimeError("the transaction ended when its function returned")


async def transact(transport: Transport, function: Callable[[AsyncTransaction], Awaitable[T]], when: Conditions) -> T:
    deadline, runs = now() + transport.timeout, 0
    while now() < deadline:
        txn = AsyncTransaction(transport, when)
        try:
            try:
                value = await function(txn)
            finally:
                txn._has_ended = True
        except Exception as error:
            # Values from different moments can cause an exception that no real state would cause.
            if not txn._has_conflict and (
                isinstance(error, ScatterError) or await commit(transport, [], txn._unchanged, fences=when)
            ):
                raise
        else:
            if not txn._has_conflict:
                writes = [operation or txn._states[key].rewrite(key) for key, operation in txn._writes.items()]
                result = await commit(transport, writes, when.steps + txn._unchanged, fences=when)
                if result.failed is None:
                    return value
                if result.failed < len(when.steps):
                    raise ConditionFailedError(f"when[{result.failed}] is false")
        await runtime.sleep(backoff(runs))
        runs += 1
    raise ConflictError(f"other clients changed the transaction's keys during all {runs} runs")
