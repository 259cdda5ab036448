"""Patroni manages two PostgreSQL servers. The first has its own gateway, so that it can be cut off from Scatter."""

import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from threading import Event
from typing import Any

import psycopg2

from dev_cluster import kill_node, restart_node, send
from guide import Shell, example
from harness import Process, until
from servers import SCATTER, Cluster

FIRST, SECOND = 5432, 5433
LEADER = "service/demo/leader"


def query(port: int, statement: str) -> Any:
    """Returns the first value of the result, or None if the server is down or refuses the statement."""
    try:
        with closing(psycopg2.connect(host="127.0.0.1", port=port, user="postgres", password="change-me")) as server:
            server.autocommit = True
            cursor = server.cursor()
            cursor.execute(statement)
            return cursor.fetchone()[0]
    except psycopg2.Error:
        return None


def is_primary(port: int) -> bool:
    return query(port, "SELECT pg_is_in_recovery()") is False


def replicate(primary: int, replica: int, table: str) -> None:
    assert query(primary, f"CREATE TABLE {table} AS SELECT 1; TABLE {table}") == 1
    until(lambda: query(replica, f"TABLE {table}"), f"the replication of {table}")


@contextmanager
def observed_primaries() -> Iterator[set[tuple[int, ...]]]:
    """Collects the sets of primaries. The successor is asked first, so a clean failover never shows both."""
    seen: set[tuple[int, ...]] = set()
    done = Event()

    def observe() -> None:
        while not done.wait(0.2):
            seen.add(tuple(filter(is_primary, (SECOND, FIRST))))

    with ThreadPoolExecutor() as pool:
        observer = pool.submit(observe)
        try:
            yield seen
        finally:
            done.set()
        observer.result()


def start_patroni(parent: Shell, name: str, changes: dict[str, str]) -> None:
    settings = example("Patroni", "yaml")
    # The failsafe mode would hide failures of Scatter.
    for old, new in {"name: first": f"name: {name}", "failsafe_mode: true": "failsafe_mode: false", **changes}.items():
        assert old in settings
        settings = settings.replace(old, new)
    shell = parent.enter_context(Shell(parent.directory / name))
    shell.write("patroni.yml", settings)
    # PostgreSQL refuses to run as root.
    patroni = shell.spawn("exec unshare --map-user=nobody patroni patroni.yml")
    shell.callback(patroni.wait)
    shell.callback(patroni.child.terminate)


def start_gateway(cluster: Cluster) -> Process:
    return cluster.gateway(8090, SCATTER_CONSUL__LISTEN="127.0.0.1:8510")


def test_only_a_lost_session_causes_a_failover(cluster: Cluster, shell: Shell) -> None:
    cluster.split("service/demo/members/s")
    gateway = start_gateway(cluster)
    start_patroni(shell, "first", {":8500": ":8510"})
    until(lambda: send(8008, "GET", "/primary")[0] == 200, "a primary")
    start_patroni(shell, "second", {":8008": ":8009", f":{FIRST}": f":{SECOND}"})
    replicate(FIRST, SECOND, "initial")
    [session] = SCATTER.holders(LEADER)

    with observed_primaries() as seen:
        for number in (1, 2, 3):
            kill_node(cluster, number, signal.SIGTERM)
            restart_node(cluster, number)
        gateway.child.terminate()
        gateway.wait()
        gateway = start_gateway(cluster)
        cluster.disturb(LEADER)
        # The primary publishes its log position after it has renewed its session.
        published = SCATTER.call("GET kv/service/demo/status").index
        replicate(FIRST, SECOND, "restarted")
        until(lambda: SCATTER.call("GET kv/service/demo/status").index > published, "a renewal")
    assert seen == {(FIRST,)}
    assert SCATTER.holders(LEADER) == [session]

    with observed_primaries() as seen:
        gateway.kill()
        cluster.disturb("service/demo/members/")
        until(lambda: any(SECOND in primaries for primaries in seen.copy()), "the failover")
        start_gateway(cluster)
        replicate(SECOND, FIRST, "promoted")
    assert (SECOND, FIRST) not in seen
    assert SCATTER.call(f"GET kv/{LEADER}?raw").body == b"second"
