"""Shows a transaction's buffered writes in the results of its reads."""

import re
from collections.abc import Mapping
from typing import NamedTuple

from ._errors import RefusedError
from ._rows import Entry, to_bytes, to_text, with_row

# A buffered put, the amount of a buffered add, or None for a delete.
Buffered = Entry | int | None


def add_to(value: bytes | None, amount: int) -> bytes:
    """Adds to a counter as the server does, and fails with the same error."""
    if value is None or re.fullmatch(rb"[+-]?[0-9]{1,4000}", value):
        number = int(value or 0)
        if all(-(2**63) <= it < 2**63 for it in (number, number + amount)):
            return b"%d" % (number + amount)
    raise RefusedError(409, "add-failed", "the value or the sum is not a 64-bit integer")


def unwritten(key: bytes, value: bytes, meta: bytes = b"") -> Entry:
    """Returns the entry of a buffered write, which has no version yet."""
    return with_row(Entry(to_text(key), 0, value), {"bytes": len(value), "meta": meta})


class Range(NamedTuple):
    """A prefix, or [start, end). A missing or empty bound is the end of the other bound's partition."""

    prefix: bytes | None
    start: bytes | None
    end: bytes | None

    def covers(self, key: bytes) -> bool:
        if self.prefix:
            return key.startswith(self.prefix)
        partition = (self.start or self.end or b"").partition(b"/")[0] + b"/"
        return key.startswith(partition) and (self.start or b"") <= key and (not self.end or key < self.end)


class Merge:
    """Builds `entries` from the pages of one scan, and from the buffered writes in its range."""

    def __init__(self, buffered: Mapping[bytes, Buffered], limit: int | None, reverse: bool, keys_only: bool) -> None:
        self.entries: list[Entry] = []
        self.is_done = False
        # The writes that no page has reached yet.
        self._ahead = dict(buffered)
        self._limit, self._reverse, self._keys_only = limit, reverse, keys_only

    def wanted(self) -> int | None:
        """Returns the number of stored keys that certainly completes the scan, or None if it needs all."""
        if self._limit is None:
            return None
        return self._limit - len(self.entries) + sum(write is None for write in self._ahead.values())

    def feed(self, page: list[Entry], is_last: bool) -> None:
        stored = {to_bytes(entry.key): entry for entry in page}
        keys = sorted(stored.keys() | self._ahead.keys(), reverse=self._reverse)
        if not is_last:
            # The next page may have keys before a write that lies beyond this one.
            del keys[keys.index(to_bytes(page[-1].key)) + 1 if page else 0 :]
        for key in keys:
            entry = self._show(key, stored.get(key)) if key in self._ahead else stored[key]
            if entry is not None:
                self.entries.append(entry)
            if len(self.entries) == self._limit:
                break
        self.is_done = is_last or len(self.entries) == self._limit

    def _show(self, key: bytes, stored: Entry | None) -> Entry | None:
        write = self._ahead.pop(key)
        if isinstance(write, int):
            if self._keys_only and stored:
                return stored
            write = (
                unwritten(key, add_to(stored.value, write), stored.meta) if stored else unwritten(key, b"%d" % write)
            )
        return with_row(write._replace(value=b""), write._row) if write and self._keys_only else write
