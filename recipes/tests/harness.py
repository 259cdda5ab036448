"""Runs a cluster, gateways and the examples of the documentation."""

import os
import re
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from pathlib import Path

TOP = Path(__file__).parents[2]
PROGRAMS = Path(os.environ.get("SCATTER_PROGRAMS", TOP / "target/debug"))
GUIDE = (TOP / "docs/how-to/coordination.md").read_text()
TIMEOUT = 90


def until(condition: Callable[[], object], goal: str) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting for: {goal}"
        time.sleep(0.1)


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Process:
    """A program in its own process group, with its standard output in a file."""

    def __init__(self, command: list[str | Path], log: Path, variables: dict[str, str]) -> None:
        self.log = log
        with log.open("w") as out:
            self.child = subprocess.Popen(
                ["env", "--default-signal=INT", *command],
                stdout=out,
                cwd=log.parent,
                env={"PATH": f"{PROGRAMS}:{os.environ['PATH']}", "HOME": str(log.parent), **variables},
                start_new_session=True,
            )

    def output(self) -> str:
        return self.log.read_text()

    def expect(self, text: str) -> None:
        until(lambda: self.child.poll() is not None or text in self.output(), text)
        assert text in self.output()

    def expect_state(self, state: dict[str, str]) -> None:
        """Waits until `state` is the last line of follow.py."""
        until(lambda: self.output().endswith(f"{state}\n"), f"{state} in {self.log}")

    def wait(self) -> int:
        return self.child.wait(TIMEOUT)

    def kill(self) -> None:
        if self.child.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(self.child.pid, signal.SIGKILL)
            self.wait()


class Terminal(ExitStack):
    """Starts programs for the cluster whose ports are shifted by `offset`, and kills them on exit."""

    def __init__(self, directory: Path, offset: int) -> None:
        super().__init__()
        self.directory, self.offset, self.started = directory, offset, 0
        self.gateway_port = 8080 + offset
        # The cluster has three nodes, so the ports of a fourth and a fifth are free.
        self.spare_ports = [port + offset for port in (7004, 7005, 7104)]

    def start(self, *command: str | Path, **variables: str) -> Process:
        self.started += 1
        process = Process(list(command), self.directory / f"{self.started}.log", variables)
        self.callback(process.kill)
        return process

    def scatterctl(self, *words: str) -> Process:
        servers = ["--gateway", f"127.0.0.1:{self.gateway_port}", "--admin", f"127.0.0.1:{8081 + self.offset}"]
        return self.start("scatterctl", *servers, *words)

    def run(self, *words: str) -> str:
        process = self.scatterctl(*words)
        assert process.wait() == 0
        return process.output()

    def python(self, name: str, *arguments: str, port: int | None = None) -> Process:
        gateway = f"http://127.0.0.1:{port or self.gateway_port}"
        variables = {"SCATTER_GATEWAY": gateway, "PYTHONPATH": str(TOP / "python")}
        return self.start(sys.executable, "-B", TOP / "recipes" / name, *arguments, **variables)

    def shell(self, heading: str, index: int = 0) -> Process:
        """Starts one of the shell examples under a heading."""
        section = GUIDE.split(f"\n## {heading}\n")[1].split("\n## ")[0]
        script = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)[index]
        gateway = f"127.0.0.1:{self.gateway_port}"
        return self.start("sh", "-ec", script.replace("127.0.0.1:8080", gateway), SCATTER_GATEWAY=gateway)

    def gateway(self, port: int, **variables: str) -> Process:
        """Starts another gateway, which the test may kill."""
        process = self.start(
            "scatter-gateway",
            SCATTER_HTTP__LISTEN=f"127.0.0.1:{port}",
            SCATTER_CLUSTER__SEEDS=f"127.0.0.1:{7001 + self.offset}",
            **variables,
        )
        until(lambda: self.start("curl", "-sf", f"http://127.0.0.1:{port}/readyz").wait() == 0, "the gateway")
        return process
