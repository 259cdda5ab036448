"""Sessions, their keep-alives, and locks."""

import math
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from ._errors import LockLostError, NotAppliedError, RefusedError, ScatterError, SessionLostError
from ._rows import Data, milliseconds, query, to_bytes, to_text
from ._steps import If, Op, commit
from ._transport import Transport, now

# A session is trusted for this share of the TTL, counted from sending the last successful keep-alive.
TRUSTED_SHARE = 0.9
# A waiter joins the lock's queue again after this many seconds.
MAX_LOCK_WAIT = 30.0


class Lock(NamedTuple):
    """An acquired lock. `token` is the fencing token, which is higher for each new holder."""

    key: str
    token: int

    @property
    def held(self) -> If:
        """A condition that rejects the writes of a holder that has lost the lock."""
        return If.version(self.key, self.token)


class Session:
    """A lease from `Client.session`. The event `lost` is set once it may have ended."""

    def __init__(self, transport: Transport, ttl: float) -> None:
        self.id: str = transport.call("POST", f"/v1/sessions?ttl={milliseconds(ttl)}ms").json()["id"]
        self.lost = threading.Event()
        self._transport, self._ttl, self._path = transport, ttl, f"/v1/sessions/{self.id}"
        self._cause = "no keep-alive succeeded in time"
        # The creation may have been retried for longer than the TTL, so the trusted time starts with a keep-alive.
        self._renewed = now()
        self._renew()

    def check(self) -> None:
        """Raises `SessionLostError` if the session may have ended. Unlike `lost`, it notices a pause at once."""
        if self.lost.is_set() or self._trusted_time() <= 0:
            self.lost.set()
            raise SessionLostError(f"session {self.id} is lost: {self._cause}")

    @contextmanager
    def lock(self, key: Data, value: Data = "", *, timeout: float = math.inf) -> Iterator[Lock]:
        """Holds a lock during the block. Raises `TimeoutError` if it is still taken after `timeout` seconds.

        The lock is not reentrant. If the client cannot tell whether it still holds the lock, it gives up the session,
        so that the lock expires.
        """
        lock = Lock(to_text(key), self._acquire(key, to_bytes(value), now() + timeout))
        was_taken_away = False
        try:
            self.check()
            yield lock
        finally:
            try:
                was_taken_away = not commit(self._transport, [Op.delete(key)], [lock.held])
            except BaseException as error:
                self._give_up(f"the lock {key!r} could not be released: {error}")
                if not isinstance(error, ScatterError):
                    raise
        self.check()
        if was_taken_away:
            raise LockLostError(f"the lock {key!r} was deleted or replaced")

    def _acquire(self, key: Data, value: bytes, deadline: float) -> int:
        while True:
            self.check()
            wait = max(0, min(MAX_LOCK_WAIT, deadline - now()))
            path = "/v1/kv/?" + query(key=key, session=self.id, wait=f"{milliseconds(wait)}ms" if wait else None)
            try:
                reply = self._transport.call(
                    "PUT", path, value, headers={"If-None-Match": "*"}, is_write=True, wait=wait
                )
                return int(reply.headers["ETag"].removeprefix("W/").strip('"'))
            except RefusedError as error:
                if error.kind == "session-not-found":
                    self._give_up(str(error))
                elif error.kind != "condition-failed":
                    raise
                elif now() >= deadline:
                    raise TimeoutError(f"the lock {key!r} is taken") from None
            except BaseException as error:
                if not isinstance(error, NotAppliedError):
                    self._give_up(f"the request for the lock {key!r} has an unknown outcome")
                raise

    def _trusted_time(self) -> float:
        return self._renewed + self._ttl * TRUSTED_SHARE - now()

    def _renew(self) -> None:
        sent = now()
        # Short attempts leave time to replace a server that hangs.
        self._transport.call("PUT", self._path, timeout=self._trusted_time(), attempt_timeout=self._ttl / 5)
        self._renewed = sent

    def _keep_alive(self) -> None:
        try:
            while not self.lost.wait(self._renewed + self._ttl / 3 - now()):
                self.check()
                self._renew()
        except Exception as error:
            self._give_up(str(error))

    def _give_up(self, cause: str) -> None:
        if not self.lost.is_set():
            self._cause = cause
            self.lost.set()


@contextmanager
def open_session(transport: Transport, ttl: float) -> Iterator[Session]:
    session = Session(transport, ttl)
    threading.Thread(target=session._keep_alive, name="scatter-keep-alive", daemon=True).start()
    try:
        yield session
        session.check()
    finally:
        session._give_up("its block has ended")
        # If this request fails, the session expires.
        with suppress(ScatterError):
            transport.call("DELETE", session._path, timeout=min(ttl, transport.timeout))
