"""The events of a watch, and the parser of their stream."""

from collections import deque
from typing import Literal, NamedTuple

from ._rows import Json, to_entry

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


def to_change(row: Json) -> Change:
    key, version, value = to_entry(row)
    return Change(key, version, None if "deleted" in row else value)


class EventParser:
    """Splits a stream into server-sent events. `comments` counts the comments since the last event."""

    def __init__(self) -> None:
        self.messages: deque[dict[str, str]] = deque()
        self.comments = 0
        self._fields: dict[str, str] = {}
        self._unparsed = bytearray()

    def feed(self, data: bytes) -> None:
        self._unparsed += data
        if b"\n" not in data:
            return
        *lines, self._unparsed = self._unparsed.split(b"\n")
        for line in lines:
            if line.startswith(b":"):
                self.comments += 1
            elif line.strip():
                name, _, value = line.decode(errors="replace").partition(":")
                self._fields[name] = value.strip()
            elif "data" in self._fields:
                self.messages.append(self._fields)
                self._fields, self.comments = {}, 0
