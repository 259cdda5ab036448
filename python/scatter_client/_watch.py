"""Watches that resume after failures, and mirrors built on them."""

import json
import logging
import time
from collections.abc import Generator, Iterator
from contextlib import closing
from typing import Literal, NamedTuple, cast

import httpx

from ._rows import Json, to_entry
from ._transport import Failure, Transport, backoff

# A server writes to an idle watch every 3 s.
MAX_SILENCE = 15.0
# A server that is cut off from the cluster sends only comments. A healthy one sends an event after at most three.
MAX_COMMENTS = 10
Kind = Literal["reset", "changes", "live", "progress"]


class Change(NamedTuple):
    """A put, or a delete if `value` is None."""

    key: str
    version: int
    value: bytes | None


class Event(NamedTuple):
    """After "reset", forget all keys: the current ones follow until "live". `id` resumes a watch after this event."""

    kind: Kind
    id: str
    changes: list[Change]


def _change(row: Json) -> Change:
    key, version, value = to_entry(row)
    return Change(key, version, None if "deleted" in row else value)


def _messages(reply: httpx.Response, can_fail_over: bool) -> Iterator[dict[str, str]]:
    """Yields the fields of each complete server-sent event."""
    fields: dict[str, str] = {}
    comments = 0
    for line in reply.iter_lines():
        if line.startswith(":"):
            comments += 1
            if can_fail_over and comments >= MAX_COMMENTS:
                raise httpx.ReadError("the server reports no progress")
        elif line:
            name, _, value = line.partition(":")
            fields[name] = value.strip()
        elif "data" in fields:
            yield fields
            fields, comments = {}, 0


def watch(transport: Transport, path: str, after: str) -> Generator[Event, None, None]:
    failures, timeout = 0, httpx.Timeout(transport.attempt_timeout, read=MAX_SILENCE)
    untrusted: set[str] = set()
    while True:
        server, headers = transport.server, transport.credentials() | ({"Last-Event-ID": after} if after else {})
        failure = Failure.of_connection(httpx.ReadError("the stream ended"))
        try:
            with transport.http.stream("GET", server + path, headers=headers, timeout=timeout) as reply:
                if not reply.is_success:
                    reply.read()
                    failure = Failure.of_reply(reply)
                for message in _messages(reply, len(transport.servers) > 1) if reply.is_success else ():
                    data = json.loads(message["data"])
                    if message["event"] == "closed":
                        # An expired token may have been renewed. If not, the next request is refused.
                        if data["status"] != 401:
                            failure = Failure.of_problem(data)
                        break
                    after, failures, untrusted = message["id"], 0, set()
                    yield Event(cast(Kind, message["event"]), after, [_change(row) for row in data.get("changes", [])])
        except httpx.RequestError as error:
            failure = Failure.of_connection(error)
        transport.fail_over(server, failure, untrusted)
        if failures == 0:
            logging.getLogger("scatter_client").warning("the watch is reconnecting (%s: %s)", server, failure.error)
        failures += 1
        time.sleep(failure.retry_after + backoff(failures))


def mirror(events: Generator[Event, None, None], prefix: str) -> Generator[dict[str, bytes], None, None]:
    state: dict[str, bytes] = {}
    is_complete = False
    with closing(events):
        for event in events:
            if event.kind == "reset":
                state, is_complete = {}, False
            for key, _, value in event.changes:
                if value is None:
                    state.pop(key.removeprefix(prefix), None)
                else:
                    state[key.removeprefix(prefix)] = value
            if event.changes if is_complete else event.kind == "live":
                is_complete = True
                yield dict(sorted(state.items()))
