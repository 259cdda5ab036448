"""The events of a watch, and the parser of their stream."""

from collections import deque
from typing import Literal, NamedTuple

from ._rows import Details, Json, to_field, to_text, with_row

Kind = Literal["reset", "changes", "live", "whole", "progress"]
Cause = Literal["request", "expired", "session"]


class _ChangeFields(NamedTuple):
    key: str
    version: int
    value: bytes | None


class Change(_ChangeFields, Details):
    """A put, or a delete if `value` is None."""

    @property
    def cause(self) -> Cause | None:
        """The cause of a delete: a request, the key's TTL, or the end of its session. None for a put."""
        return self._row.get("deleted")


class Event(NamedTuple):
    """After "reset", forget all keys: the current ones follow until "live". `id` resumes a watch after this event."""

    kind: Kind
    id: str
    changes: list[Change]


def to_change(row: Json) -> Change:
    value = None if "deleted" in row else to_field(row, "value")
    return with_row(Change(to_text(to_field(row, "key")), row["version"], value), row)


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
