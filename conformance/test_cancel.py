"""Cancellation at each point of a call. It never causes a false promise, a second write or an ownerless lock."""

import socket
import time
from collections.abc import Iterator

from bench import LONG_TTL, SHORT_TTL, Bench
from driver import Call, Driver, Json
from faults import Kind
from harness import TIMEOUT, until
from proxy import refusal
from secure_cluster import url

# The suite does not wait this long, so only a cancellation can end the pause.
LONG_PAUSE = refusal(503, "overloaded", 200)


def cancel_at_each_point(bench: Bench, driver: Driver, kind: Kind, op: str, **fields: object) -> Iterator[Call]:
    """Cancels a call while its request is held back, and another while its reply is. Yields each after the delivery."""
    for holds_reply in (False, True):
        gate = bench.proxy.gate()
        bench.proxy.inject(kind, [gate.hold_reply if holds_reply else gate.hold_request])
        call = driver.start(op, **fields)
        gate.await_arrival()
        driver.cancel(call)
        call.error("cancelled", "unknown")
        gate.open()
        bench.proxy.await_ends(kind)
        yield call


def test_a_cancelled_write_stays_in_doubt(bench: Bench) -> None:
    driver, step = bench.connect(), {"op": "add", "key": bench.counter, "by": 1}
    writes: dict[str, Json] = {"add": {"key": bench.counter, "by": 1}, "commit": {"ops": [step]}}
    for op, fields in (writes | {"transact": {"ops": [step]}}).items():
        for call in cancel_at_each_point(bench, driver, "write", op, **fields):
            assert not call.error().not_applied
    assert driver.call("add", key=bench.counter, by=1)["number"] == len(bench.proxy.seen("write")) == 7


def test_a_cancelled_read_writes_nothing(bench: Bench) -> None:
    driver = bench.connect()
    reads: dict[str, Json] = {
        "get": {"key": bench.counter},
        "scan": {"prefix": bench.prefix},
        "transact": {"ops": [{"op": "add", "key": bench.counter, "by": 1}]},
    }
    for op, fields in reads.items():
        for call in cancel_at_each_point(bench, driver, "read", op, **fields):
            call.error("cancelled")
    assert not driver.call("get", key=bench.counter).get("entry") and not bench.proxy.seen("write")


def test_a_pause_between_attempts_can_be_cancelled(bench: Bench) -> None:
    driver = bench.connect()
    bench.proxy.inject("write", [LONG_PAUSE])
    write = driver.start("add", key=bench.counter, by=1)
    until(lambda: bench.proxy.seen("write"), "a write")
    bench.proxy.await_ends("write")
    driver.call("get", key=bench.counter)
    driver.cancel(write)
    write.error("cancelled", "unknown")
    assert len(bench.proxy.seen("write")) == 1


def test_a_handshake_can_be_cancelled(bench: Bench) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        driver = bench.connect(url(server.getsockname()[1]))
        write = driver.start("add", key=bench.counter, by=1)
        server.settimeout(TIMEOUT)
        with server.accept()[0]:
            driver.cancel(write)
            write.error("cancelled", "unknown")


def test_a_cancelled_lock_request_leaves_no_holder(bench: Bench) -> None:
    driver = bench.connect()
    session = driver.create("open_session", ttl_ms=LONG_TTL * 1000)
    for _ in cancel_at_each_point(bench, driver, "lock", "lock", session=session, key=bench.lock_key, value=""):
        until(lambda: not bench.lock_version(), "the release")
    assert driver.is_trusted(session)


def test_a_cancelled_waiter_leaves_the_queue(bench: Bench) -> None:
    bench.store.put(bench.lock_key, "another holder")
    driver = bench.connect()
    session, lock = bench.campaign(driver)
    until(lambda: bench.proxy.seen("lock"), "a lock request")
    driver.cancel(lock)
    lock.error("cancelled", "unknown")
    # The proxy does not pass the disconnection on, so the request is still first in the queue.
    bench.store.delete(bench.lock_key)
    bench.proxy.await_ends("lock")
    until(lambda: not bench.lock_version(), "the release")
    driver.call("lock", session=session, key=bench.lock_key, value="")


def test_a_cancelled_release_still_frees_the_lock(bench: Bench) -> None:
    driver = bench.connect()
    _, lock = bench.elect(driver, SHORT_TTL)
    bench.proxy.inject("write", [refusal(503, "overloaded", 1)])
    release = driver.start("unlock", lock=lock)
    until(lambda: bench.proxy.seen("write"), "the release")
    driver.cancel(release)
    release.failure()
    until(lambda: not bench.lock_version(), "a free lock")


def test_a_cancelled_session_is_not_kept_alive(bench: Bench) -> None:
    driver = bench.connect()
    assert len(list(cancel_at_each_point(bench, driver, "open_session", "open_session", ttl_ms=LONG_TTL * 1000))) == 2
    driver.call("get", key=bench.counter)
    assert not bench.proxy.seen("keep_alive")


def test_a_cancelled_watch_closes_its_connection(bench: Bench) -> None:
    driver = bench.connect()
    bench.store.put(bench.config + "mode", "old")
    watch, mirror = driver.start("watch", prefix=bench.config), driver.start("mirror", prefix=bench.config)
    watch.await_live()
    mirror.await_key(bench.config + "mode", b"old")
    for call in (watch, mirror):
        driver.cancel(call)
        assert not call.failure() or call.error("cancelled")
    # The proxy notices a closed connection when it writes.
    streams = bench.proxy.seen("watch")
    until(lambda: bench.store.put(bench.config + "mode", "") and all(it.has_ended for it in streams), "both closes")
    assert bench.proxy.seen("watch") == streams


def test_cancellation_at_any_moment(bench: Bench) -> None:
    driver, steps = bench.connect(), 20
    session, lock = bench.elect(driver)
    # The moments spread over twice the duration of a write on this host.
    start = time.monotonic()
    driver.call("unlock", lock=lock)
    interval = min(2 * (time.monotonic() - start), 0.2) / steps
    applied = possible = 0
    for step in range(steps):
        write = driver.start("add", key=bench.counter, by=1)
        lock = driver.start("lock", session=session, key=bench.lock_key, value="")
        time.sleep(step * interval)
        driver.cancel(write)
        driver.cancel(lock)
        applied += not write.failure()
        possible += not (write.failure() and write.error("cancelled", "unknown").not_applied)
        if lock.failure():
            lock.error("cancelled", "unknown")
        else:
            driver.call("unlock", lock=lock)
    lock = driver.create("lock", session=session, key=bench.lock_key, value="")
    assert lock.result()["token"] == bench.lock_version()
    bench.proxy.await_ends("write")
    assert applied <= bench.count() <= possible
