"""green_program.py LIBRARY ORDER PID: uses the client with green threads. PID is the first server, which it kills."""

import importlib
import os
import signal
import socket
import sys
import threading
import time
from contextlib import suppress

library, order, first_server = sys.argv[1:]
if order == "import first":
    importlib.import_module("scatter_client")
if library == "gevent":
    importlib.import_module("gevent.monkey").patch_all()
else:
    importlib.import_module("eventlet").monkey_patch()

from concurrent.futures import ThreadPoolExecutor  # noqa: E402

from scatter_client import Client, Transaction, UnavailableError, UnknownOutcomeError  # noqa: E402


def write_to_a_hung_server(client: Client) -> None:
    """The write fills the socket's buffers, and ends only if another green thread gets to kill the server."""
    client.get("green/a")
    os.kill(int(first_server), signal.SIGSTOP)
    threading.Timer(1, os.kill, (int(first_server), signal.SIGKILL)).start()
    try:
        client.put("green/a", b"x" * (12 << 20))
    except UnknownOutcomeError as error:
        assert "too-large" in str(error), error


def leave_a_silent_server() -> None:
    with socket.socket() as server:
        server.bind(("127.0.0.1", 0))
        server.listen()
        for scheme in ("http", "https"):
            silent = Client(f"{scheme}://127.0.0.1:{server.getsockname()[1]}", timeout=0.2)
            with silent, suppress(UnavailableError):
                silent.get("green/a")


def close_a_watch(client: Client, pool: ThreadPoolExecutor) -> None:
    states = client.mirror("green/")
    assert next(states) == {}
    change = pool.submit(next, states)
    client.put("green/a", b"x" * 500_000)
    assert change.result() == {"a": b"x" * 500_000}
    rest = pool.submit(list, states)
    while not states._reading.locked():
        time.sleep(0.01)
    states.close()
    assert rest.result() == []


def share_a_lock_and_a_transaction(client: Client, pool: ThreadPoolExecutor) -> None:
    def read(txn: Transaction) -> list[bytes | None]:
        return list(pool.map(txn.get, "abc"))

    def count(_: int) -> int:
        with client.session(1000) as session, session.lock("locks/green") as lock:
            assert not session.lost.wait(0.01)
            return client.add("rounds", when=[lock.held])

    assert sorted(pool.map(count, range(3))) == [1, 2, 3]
    assert client.transact(read) == [None] * 3


with Client(timeout=300, attempt_timeout=29) as client, ThreadPoolExecutor(3) as pool:
    write_to_a_hung_server(client)
    leave_a_silent_server()
    close_a_watch(client, pool)
    share_a_lock_and_a_transaction(client, pool)
