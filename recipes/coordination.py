"""Watches and sessions over Scatter's HTTP API, with only the standard library.

SCATTER_GATEWAY is the URL of a gateway, and SCATTER_TOKEN is the token if authentication is on.
"""

import base64
import json
import os
import sys
import threading
import time
import uuid
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.client import HTTPException, HTTPResponse
from typing import Any, NamedTuple
from urllib.error import HTTPError
from urllib.parse import quote, urlencode
from urllib.request import Request, urlopen

GATEWAY = os.environ.get("SCATTER_GATEWAY", "http://127.0.0.1:8080")
TOKEN = os.environ.get("SCATTER_TOKEN")
RETRY_SECONDS = 0.5
# A server writes to an idle watch every 3 s.
SILENCE_SECONDS = 15
# A client trusts its session for this share of the TTL, counted from sending the last successful keep-alive.
TRUSTED_SHARE = 0.9


class Change(NamedTuple):
    key: bytes
    version: int
    value: bytes | None  # None if the key was deleted


class Event(NamedTuple):
    kind: str
    id: str
    changes: list[Change]


class RefusedError(Exception):
    """An error response that a retry cannot fix."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


def _open(method: str, path: str, body: bytes | None, headers: dict[str, str], timeout: float) -> HTTPResponse:
    if TOKEN:
        headers = {**headers, "Authorization": f"Bearer {TOKEN}"}
    try:
        reply: HTTPResponse = urlopen(Request(GATEWAY + path, body, headers, method=method), timeout=timeout)
    except HTTPError as error:
        text = error.read().decode(errors="replace")
        # An error from a proxy has only its status.
        problem = json.loads(text) if error.headers.get_content_type() == "application/problem+json" else {}
        if problem.get("retryable") or error.code >= 500 or error.code == 429:
            raise
        raise RefusedError(error.code, text) from None
    return reply


def _call(
    method: str, path: str, body: bytes | None = None, headers: dict[str, str] | None = None, timeout: float = 60
) -> tuple[bytes, str]:
    """Repeats a request until it succeeds or `timeout` has passed. Returns the body and the ETag."""
    deadline, failure = time.monotonic() + timeout, None
    while (remaining := deadline - time.monotonic()) > 0:
        try:
            with _open(method, path, body, headers or {}, remaining) as reply:
                return reply.read(), reply.headers.get("ETag", "").strip('"')
        except (OSError, HTTPException) as error:
            failure = error
            time.sleep(max(0, min(RETRY_SECONDS, deadline - time.monotonic())))
    raise TimeoutError(f"{method} {path} timed out") from failure


def transact(conditions: list[dict[str, object]], operations: list[dict[str, object]]) -> int | None:
    """Applies the writes at most once. Returns their version, or None if a condition is false."""
    body = json.dumps({"if": conditions, "then": operations, "else": []}).encode()
    result = json.loads(_call("POST", "/v1/txn", body, {"Idempotency-Key": str(uuid.uuid4())})[0])
    return int(result["version"]) if result["succeeded"] else None


def lock(key: str, value: str, session_id: str) -> int:
    """Waits until the session holds the lock, and returns the fencing token."""
    path = f"/v1/kv/?key={quote(key)}&session={session_id}&wait=30s"
    while True:
        headers = {"If-None-Match": "*", "Idempotency-Key": str(uuid.uuid4())}
        try:
            return int(_call("PUT", path, value.encode(), headers, timeout=120)[1])
        except RefusedError as error:
            if error.status != 412:
                raise


@contextmanager
def session(ttl: int) -> Iterator[str]:
    """Keeps a session of `ttl` seconds alive during the block. Exits the process if the session may have ended."""
    done = threading.Event()

    def keep_alive(sent: float) -> None:
        try:
            while not done.wait(sent + ttl / 3 - time.monotonic()):
                deadline, sent = sent + ttl * TRUSTED_SHARE, time.monotonic()
                _call("PUT", path, timeout=deadline - sent)
        except (RefusedError, TimeoutError) as error:
            if not done.is_set():
                print(f"session lost: {error}", file=sys.stderr, flush=True)
                os._exit(1)

    session_id = json.loads(_call("POST", f"/v1/sessions?ttl={ttl}s")[0])["id"]
    path = f"/v1/sessions/{session_id}"
    # The creation may have been retried for longer than the TTL, so the trusted time starts with a keep-alive.
    sent = time.monotonic()
    _call("PUT", path, timeout=ttl * TRUSTED_SHARE)
    threading.Thread(target=keep_alive, args=(sent,), daemon=True).start()
    try:
        yield session_id
    finally:
        done.set()
        with suppress(RefusedError, TimeoutError):
            _call("DELETE", path, timeout=ttl)


def _change(row: dict[str, Any]) -> Change:
    def field(name: str) -> bytes:
        return str(row[name]).encode() if name in row else base64.b64decode(row.get(f"{name}_base64", ""))

    return Change(field("key"), row["version"], None if "deleted" in row else field("value"))


def _events(reply: HTTPResponse) -> Iterator[Event]:
    """Yields the complete events. Raises the cause of `closed`."""
    fields: dict[bytes, bytes] = {}
    for line in reply:
        if line != b"\n":
            name, _, value = line.partition(b":")
            fields[name] = value.strip()
            continue
        if fields.get(b"event") == b"closed":
            raise ConnectionError(json.loads(fields[b"data"])["detail"])
        if b"data" in fields:
            rows = json.loads(fields[b"data"]).get("changes", [])
            yield Event(fields[b"event"].decode(), fields[b"id"].decode(), [_change(row) for row in rows])
        fields = {}


def watch(after: str = "", **keys: str) -> Iterator[Event]:
    """Yields the events after the ID `after`, or else from the current state. Resumes if the connection fails."""
    path = f"/v1/watch?from=state&{urlencode(keys, quote_via=quote)}"
    while True:
        try:
            with _open("GET", path, None, {"Last-Event-ID": after} if after else {}, SILENCE_SECONDS) as reply:
                for event in _events(reply):
                    after = event.id
                    yield event
        except (OSError, HTTPException) as error:
            print(f"reconnecting: {error}", file=sys.stderr)
        time.sleep(RETRY_SECONDS)


def mirror(prefix: str) -> Iterator[dict[str, str]]:
    """Yields the prefix's keys (without the prefix) and values as text, at first and after each change."""
    state: dict[str, str] = {}
    is_complete = False
    for event in watch(prefix=prefix):
        if event.kind == "reset":
            state, is_complete = {}, False
        for key, _, value in event.changes:
            name = key.decode(errors="backslashreplace").removeprefix(prefix)
            if value is None:
                state.pop(name, None)
            else:
                state[name] = value.decode(errors="backslashreplace")
        if event.changes if is_complete else event.kind == "live":
            is_complete = True
            yield dict(sorted(state.items()))
