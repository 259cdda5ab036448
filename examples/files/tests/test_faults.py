"""Races the operations and checks the tree online, while processes are killed or cut off and groups split and merge.

A paused process later acts on old messages. A partitioned node keeps running, so its timers expire.
"""

import itertools
import os
import re
import signal
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from threading import Event

import pytest

from dev_cluster import kill_node, merge, restart_node, send, split
from files import Files, variables
from harness import Terminal, until
from network import PrivateNetwork

# Four racers have up to three files of up to 100 bytes each.
QUOTA = 200
# IDs are random capitals and digits. The second key divides the root directory.
SPLITS = ["files/F", "files/root/entries/stress-2"]
CHANGES = [f"{operation} ok" for operation in ("mkdir", "create", "mv", "rm", "rmdir")]
EXPECTED = [*CHANGES, "read ok", "ls ok", "create disk quota exceeded", "rmdir directory not empty"]
# Each snapshot pauses the writers briefly.
CHECK_INTERVAL = 0.3
NODES = (1, 2, 3)


def is_checked(files: Files) -> bool:
    """Fails on damage. Returns False if a fault has interrupted the check."""
    result = files.attempt("-page 10 check")
    if result.returncode == 2 and re.search("cut-lost|the cluster is unavailable", result.stderr):
        print(result.stderr, end="")
        return False
    correct = re.fullmatch(r"correct: \d+ inodes hold (\d+) bytes\n", result.stdout)
    assert result.returncode == 0 and correct, result.stdout + result.stderr
    assert int(correct[1]) <= QUOTA
    return True


class Load:
    """Runs `files stress` through the gateway on `port`, and the checker through the cluster's own gateway."""

    def __init__(self, files: Files, terminal: Terminal, port: int) -> None:
        self.stress = terminal.start(files.program, f"-quota={QUOTA}", "-timeout=2s", "stress", **variables(port))
        self.log = terminal.enter_context(self.stress.log.open())
        self.outcomes: Counter[str] = Counter()
        self.partial_line, self.checks, self.is_done = "", 0, Event()
        self.checker = ThreadPoolExecutor(1).submit(self.check, files)

    def check(self, files: Files) -> None:
        while not self.is_done.wait(CHECK_INTERVAL):
            self.checks += is_checked(files)

    def count(self, *endings: str) -> int:
        """Counts the outcomes so far that have one of the endings. Fails if the racers or the checker have failed."""
        assert self.stress.child.poll() is None, "files stress has failed"
        if self.checker.done():
            self.checker.result()
        *lines, self.partial_line = (self.partial_line + self.log.read()).split("\n")
        self.outcomes.update(lines)
        return sum(count for line, count in self.outcomes.items() if line.endswith(endings))

    def wait_for(self, more: int, *endings: str) -> None:
        goal = self.count(*endings) + more
        until(lambda: self.count(*endings) >= goal, f"{more} of {endings}")

    def wait_for_changes(self) -> None:
        # At most eight calls are in progress, so some of these begin after the fault.
        self.wait_for(16, *CHANGES)

    def wait_for_recovery(self) -> None:
        checks = self.checks
        self.wait_for_changes()
        until(lambda: self.count(*CHANGES) and self.checks > checks, "a complete check")

    def close(self) -> None:
        self.is_done.set()
        self.stress.kill()
        print(f"{self.checks} checks beside {dict(sorted(self.outcomes.items()))}")
        self.checker.result()


@contextmanager
def paused(pid: int) -> Iterator[None]:
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def pid_of(cluster: Terminal, node: int) -> int:
    return int((cluster.directory / f"data/node-{node}.pid").read_text())


def metric(cluster: Terminal, node: int, name: str) -> float:
    _, page = send(7100 + node + cluster.offset, "GET", "/metrics")
    (value,) = re.findall(rf"^scatter_{name} (\S+)$", page, re.MULTILINE)
    return float(value)


def partition_a_leader(network: PrivateNetwork, cluster: Terminal, load: Load) -> None:
    node = max(NODES, key=lambda node: metric(cluster, node, "groups_led"))
    ports = {node: 7000 + node + cluster.offset for node in NODES}
    start = time.monotonic()
    with network.isolated(pid_of(cluster, node), ports[node], list(ports.values())):
        until(lambda: metric(cluster, node, "groups_led") == 0, "the partitioned leader to step down")
        received = metric(cluster, node, "peer_received_frames_total")
        load.wait_for_recovery()
        assert metric(cluster, node, "peer_received_frames_total") == received, "the partition leaks"
    until(lambda: metric(cluster, node, "peer_received_frames_total") > received, "the end of the partition")
    until(lambda: metric(cluster, node, "has_leader") == 1, "the node's return")
    print(f"node {node} was partitioned, and returned after {time.monotonic() - start:.1f} s")


def test_faults_do_not_damage_the_tree(
    files: Files, network: PrivateNetwork | None, cluster: Terminal, terminal: Terminal, pytestconfig: pytest.Config
) -> None:
    deadline, port = time.monotonic() + pytestconfig.getoption("--seconds"), terminal.spare_ports[0]
    gateway = terminal.gateway(port)

    def cut_off_the_racers() -> int:
        """The gateway receives their commits only after they have given up. Returns all unknown outcomes so far."""
        with paused(gateway.child.pid):
            load.wait_for(4, "unknown", "timeout")
        load.wait_for_recovery()
        return load.count("unknown")

    with closing(Load(files, terminal, port)) as load:
        for victim in itertools.cycle(NODES):
            for key in SPLITS:
                split(terminal, key)
                load.wait_for_recovery()

            if network:
                partition_a_leader(network, cluster, load)
            for node in NODES:
                with paused(pid_of(cluster, node)):
                    load.wait_for_changes()
                load.wait_for_recovery()
            until(cut_off_the_racers, "an unknown outcome")

            kill_node(cluster, victim)
            load.wait_for_changes()
            restart_node(cluster, victim)
            gateway.kill()
            gateway = terminal.gateway(port)
            load.wait_for_recovery()

            for key in SPLITS:
                merge(terminal, key)
                load.wait_for_recovery()
            if time.monotonic() >= deadline:
                break
        until(lambda: all(map(load.count, EXPECTED)), f"each of {EXPECTED}")
    until(lambda: is_checked(files), "the last check")
