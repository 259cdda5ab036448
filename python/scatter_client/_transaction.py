"""Optimistic transactions: a function's writes are committed if none of its reads has changed."""

import time
from collections.abc import Callable
from typing import TypeVar

from ._errors import ConditionFailedError, ConflictError, ScatterError
from ._rows import Data, Entry, to_bytes
from ._steps import If, Op, commit
from ._transport import Transport, backoff, now

T = TypeVar("T")


class Transaction:
    """The reads and the buffered writes of one run of a function. See `Client.transact`."""

    def __init__(self, read: Callable[[Data], Entry | None]) -> None:
        self._read = read
        self._values: dict[bytes, bytes | None] = {}
        self._unchanged: list[If] = []
        self._writes: dict[bytes, Op] = {}
        self._has_ended = False

    def get(self, key: Data) -> bytes | None:
        """Returns the value, including this run's own writes, or None if the key is absent."""
        self._check_open()
        key = to_bytes(key)
        if key not in self._values:
            entry = self._read(key)
            self._values[key] = entry.value if entry else None
            self._unchanged.append(If.version(key, entry.version) if entry else If.absent(key))
        return self._values[key]

    def put(self, key: Data, value: Data, *, ttl: float | None = None, session: str | None = None) -> None:
        """Stores a value at the commit. See `Op.put`."""
        self._write(to_bytes(key), to_bytes(value), Op.put(key, value, ttl=ttl, session=session))

    def delete(self, key: Data) -> None:
        """Deletes a key at the commit."""
        self._write(to_bytes(key), None, Op.delete(key))

    def _write(self, key: bytes, value: bytes | None, operation: Op) -> None:
        self._check_open()
        self._values[key], self._writes[key] = value, operation

    def _check_open(self) -> None:
        if self._has_ended:
            raise RuntimeError("the transaction ended when its function returned; do not use async or a generator")


def transact(
    transport: Transport, read: Callable[[Data], Entry | None], function: Callable[[Transaction], T], when: list[If]
) -> T:
    deadline, runs = now() + transport.timeout, 0
    while now() < deadline:
        txn = Transaction(read)
        try:
            value = function(txn)
        except Exception as error:
            # Values from different moments can cause an exception that no real state would cause.
            if isinstance(error, ScatterError) or commit(transport, [], txn._unchanged):
                raise
        else:
            failed = commit(transport, txn._writes.values(), when + txn._unchanged).failed
            if failed is None:
                return value
            if failed < len(when):
                raise ConditionFailedError(f"when[{failed}] is false")
        finally:
            txn._has_ended = True
        time.sleep(backoff(runs))
        runs += 1
    raise ConflictError(f"other clients changed the transaction's keys during all {runs} runs")
