"""Waits for one socket with the functions that the platform, gevent or eventlet provides."""

import select
import socket


def is_ready(stream: socket.socket, to_write: bool, timeout: float) -> bool:
    """Returns whether the socket can be used, or has failed, within the timeout."""
    descriptor = stream.fileno()
    # The functions are looked up at each call, because a library of green threads may replace them after the import.
    if hasattr(select, "poll"):
        # Unlike select, poll accepts any number as a descriptor.
        poll = select.poll()
        poll.register(descriptor, select.POLLOUT if to_write else select.POLLIN)
        return bool(poll.poll(timeout * 1000))
    # Windows reports a failed connection only in the third list.
    lists = ([], [descriptor], [descriptor]) if to_write else ([descriptor], [], [])
    return any(select.select(*lists, timeout))
