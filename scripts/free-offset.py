#!/usr/bin/env python3
"""Prints an offset for `scatterctl dev --ports` at which five nodes, gateway, admin, Chirp and Prometheus can listen.

All ports are below 32768, where Linux's ephemeral range starts. An ephemeral port cannot be bound for a minute after
an outgoing connection has used it, even though nothing listens there.
"""

import contextlib
import random
import socket
import sys

PORTS = [*range(7001, 7006), *range(7101, 7106), 8080, 8081, 8082, 9090]
OFFSETS = range(5_000, 20_000, 10)


def is_free(offset: int) -> bool:
    with contextlib.ExitStack() as sockets:
        try:
            for port in PORTS:
                sockets.enter_context(socket.create_server(("127.0.0.1", port + offset)))
        except OSError:
            return False
        return True


if __name__ == "__main__":
    print(next(filter(is_free, random.sample(OFFSETS, len(OFFSETS))), None) or sys.exit("no ports are free"))
