"""Runs three voters, a spare node, a gateway and an admin server on loopback."""

import contextlib
import http.client
import json
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

TOP = Path(__file__).resolve().parents[4]
WAIT_SECONDS = 60
PORTS = {"node": 7101, "gateway": 8080, "admin": 8081}
# These policies are disabled, so that only the test's own operations change the ring.
POLICIES = ("resilience", "zones", "split", "merge", "repartition", "migrate", "leaders", "latency")


def wait_until(description: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while time.monotonic() < deadline:
        with contextlib.suppress(ConnectionError):
            if condition():
                return
        time.sleep(0.1)
    raise TimeoutError(f"timed out after {WAIT_SECONDS} s waiting for: {description}")


@dataclass
class Cluster:
    programs: Path
    offset: int
    processes: list[subprocess.Popen[bytes]]

    def address(self, port: int) -> str:
        return f"127.0.0.1:{port + self.offset}"

    def start(self, server: str, port: int, *settings: str) -> None:
        seeds = f"cluster.seeds={self.founders()}"
        flags = [f"--set={one}" for one in (f"http.listen={self.address(port)}", "log.level=error", seeds, *settings)]
        self.processes.append(subprocess.Popen([self.programs / f"scatter-{server}", *flags]))

    def founders(self) -> str:
        return ",".join(self.address(port) for port in (7001, 7002, 7003))

    def request(self, server: str, line: str, body: bytes | None = None, header: str = "") -> http.client.HTTPResponse:
        """Sends a request such as "GET /v1/ring", and retries while the status is 503."""
        method, path = line.split()
        headers = dict([header.split(": ")]) if header else {}
        deadline = time.monotonic() + WAIT_SECONDS
        while True:
            connection = http.client.HTTPConnection(self.address(PORTS[server]), timeout=WAIT_SECONDS)
            connection.request(method, path, body, headers)
            reply = connection.getresponse()
            if reply.status != 503 or time.monotonic() > deadline:
                return reply
            time.sleep(0.1)

    def get(self, server: str, path: str) -> Any:
        return json.load(self.request(server, f"GET {path}"))

    def scatterctl(self, line: str) -> subprocess.CompletedProcess[str]:
        servers = [f"--{server}={self.address(PORTS[server])}" for server in ("gateway", "admin")]
        command = [str(self.programs / "scatterctl"), *servers, "--output=json", *line.split()]
        return subprocess.run(command, input="", capture_output=True, text=True, check=False, timeout=WAIT_SECONDS)

    def node_states(self) -> list[str]:
        return [node["state"] for node in self.get("admin", "/v1/nodes")["nodes"]]

    def wait_until_settled(self) -> None:
        def is_settled() -> bool:
            ring = self.get("admin", "/v1/ring")
            return not ring["problems"] and not any(group.get("pending") for group in ring["groups"])

        wait_until("the ring has no problem and no pending operation", is_settled)

    def node_id(self, number: int) -> str:
        nodes = self.get("admin", "/v1/nodes")["nodes"]
        return next(str(node["id"]) for node in nodes if node["peer"] == self.address(7000 + number))

    def lead_from_first_node(self) -> None:
        """Makes the first node the leader. The test queries that node, and its replies depend on its role."""
        node = self.node_id(1)

        def leads() -> bool:
            group = self.get("admin", "/v1/ring")["groups"][0]
            if group["leader"] == node:
                return True
            self.request("admin", f"POST /v1/groups/{group['id']}/transfer-leader", json.dumps({"to": node}).encode())
            return False

        wait_until("the first node leads", leads)

    def kill_node(self) -> None:
        self.processes[2].kill()
        wait_until("the killed node is dead", lambda: "dead" in self.node_states())


@contextlib.contextmanager
def running_cluster(programs: Path) -> Iterator[Cluster]:
    cluster = Cluster(programs, int(subprocess.check_output([TOP / "scripts/free-offset.py"])), [])
    common = ["storage.segment_bytes=4194304", *(f"policy.{policy}=false" for policy in POLICIES)]
    with tempfile.TemporaryDirectory() as data:
        try:
            for number in range(1, 5):
                own = [f"node.data_dir={data}/{number}", f"peer.listen={cluster.address(7000 + number)}"]
                founders = [f"cluster.founders={cluster.founders()}"] if number <= 3 else []
                cluster.start("node", 7100 + number, *own, *founders, *common)
            cluster.start("gateway", PORTS["gateway"])
            cluster.start("admin", PORTS["admin"], "admin.keep_ms=0")
            wait_until("all are ready", lambda: all(cluster.request(one, "GET /readyz").status == 200 for one in PORTS))
            wait_until("all nodes have joined", lambda: cluster.node_states() == ["alive"] * 4)
            cluster.wait_until_settled()
            yield cluster
        finally:
            for process in cluster.processes:
                process.kill()
                process.wait()
