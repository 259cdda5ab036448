"""Keeps DNS records stale for as long as a scenario needs, so that no cache timeout decides its result."""

import contextlib
import os
import socket
import threading
from collections.abc import Iterator
from pathlib import Path

from cluster.commands import until

_lock = threading.Lock()
_records: set[tuple[str, str]] = set()


def _toggle(records: dict[str, str]) -> None:
    hosts = Path(os.environ["KUBERNETES_STATE"], "hosts")
    with _lock:
        _records.symmetric_difference_update(records.items())
        hosts.with_suffix(".new").write_text("".join(f"{address} {name}\n" for name, address in _records))
        hosts.with_suffix(".new").replace(hosts)


def _resolve(records: dict[str, str]) -> bool:
    try:
        return all(socket.gethostbyname(f"{name}.") == address for name, address in records.items())
    except socket.gaierror:
        return False


@contextlib.contextmanager
def pinned(records: dict[str, str]) -> Iterator[None]:
    """Resolves these names to these addresses throughout the block."""
    _toggle(records)
    try:
        until("DNS returns the pinned records", lambda: _resolve(records))
        yield
        assert _resolve(records), "the records did not stay pinned"
    finally:
        _toggle(records)
