"""A node without TLS that accepts larger values than a transaction can read."""

from collections.abc import Iterator

import pytest

from blocking import Connect
from dev_cluster import free_offset, send
from harness import Terminal, until
from scatter_client import RefusedError, Transaction
from secure_cluster import SecureCluster

LARGE = b"x" * (5 << 20)


@pytest.fixture(scope="module")
def port(cluster: SecureCluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with Terminal(tmp_path_factory.mktemp("plain"), free_offset()) as terminal:
        command = ("scatterctl", "dev", "--nodes", "1", "--ports", str(terminal.offset))
        node = terminal.start(*command, SCATTER_API__MAXIMUM_VALUE_BYTES=str(len(LARGE)))
        terminal.callback(node.wait)
        terminal.callback(node.child.terminate)
        node.expect("Scatter is ready")
        yield terminal.gateway_port


def test_a_transaction_reads_a_large_value_at_the_moment_of_its_other_reads(port: int, connect: Connect) -> None:
    def read(txn: Transaction) -> None:
        first = txn.get("small")
        if first is None:
            client.put("small", "new")
        seen.append((first, txn.get("large") == LARGE))

    def change_after_the_read(txn: Transaction) -> int:
        if txn.get("large") == LARGE:
            with pytest.raises(RefusedError, match="too-large"):
                txn.ttl("large")
            client.put("large", "short")
        return len(txn.get("large") or b"")

    client, seen = connect(f"http://127.0.0.1:{port}", token="", attempt_timeout=30), list[object]()
    until(lambda: send(port, "PUT", "/v1/kv/large", LARGE)[0] in (200, 201, 204), "the put")
    client.delete("small")
    client.transact(read)
    assert seen == [(b"new", True)]
    assert client.transact(change_after_the_read) == len("short")


def test_a_failed_handshake_says_how_to_ask_for_plain_http(
    cluster: SecureCluster, port: int, connect: Connect, caplog: pytest.LogCaptureFixture
) -> None:
    def has_advised() -> bool:
        with pytest.raises(TimeoutError):
            events.next(timeout=0.1)
        return bool(caplog.text)

    events = connect(f"127.0.0.1:{port}", authority=cluster.file("authority.pem"), attempt_timeout=30).watch("a/")
    until(has_advised, "the warning")
    assert f"write its address as http://127.0.0.1:{port}" in caplog.text
