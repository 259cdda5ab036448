"""One group with a voter at each site, and the gateways in front of it."""

import http.client
import json
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from network import Site

PEER_PORT = 7000
NODE_PORT = 7100
GATEWAY_PORT = 8080
REQUEST_SECONDS = 10
WAIT_SECONDS = 90

# These policies would change the group or move its leader during a measurement.
DISABLED_POLICIES = ("split", "migrate", "leaders", "latency")

# The designated leader has the shorter election timeout, so it campaigns first.
LEADER_ELECTION_MS = (1500, 2000)
FOLLOWER_ELECTION_MS = (4000, 5000)

REQUEST_ERRORS = (OSError, http.client.HTTPException)


class RunError(Exception):
    """The run cannot produce valid results."""


class Connection(http.client.HTTPConnection):
    """A connection from a site to a port at the same site."""

    def __init__(self, site: Site, port: int) -> None:
        super().__init__(site.address, port, timeout=REQUEST_SECONDS)
        self.site = site

    def connect(self) -> None:
        with self.site.entered():
            super().connect()

    def call(self, method: str, path: str, body: bytes | None = None) -> bytes:
        """Returns the body of a successful reply. Raises one of `REQUEST_ERRORS` otherwise, and never retries."""
        try:
            self.request(method, path, body)
            reply = self.getresponse()
            content = reply.read()
        except REQUEST_ERRORS:
            self.close()
            raise
        if reply.status >= http.HTTPStatus.MULTIPLE_CHOICES:
            raise http.client.HTTPException(f"{method} {path} at site {self.site.name}: {reply.status} {content!r}")
        return content


@dataclass(frozen=True)
class Server:
    """A running node or gateway."""

    site: Site
    port: int
    process: subprocess.Popen[bytes]
    log: Path

    def connect(self) -> closing[Connection]:
        return closing(Connection(self.site, self.port))

    def get(self, path: str) -> bytes:
        with self.connect() as connection:
            return connection.call("GET", path)

    def counter(self, series: str) -> int:
        for line in self.get("/metrics").decode().splitlines():
            if line.startswith(f"{series} "):
                return int(line.split()[1])
        raise RunError(f"{self.log.stem} has no metric {series}")

    def wait_until(self, what: str, condition: Callable[[], object]) -> None:
        """Waits until `condition` returns something true. A failed request counts as false."""
        deadline = time.monotonic() + WAIT_SECONDS
        while self.process.poll() is None and time.monotonic() < deadline:
            with suppress(*REQUEST_ERRORS):
                if condition():
                    return
            time.sleep(0.25)
        raise RunError(f"{self.log.stem} did not {what}; its log ends with:\n{self.log.read_text()[-2000:]}")

    def wait_ready(self) -> None:
        self.wait_until("become ready", lambda: self.get("/readyz") is not None)

    @contextmanager
    def stopped(self) -> Iterator[None]:
        self.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self.process.send_signal(signal.SIGCONT)


@contextmanager
def serve(program: Path, site: Site, port: int, log: Path, settings: Mapping[str, object]) -> Iterator[Server]:
    """Runs a program at a site, and kills it at the end. Settings in the caller's environment do not apply."""
    command = [str(program), "--set", f"http.listen={site.address}:{port}"]
    for key, value in settings.items():
        command += ["--set", f"{key}={value}"]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("SCATTER_")}
    with log.open("ab") as output, site.entered():
        process = subprocess.Popen(command, stdout=output, stderr=output, env=environment, start_new_session=True)
    try:
        yield Server(site, port, process, log)
    finally:
        process.kill()
        process.wait()


def peers(sites: Sequence[Site]) -> str:
    return ",".join(f"{site.address}:{PEER_PORT}" for site in sites)


@contextmanager
def running_nodes(program: Path, sites: Sequence[Site], leader: Site, work_dir: Path) -> Iterator[dict[Site, Server]]:
    with ExitStack() as stack:
        nodes = {}
        for site in sites:
            election_min, election_max = LEADER_ELECTION_MS if site == leader else FOLLOWER_ELECTION_MS
            settings = {
                "node.data_dir": work_dir / site.name,
                "node.zone": site.name,
                "peer.listen": f"{site.address}:{PEER_PORT}",
                "cluster.founders": peers(sites),
                "cluster.seeds": peers(sites),
                "consensus.election_min_ms": election_min,
                "consensus.election_max_ms": election_max,
                **{f"policy.{policy}": "false" for policy in DISABLED_POLICIES},
            }
            log = work_dir / f"node-{site.name}.log"
            nodes[site] = stack.enter_context(serve(program, site, NODE_PORT, log, settings))
        for node in nodes.values():
            node.wait_ready()
        yield nodes


@contextmanager
def running_gateways(program: Path, sites: Sequence[Site], zoned: bool, work_dir: Path) -> Iterator[dict[Site, Server]]:
    with ExitStack() as stack:
        gateways = {}
        for site in sites:
            settings = {"cluster.seeds": peers(sites)} | ({"client.zone": site.name} if zoned else {})
            log = work_dir / f"gateway-{site.name}.log"
            gateways[site] = stack.enter_context(serve(program, site, GATEWAY_PORT, log, settings))
        for gateway in gateways.values():
            gateway.wait_ready()
        yield gateways


def check_leader(node: Server) -> object:
    """Returns the ballot in which the node leads the only group."""
    replicas = json.loads(node.get("/v1/status"))["replicas"]
    if [replica["role"] for replica in replicas] != ["leader"]:
        raise RunError(f"the node at site {node.site.name} is not the leader of a single group")
    return replicas[0]["ballot"]
