"""Runs examples/live_counter.py with the command of the guide."""

import re
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection

from dev_cluster import send
from harness import TIMEOUT, TOP, Process, until
from secure_cluster import SecureCluster, sockets, url


@contextmanager
def visit(port: int) -> Iterator[Iterator[int]]:
    with closing(HTTPConnection("127.0.0.1", port, timeout=TIMEOUT)) as connection:
        connection.request("GET", "/likes")
        yield (int(line.removeprefix(b"data:")) for line in connection.getresponse() if line.strip())


def test_visitors_leave_a_gateway_dies_and_ctrl_c_ends_the_service(cluster: SecureCluster, spare: Process) -> None:
    def leave_in_mid_stream(number: int) -> None:
        with visit(port) as counts:
            next(counts)
            if number == 500:
                spare.kill()
            if number % 100 == 0:
                assert send(port, "POST", "/likes")[0] == 200

    (command,) = re.findall(r"`(uvicorn .*?)`", (TOP / "docs/how-to/python.md").read_text())
    port, gateways = cluster.spare_ports[1], f"{url(cluster.spare_ports[0])},{url(cluster.gateway_port)}"
    service = cluster.application(f"exec {command} --port {port} --no-access-log", SCATTER_GATEWAY=gateways)
    service.expect("Uvicorn running")
    with visit(port) as counts:
        assert next(counts) == 0
        before = len(sockets(service.child.pid))
        with ThreadPoolExecutor(10) as pool:
            list(pool.map(leave_in_mid_stream, range(1000)))
        assert 10 in counts
        assert send(port, "POST", "/likes") == (200, "11") and 11 in counts
        # Each of the writes may have left an idle connection.
        until(lambda: len(sockets(service.child.pid)) <= before + 11, "the end of the visitors' watches")
        assert "reconnecting" in service.output() and "Traceback" not in service.output()
        service.child.send_signal(signal.SIGINT)
        assert service.wait() == 0
    assert "Application shutdown complete" in service.output()
