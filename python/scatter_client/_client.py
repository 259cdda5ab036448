"""The client's configuration and its public calls."""

import os
import ssl
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Self, TypeVar

from ._errors import ConditionFailedError, RefusedError
from ._rows import Data, Entry, query, to_entry, to_text
from ._session import Session, open_session
from ._steps import If, Op, Result, commit
from ._transaction import Transaction, transact
from ._transport import Transport
from ._watch import Event, mirror, watch

T = TypeVar("T")


def _default_token() -> str:
    file = os.environ.get("SCATTER_TOKEN_FILE")
    return Path(file).read_text() if file else os.environ.get("SCATTER_TOKEN", "")


class Client:
    """A connection pool for one cluster, which threads may share. All durations are in seconds.

    A write is applied at most once. If it fails, it raises `NotAppliedError` or `UnknownOutcomeError`.

    Args:
        servers: URLs of gateways or nodes, as a list or separated by commas. The default is $SCATTER_GATEWAY.
        token: A token, or a function that returns one. The default is from $SCATTER_TOKEN_FILE or $SCATTER_TOKEN.
        authority: A PEM file of root CAs, or an SSL context. The default is $SCATTER_AUTHORITY, or the system's CAs.
        timeout: The time for one request with its retries, at most 300.
        attempt_timeout: The time after which a silent server is replaced by the next.
    """

    def __init__(
        self,
        servers: str | Sequence[str] | None = None,
        *,
        token: str | Callable[[], str] = _default_token,
        authority: str | Path | ssl.SSLContext | None = None,
        timeout: float = 30,
        attempt_timeout: float = 5,
    ) -> None:
        if servers is None:
            servers = os.environ.get("SCATTER_GATEWAY") or "http://127.0.0.1:8080"
        if isinstance(servers, str):
            servers = servers.split(",")
        if not isinstance(authority, ssl.SSLContext):
            file = authority or os.environ.get("SCATTER_AUTHORITY")
            try:
                authority = ssl.create_default_context(cafile=file)
            except OSError as error:
                raise ValueError(f"cannot load root CAs from {file}: {error}") from error
        source = token if callable(token) else lambda: token
        self._transport = Transport(servers, source, authority, timeout, attempt_timeout)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the connections."""
        self._transport.http.close()

    def get(self, key: Data) -> Entry | None:
        """Reads a key linearizably. Returns None if it is absent."""
        try:
            reply = self._transport.call("GET", "/v1/kv/?" + query(key=key))
        except RefusedError as error:
            if error.kind == "key-not-found":
                return None
            raise
        # A proxy that compresses the value marks the ETag as weak.
        return Entry(to_text(key), int(reply.headers["ETag"].removeprefix("W/").strip('"')), reply.content)

    def put(
        self, key: Data, value: Data, *, when: Iterable[If] = (), ttl: float | None = None, session: str | None = None
    ) -> int:
        """Runs `Op.put` and returns the new version, or raises `ConditionFailedError`."""
        return self._write(Op.put(key, value, ttl=ttl, session=session), when).version

    def delete(self, key: Data, *, when: Iterable[If] = ()) -> bool:
        """Deletes a key and returns whether it existed, or raises `ConditionFailedError`."""
        return bool(self._write(Op.delete(key), when).results[0]["deleted"])

    def add(self, key: Data, amount: int = 1, *, when: Iterable[If] = (), ttl: float | None = None) -> int:
        """Runs `Op.add` and returns the new number, or raises `ConditionFailedError`."""
        return int(self._write(Op.add(key, amount, ttl=ttl), when).results[0]["number"])

    def _write(self, operation: Op, when: Iterable[If]) -> Result:
        if result := self.commit([operation], when=when):
            return result
        raise ConditionFailedError(f"when[{result.failed}] is false")

    def commit(self, operations: Iterable[Op], *, when: Iterable[If] = ()) -> Result:
        """Applies the operations atomically if all conditions hold. Otherwise the result is false."""
        return commit(self._transport, operations, when)

    def transact(self, function: Callable[[Transaction], T], *, when: Iterable[If] = ()) -> T:
        """Runs `function`, commits its writes, and returns its result. An exception discards the writes.

        If a key that it read has changed, the function runs again, so it should have no side effects. At most one run
        commits. Raises `ConflictError` after the timeout, and `ConditionFailedError` if a condition is false.
        """
        return transact(self._transport, self.get, function, list(when))

    def scan(
        self,
        prefix: Data | None = None,
        *,
        start: Data | None = None,
        end: Data | None = None,
        reverse: bool = False,
        keys_only: bool = False,
        page_size: int = 1000,
    ) -> Iterator[Entry]:
        """Yields the keys of a prefix or of [start, end). Pages are read on demand, at different moments."""
        keys, cursor = (
            query(prefix=prefix, start=start, end=end, reverse=reverse, keys_only=keys_only, limit=str(page_size)),
            "",
        )
        while True:
            page = self._transport.call("GET", f"/v1/kv?{keys}{cursor}").json()
            yield from map(to_entry, page["keys"])
            if not page.get("cursor"):
                return
            cursor = "&" + query(cursor=page["cursor"])

    def snapshot(
        self, prefix: Data | None = None, *, start: Data | None = None, end: Data | None = None
    ) -> list[Entry]:
        """Returns the keys of a prefix or of [start, end) at one moment, up to 32 MiB."""
        path = "/v1/kv?" + query(prefix=prefix, start=start, end=end, snapshot=True)
        return [to_entry(row) for row in self._transport.call("GET", path).json()["keys"]]

    def watch(
        self, prefix: Data | None = None, *, key: Data | None = None, segment: str | None = None, after: str = ""
    ) -> Generator[Event, None, None]:
        """Yields the current state and then all changes, or else the events after the ID `after`.

        The watch resumes through outages of any length, and raises only permanent errors.
        """
        path = "/v1/watch?" + query(prefix=prefix, key=key, segment=segment, **{"from": "state"})
        return watch(self._transport, path, after)

    def mirror(self, prefix: str) -> Generator[dict[str, bytes], None, None]:
        """Yields all keys, without the prefix, and their values: at first and after each change."""
        return mirror(self.watch(prefix), prefix)

    def session(self, ttl: float = 15) -> AbstractContextManager[Session]:
        """Keeps a session alive during a block. Leaving it ends the session, or raises `SessionLostError`."""
        return open_session(self._transport, ttl)
