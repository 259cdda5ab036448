"""Converts keys, values and durations to and from their forms in the HTTP API."""

import base64
import math
from collections.abc import Iterable
from typing import Any, NamedTuple
from urllib.parse import quote, urlencode

Data = str | bytes
Json = dict[str, Any]


class Entry(NamedTuple):
    """A key that exists. Bytes of the key that are not UTF-8 appear as surrogates, as in file names."""

    key: str
    version: int
    value: bytes


class Size(NamedTuple):
    """An amount of storage. In a limit, None means unlimited."""

    keys: int | None
    bytes: int | None


class Usage(NamedTuple):
    """The storage that a prefix uses. `exceeded` is true if that has reached the prefix's quota, `limit`."""

    keys: int
    bytes: int
    exact: bool
    limit: Size
    exceeded: bool


def to_bytes(data: Data) -> bytes:
    if isinstance(data, str):
        return data.encode(errors="surrogateescape")
    if isinstance(data, bytes):
        return data
    raise TypeError(f"keys and values must be str or bytes, not {type(data).__name__}")


def to_keys(keys: Iterable[Data]) -> list[bytes]:
    if isinstance(keys, str | bytes):
        raise TypeError("expected a list of keys, not one key")
    return [to_bytes(key) for key in keys]


def to_text(data: Data) -> str:
    return to_bytes(data).decode(errors="surrogateescape")


def to_base64(data: Data) -> str:
    return base64.b64encode(to_bytes(data)).decode()


def to_entry(row: Json) -> Entry:
    def field(name: str) -> bytes:
        return to_bytes(row[name]) if name in row else base64.b64decode(row.get(f"{name}_base64", ""))

    return Entry(to_text(field("key")), row["version"], field("value"))


def to_size(fields: Json | None) -> Size:
    return Size(fields.get("keys"), fields.get("bytes")) if fields else Size(None, None)


def to_usage(reply: Json) -> Usage:
    limit = to_size(reply.get("limit"))
    return Usage(reply["keys"], reply["bytes"], reply["exact"], limit, bool(reply.get("exceeded")))


def to_ttl(row: Json | None) -> float | None:
    """Returns the seconds that a row has left."""
    return None if row is None or row.get("ttl_ms") is None else int(row["ttl_ms"]) / 1000


def milliseconds(seconds: float | None) -> int | None:
    return None if seconds is None else math.ceil(seconds * 1000)


def query(**parameters: Data | bool | None) -> str:
    """Encodes the parameters that are neither None nor False."""
    pairs = [
        (name, b"true" if value is True else to_bytes(value))
        for name, value in parameters.items()
        if value is not None and value is not False
    ]
    return urlencode(pairs, quote_via=quote)
