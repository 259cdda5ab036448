"""Looks up host names in threads, so that a caller can stop waiting and needs no free thread of an executor."""

import os
import socket
import threading
from collections import deque
from typing import Any

from ._servers import Server

MAX_FAILED_ADDRESSES = 64

# A result of `getaddrinfo`.
Address = tuple[Any, ...]


class Lookup:
    """One lookup of a server's addresses. `outcome` is None until it has finished."""

    def __init__(self, server: Server) -> None:
        self.outcome: list[Address] | OSError | None = None
        self.process = os.getpid()
        self._run(server, socket.AI_NUMERICHOST)
        if isinstance(self.outcome, OSError):
            self.outcome = None
            try:
                threading.Thread(target=self._run, args=(server, 0), name="scatter-lookup", daemon=True).start()
            except RuntimeError:
                # An exiting interpreter starts no threads.
                self._run(server, 0)

    def _run(self, server: Server, flags: int) -> None:
        try:
            self.outcome = list(socket.getaddrinfo(server.host, server.port, type=socket.SOCK_STREAM, flags=flags))
        except OSError as error:
            self.outcome = error


class Resolver:
    """Lets all new connections to a server share the lookup that is running, and remembers failed addresses."""

    def __init__(self, server: Server) -> None:
        self._server = server
        self._latest: Lookup | None = None
        self._failed: deque[Address] = deque(maxlen=MAX_FAILED_ADDRESSES)

    def look_up(self) -> Lookup:
        if self._latest is None or self._latest.outcome is not None or self._latest.process != os.getpid():
            self._latest = Lookup(self._server)
        return self._latest

    def note_failure(self, address: Address) -> None:
        self._failed.append(address)

    def rank(self, addresses: list[Address]) -> list[Address]:
        """Moves the failed addresses to the end, with the latest failure last."""
        order = {address: position for position, address in enumerate(self._failed.copy())}
        return sorted(addresses, key=lambda address: order.get(address, -1))
