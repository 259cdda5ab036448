"""Runs a cluster under load, scraped by the Prometheus of `make monitor`."""

import contextlib
import http.client
import json
import math
import os
import signal
import subprocess
import threading
import time
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from watched import TOP

# Seconds to wait for any one condition.
TIMEOUT = 90


def until(what: str, found: Callable[[], Any], limit: float = TIMEOUT) -> Any:
    """Polls until `found` returns a truthy value, and returns that value."""
    end = time.monotonic() + limit
    while not (result := found()):
        if time.monotonic() > end:
            pytest.fail(f"timed out after {limit} s waiting for: {what}")
        time.sleep(0.5)
    return result


@dataclass(frozen=True)
class Cluster:
    """A `scatterctl dev` cluster that Prometheus scrapes."""

    offset: int
    scatterctl: Path

    def url(self, port: int, path: str = "") -> str:
        return f"http://127.0.0.1:{port + self.offset}{path}"

    def programs(self) -> dict[str, str]:
        """Returns the metrics URL of each program."""
        ports = {"node": 7101, "gateway": 8080, "admin": 8081}
        return {name: self.url(port, "/metrics") for name, port in ports.items()}

    def api(self, path: str, **query: str) -> dict | list:
        """Calls the Prometheus API and returns the response data."""
        with urllib.request.urlopen(self.url(9090, f"/api/v1/{path}?{urllib.parse.urlencode(query)}")) as reply:
            return json.load(reply)["data"]

    def values(self, expression: str) -> list[float]:
        """Evaluates a PromQL expression and returns its values, without NaNs."""
        found = [float(one["value"][1]) for one in self.api("query", query=expression)["result"]]
        return [value for value in found if not math.isnan(value)]

    def run_scatterctl(self, *words: str) -> str:
        """Runs scatterctl and returns its output, which is empty if the operation was rejected."""
        command = [self.scatterctl, "--admin", self.url(8081), *words]
        return subprocess.run(command, capture_output=True, text=True, check=False).stdout

    def load(self, done: threading.Event) -> None:
        """Sends sequential writes, reads, deletes and transactions until `done` is set."""
        transaction = json.dumps({"then": [{"op": "add", "key": f"counter-{number}", "by": 1} for number in range(8)]})
        while not done.is_set():
            with contextlib.suppress(OSError, http.client.HTTPException):
                connection = http.client.HTTPConnection("127.0.0.1", 8080 + self.offset, timeout=10)
                for number in range(2000):
                    method = ("PUT", "GET", "GET", "DELETE" if number % 40 == 3 else "GET")[number % 4]
                    connection.request(method, f"/v1/kv/key-{number // 4 % 50}", "v" * 256 if method == "PUT" else None)
                    connection.getresponse().read()
                    if number % 20 == 0:
                        connection.request("POST", "/v1/txn", transaction, {"Content-Type": "application/json"})
                        connection.getresponse().read()
                    if done.wait(0.002):
                        break
                connection.close()


@contextlib.contextmanager
def running(command: list, log: Path, **variables: str) -> Iterator[subprocess.Popen]:
    """Runs a program and stops it with SIGTERM when the block ends."""
    with log.open("w") as out:
        process = subprocess.Popen(command, stdout=out, stderr=out, cwd=TOP, env={**os.environ, **variables})
    try:
        yield process
    finally:
        process.send_signal(signal.SIGTERM)
        process.wait(30)
