"""Optimistic transactions: a function's writes are committed if none of its reads has changed."""

import operator
from collections.abc import Awaitable, Callable, Iterable
from itertools import chain
from typing import NamedTuple, TypeVar

from .._clock import backoff, now
from .._errors import (
    ConditionFailedError,
    ConflictError,
    RefusedError,
    StaleReadError,
    UnavailableError,
    UnknownOutcomeError,
)
from .._fences import Conditions
from .._merge import Buffered, Merge, Range, add_to, unwritten
from .._rows import Data, Entry, query, to_base64, to_bytes, to_entry, to_keys, to_ttl
from .._steps import If, OnEnd, Op, Owner
from . import runtime
from .batches import commit, get, read
from .scans import read_page
from .transport import Transport
from .turns import Place, Turns

T = TypeVar("T")
# Checking all earlier reads with every read would have a quadratic cost.
MAX_CHECKED_READS = 8
# The server's limits for the range conditions of one transaction.
MAX_PAGES, MAX_SCANNED_KEYS = 100, 10_000

# The error stands for the unknown TTL of a value that is too large for a transaction to read.
_Ttl = float | RefusedError | None


class _State(NamedTuple):
    value: bytes | None
    ttl: _Ttl
    seen_at: float
    # The metadata of a buffered put.
    meta: bytes | None = None

    def time_left(self) -> float | None:
        if isinstance(self.ttl, RefusedError):
            raise self.ttl
        return None if self.ttl is None else max(0, self.seen_at + self.ttl - now())

    def rewrite(self, key: bytes) -> Op:
        # Keys outlast their TTL by a moment, so frequent puts with a tiny TTL would keep a key for ever.
        ttl = self.time_left()
        return Op.delete(key) if ttl == 0 or self.value is None else Op.put(key, self.value, ttl=ttl, meta=self.meta)


def _is_unchanged(key: bytes, entry: Entry | None) -> If:
    return If.version(key, entry.version) if entry else If.absent(key)


class AsyncTransaction:
    """The reads and the buffered writes of one run of a function. See `AsyncClient.transact`.

    The first eight reads of keys show one moment, because each also checks the earlier ones. After that, a check
    follows whenever the number of reads has doubled. Only those later checks and the end of the run cover the scans.
    A failed check raises `ConflictError`, and the function runs again.
    """

    def __init__(self, transport: Transport, fences: Conditions) -> None:
        self._transport, self._fences = transport, fences
        self._states: dict[bytes, _State] = {}
        self._unchanged: dict[bytes, If] = {}
        self._pages: list[If] = []
        # The stored keys of each page.
        self._scanned: list[list[bytes]] = []
        # None stands for a put that keeps the expiry. Its TTL is computed at the commit.
        self._writes: dict[bytes, Op | None] = {}
        # The amounts for keys without a put or delete. `_states` does not include them.
        self._adds: dict[bytes, int] = {}
        # The TTL of each add that was its key's first write.
        self._add_ttls: dict[bytes, float | None] = {}
        self._reads, self._is_consistent = 0, True
        self._reading = runtime.new_mutex()
        self._has_ended = self._has_conflict = False
        # The key whose turn the next run should have.
        self._contended: bytes | None = None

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

    async def scan(
        self,
        prefix: Data | None = None,
        *,
        start: Data | None = None,
        end: Data | None = None,
        limit: int | None = None,
        reverse: bool = False,
        keys_only: bool = False,
    ) -> list[Entry]:
        """Returns up to `limit` keys of a prefix or of [start, end), within one partition.

        The result includes this run's own writes, with the version 0. The function runs again if a key is added,
        changed or deleted in the part of the range that the scan has read.
        """
        if limit is not None and limit < 1:
            raise ValueError("`limit` must be at least 1, or None")
        keys = Range(*(None if bound is None else to_bytes(bound) for bound in (prefix, start, end)))
        selection, cursor = query(prefix=prefix, start=start, end=end, keys_only=keys_only), None
        async with self._reading:
            self._check_open()
            buffered = {key: self._buffered(key) for key in (*self._writes, *self._adds) if keys.covers(key)}
            merge = Merge(buffered, limit, reverse, keys_only)
            while not merge.is_done:
                size = min(merge.wanted() or MAX_SCANNED_KEYS, MAX_SCANNED_KEYS)
                page = await read_page(
                    self._transport, selection, size, cursor, reverse=reverse, seen=True, fences=self._fences
                )
                scanned = sum(map(len, self._scanned)) + len(page.entries)
                if len(self._pages) == MAX_PAGES or scanned > MAX_SCANNED_KEYS:
                    detail = f"a transaction can scan at most {MAX_PAGES} pages and {MAX_SCANNED_KEYS} keys"
                    raise RefusedError(413, "too-large", detail)
                self._pages.append(If.unchanged(page.seen))
                self._scanned.append([to_bytes(entry.key) for entry in page.entries])
                cursor = page.cursor
                merge.feed(page.entries, is_last=cursor is None)
            return merge.entries

    def put(
        self,
        key: Data,
        value: Data,
        *,
        ttl: float | None = None,
        session: Owner = None,
        on_end: OnEnd = None,
        meta: Data | None = None,
        keep_ttl: bool = False,
    ) -> None:
        """Stores a value at the commit. See `Op.put`.

        With `keep_ttl`, a key that this run has read by name keeps its expiry, or is deleted if that has passed. `ttl`
        then applies only if the key is absent.
        """
        key, value, meta = to_bytes(key), to_bytes(value), None if meta is None else to_bytes(meta)
        if keep_ttl and (key not in self._states or session is not None or on_end is not None):
            raise ValueError("`keep_ttl` needs an earlier read of the key, and no session")
        if keep_ttl and self._states[key].value is not None:
            self._write(key, self._states[key]._replace(value=value, meta=meta), None)
        else:
            operation = Op.put(key, value, ttl=ttl, session=session, on_end=on_end, meta=meta)
            self._write(key, _State(value, ttl, now(), meta), operation)

    def delete(self, key: Data) -> None:
        """Deletes a key at the commit."""
        self._write(to_bytes(key), _State(None, None, now()), Op.delete(key))

    def add(self, key: Data, amount: int = 1, *, ttl: float | None = None) -> None:
        """Adds to a counter at the commit. This causes no conflict, unless the run also reads the key.

        `ttl` applies only if this add creates the key.
        """
        self._check_open()
        key, amount = to_bytes(key), operator.index(amount)
        if key not in self._writes:
            self._add_ttls.setdefault(key, ttl)
            self._adds[key] = int(add_to(b"%d" % self._adds.get(key, 0), amount))
        elif (state := self._states[key]).value is None:
            self.put(key, add_to(None, amount), ttl=ttl)
        else:
            value, put = add_to(state.value, amount), self._writes[key]
            self._write(key, state._replace(value=value), put and Op(put._json | {"value_base64": to_base64(value)}))

    async def _read(self, keys: list[bytes]) -> list[_State]:
        # Concurrent reads run in sequence, so that a check covers all earlier ones.
        async with self._reading:
            self._check_open()
            self._reads += 1
            must_check = self._reads <= MAX_CHECKED_READS or self._reads.bit_count() == 1
            # The check of a range takes locks, so a short run leaves it to its end.
            pages = self._pages if must_check and self._reads > MAX_CHECKED_READS else []
            missing = [key for key in dict.fromkeys(keys) if key not in self._states]
            # Cached reads count too, because inconsistent values can send the function into an endless loop.
            if missing or pages or (must_check and not self._is_consistent):
                try:
                    found = await self._fetch(missing, [*self._unchanged.values(), *pages] if must_check else [])
                except StaleReadError as error:
                    # The run ends before its writes are known, so it counts as a writer of the key.
                    self._has_conflict, self._contended = True, self._key_of_check(error.failed)
                    raise
                self._is_consistent = must_check
                for key, (entry, ttl) in zip(missing, found, strict=True):
                    self._states.setdefault(key, _State(entry.value if entry else None, ttl, now()))
                    self._unchanged[key] = _is_unchanged(key, entry)
            return [self._with_add(key, self._states[key]) for key in keys]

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

    def _with_add(self, key: bytes, state: _State) -> _State:
        if key not in self._adds:
            return state
        if state.value is None:
            state = _State(None, self._add_ttls[key], now())
        return state._replace(value=add_to(state.value, self._adds[key]))

    def _buffered(self, key: bytes) -> Buffered:
        if key in self._adds:
            return self._adds[key]
        state = self._states[key]
        return None if state.value is None else unwritten(key, state.value, state.meta or b"")

    def _write(self, key: bytes, state: _State, operation: Op | None) -> None:
        self._check_open()
        self._states[key], self._writes[key] = state, operation
        self._adds.pop(key, None)

    def _updated_keys(self) -> list[bytes]:
        """Returns the keys that this run has both read and written."""
        return self._written(chain(self._unchanged, *self._scanned))

    def _written(self, keys: Iterable[bytes]) -> list[bytes]:
        return [key for key in keys if key in self._writes or key in self._adds]

    def _key_of_check(self, index: int) -> bytes | None:
        return list(self._unchanged)[index] if index < len(self._unchanged) else None

    async def _commit(self, writes: list[Op], when: list[If]) -> bool:
        """Returns false if a read is outdated."""
        # A single page shows one moment by itself.
        if len(self._pages) == 1 and not (writes or when or self._unchanged):
            return True
        conditions = [*when, *self._unchanged.values(), *self._pages]
        if (failed := (await commit(self._transport, writes, conditions, fences=self._fences)).failed) is None:
            return True
        if failed < len(when):
            raise ConditionFailedError(f"when[{failed}] is false")
        if writes:
            keys = [*([key] for key in self._unchanged), *self._scanned][failed - len(when)]
            self._contended = next(iter(self._written(keys)), None)
        return False

    def _operations(self) -> list[Op]:
        writes = [operation or self._states[key].rewrite(key) for key, operation in self._writes.items()]
        return writes + [Op.add(key, amount, ttl=self._add_ttls[key]) for key, amount in self._adds.items()]

    def _check_open(self) -> None:
        if self._has_ended:
            raise RuntimeError("the transaction ended when its function returned")


def _may_stem_from_reads(error: Exception) -> bool:
    """Values from different moments can cause an exception that no real state would cause, but not an outage."""
    return not isinstance(error, UnavailableError | UnknownOutcomeError)


async def transact(
    transport: Transport, turns: Turns, function: Callable[[AsyncTransaction], Awaitable[T]], when: Conditions
) -> T:
    deadline, runs = now() + transport.timeout, 0
    place: Place | None = None
    try:
        while now() < deadline:
            txn = AsyncTransaction(transport, when)
            runs += 1
            try:
                try:
                    value = await function(txn)
                finally:
                    txn._has_ended = True
            except Exception as error:
                if not txn._has_conflict and (not _may_stem_from_reads(error) or await txn._commit([], [])):
                    raise
            else:
                # A run that has waited for a turn commits even if that has ended, or a slow function never would.
                if place is None and not txn._has_conflict and now() < deadline:
                    txn._contended = turns.contended(txn._updated_keys())
                may_commit = not txn._has_conflict and txn._contended is None
                if may_commit and await txn._commit(txn._operations(), when.steps):
                    return value
            if not (place and place.key == txn._contended and place.has_turn()):
                turns.leave(place)
                place = None if txn._contended is None else Place(txn._contended)
                if place:
                    await turns.wait(place, lambda: min(deadline - now(), when.time_left()))
                    when.check()
                    continue
            # A pause that grew with the losses would favour newcomers.
            await runtime.sleep(backoff(0))
    finally:
        turns.leave(place)
    raise ConflictError(f"other clients changed the transaction's keys during all {runs} runs")
