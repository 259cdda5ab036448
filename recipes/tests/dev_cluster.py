"""Starts the cluster of `make run`, splits and merges its groups, and kills its nodes."""

import json
import os
import select
import signal
import subprocess
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException

from harness import PROGRAMS, TIMEOUT, TOP, Process, Terminal, until


def free_offset() -> int:
    return int(subprocess.check_output([TOP / "scripts/free-offset.py"]))


def run_script(terminal: Terminal, name: str, *arguments: str, **variables: str) -> Process:
    """Starts a script for the cluster in the terminal's directory. It gets SIGTERM when the terminal closes."""
    with suppress(FileExistsError):
        (terminal.directory / "debug").symlink_to(PROGRAMS)
    process = terminal.start(
        TOP / "scripts" / name,
        *arguments,
        CARGO_TARGET_DIR=str(terminal.directory),
        RUN_DATA=str(terminal.directory / "data"),
        RUN_PORT_OFFSET=str(terminal.offset),
        SCATTER_POLICY__MERGE="false",
        SCATTER_POLICY__SPLIT="false",
        **variables,
    )
    terminal.callback(process.wait)
    terminal.callback(process.child.terminate)
    return process


def send(port: int, method: str, path: str, body: bytes = b"", **headers: str) -> tuple[int, str]:
    """Returns the status and the body of the reply. The status is 0 if the connection fails."""
    try:
        with closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)) as connection:
            connection.request(method, path, body, {name.replace("_", "-"): value for name, value in headers.items()})
            reply = connection.getresponse()
            return reply.status, reply.read().decode()
    except (ConnectionError, HTTPException):
        return 0, ""


def group_of(terminal: Terminal, key: str) -> str:
    return str(json.loads(terminal.run("lookup", key, "-o", "json"))["group"])


def split(terminal: Terminal, key: str) -> None:
    until(lambda: terminal.scatterctl("split", group_of(terminal, key), "--key", key).wait() == 0, "a split")


def merge(terminal: Terminal, key: str) -> None:
    flags = ["--side", "predecessor", "--yes"]
    until(lambda: terminal.scatterctl("merge", group_of(terminal, key), *flags).wait() == 0, "a merge")


def kill_node(cluster: Terminal, number: int, how: signal.Signals = signal.SIGKILL) -> None:
    """Sends a signal to a node, and waits until it has exited."""
    pid = int((cluster.directory / f"data/node-{number}.pid").read_text())
    with os.fdopen(os.pidfd_open(pid)) as process:
        os.kill(pid, how)
        assert select.select([process], [], [], TIMEOUT)[0], "the node did not exit"


def restart_node(cluster: Terminal, number: int) -> None:
    port = 7100 + number + cluster.offset
    run_script(cluster, "run.sh", "node", str(number))
    until(lambda: send(port, "GET", "/readyz")[0] == 200, "the node's start")
