#!/usr/bin/env python3
"""Prints an offset for `scatterctl dev --ports` at which five nodes, gateway, admin and Prometheus can listen.

All ports lie below 32768. From there on Linux gives them to outgoing connections, and a port that one of those
has used cannot be listened on for a minute, though nobody answers there.
"""

import contextlib
import random
import socket
import sys

PORTS = [*range(7001, 7006), *range(7101, 7106), 8080, 8081, 9090]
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
