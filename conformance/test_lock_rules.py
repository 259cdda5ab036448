"""The rules for sessions and locks."""

import re
import time
from itertools import chain, repeat

from bench import LONG_TTL, SHORT_TTL, Bench
from driver import Call, Json
from faults import Exchange, hang, lose_reply, page, shorten_wait
from harness import until
from proxy import refusal

FORBIDDEN = refusal(403, "forbidden")


def sleep_until(moment: float) -> None:
    time.sleep(max(0, moment - time.monotonic()))


def test_trust_counts_from_sending(bench: Bench) -> None:
    def answer_late(exchange: Exchange) -> None:
        reply = exchange.ask()
        renewals.append(exchange.arrived)
        # A client that trusts 90 % of the TTL from this reply outlasts the TTL.
        sleep_until(exchange.arrived + SHORT_TTL / 6)
        exchange.answer(reply)

    renewals: list[float] = []
    driver = bench.connect()
    session = driver.create("open_session", ttl_ms=SHORT_TTL * 1000)
    bench.proxy.inject("keep_alive", chain([answer_late], repeat(hang)))
    until(lambda: renewals, "a keep-alive")
    sleep_until(renewals[0] + SHORT_TTL)
    assert not driver.is_trusted(session), "the trust outlasts the TTL"
    driver.call("await_loss", session=session)


def test_a_login_page_renews_no_session(bench: Bench) -> None:
    driver = bench.connect()
    session = driver.create("open_session", ttl_ms=SHORT_TTL * 1000)
    bench.proxy.inject("keep_alive", repeat(page(200)))
    loss, path = driver.start("await_loss", session=session), f"/v1/sessions/{session.result()['session_id']}"
    until(lambda: loss.has_ended() or bench.request("GET", path).status_code == 404, "the session's end")
    assert not driver.is_trusted(session), "the trust outlasts the session"


def test_the_timeout_of_a_keep_alive_fits_the_ttl(bench: Bench) -> None:
    driver = bench.connect()
    session, _ = bench.elect(driver, 9)
    earlier = len(bench.proxy.seen("keep_alive", 200))
    bench.proxy.inject("keep_alive", [hang])
    until(lambda: bench.proxy.seen("keep_alive", 200)[earlier:] or not bench.lock_version(), "another keep-alive")
    assert bench.lock_version() and driver.is_trusted(session), "one slow keep-alive ended the session"


def test_404_is_final(bench: Bench) -> None:
    driver = bench.connect()
    session = driver.create("open_session", ttl_ms=SHORT_TTL * 1000)
    loss, earlier = driver.start("await_loss", session=session), len(bench.proxy.seen("keep_alive", 200))
    # The session still exists, so a client that tries again keeps it.
    bench.proxy.inject("keep_alive", [refusal(404, "session-not-found")])
    until(lambda: loss.has_ended() or bench.proxy.seen("keep_alive", 200)[earlier + 1 :], "the loss")
    assert not driver.is_trusted(session), "the session returned after a 404"
    driver.start("lock", session=session, key=bench.lock_key, value="").error("session_lost")
    assert not bench.lock_version()


def test_a_lock_request_reveals_an_ended_session(bench: Bench) -> None:
    driver = bench.connect()
    session = driver.create("open_session", ttl_ms=LONG_TTL * 1000)
    bench.request("DELETE", f"/v1/sessions/{session.result()['session_id']}").raise_for_status()
    driver.start("lock", session=session, key=bench.lock_key, value="").error("session_lost")
    assert not driver.is_trusted(session)


def test_a_new_idempotency_key_follows_each_412(bench: Bench) -> None:
    bench.store.put(bench.lock_key, "another holder")
    bench.proxy.inject("lock", [shorten_wait, shorten_wait])
    _, lock = bench.campaign(bench.connect())
    until(lambda: lock.has_ended() or len(bench.proxy.seen("lock")) >= 3, "three lock requests")
    keys = [exchange.idempotency_key for exchange in bench.proxy.seen("lock", 412)]
    assert len(set(keys) - {None}) == len(keys), "a lock request has no idempotency key of its own"
    bench.store.delete(bench.lock_key)
    assert lock.result()["token"] == bench.lock_version()


def test_timeouts_exceed_the_wait(bench: Bench) -> None:
    def has_session() -> bool:
        sessions.append(driver.start("open_session", ttl_ms=LONG_TTL * 1000))
        return not sessions[-1].failure()

    driver = bench.connect(timeout=2, attempt_timeout=1)
    sessions: list[Call] = []
    until(has_session, "a session despite the short timeouts")
    bench.store.put(bench.lock_key, "another holder")
    lock = driver.start("lock", session=sessions[-1], key=bench.lock_key, value="")
    until(lambda: bench.proxy.seen("lock"), "a lock request")
    first = bench.proxy.seen("lock")[0]
    assert re.search("[?&]wait=", first.path), "the client polls instead of joining the queue"
    sleep_until(first.arrived + 2.5)
    assert not lock.has_ended(), f"the wait ended with {lock.failure()}"
    assert first.status == 412 or len(bench.proxy.seen("lock")) == 1, "a timeout interrupted the wait"
    bench.store.delete(bench.lock_key)
    assert lock.result()["token"] == bench.lock_version()


def test_an_etag_becomes_a_version(bench: Bench) -> None:
    def weaken_etag(exchange: Exchange) -> None:
        reply = exchange.ask()
        if "ETag" in reply.headers:
            reply.headers["ETag"] = "W/" + reply.headers["ETag"]
        exchange.answer(reply)

    driver = bench.connect()
    # A proxy that compresses replies marks their ETags as weak.
    for faults in (repeat(weaken_etag, 0), repeat(weaken_etag)):
        for kind in ("lock", "read", "write"):
            bench.proxy.inject(kind, faults)
        _, lock = bench.elect(driver)
        assert lock.result()["token"] == bench.lock_version()
        driver.call("add", key=bench.counter, by=1, fence=lock)
        version = driver.call("get", key=bench.counter)["entry"]["version"]
        driver.call("put", key=bench.counter, value="5", when=[{"key": bench.counter, "version": version}])
        driver.call("unlock", lock=lock)
        assert not bench.lock_version()


def test_every_write_is_fenced(bench: Bench) -> None:
    driver, step = bench.connect(), {"op": "add", "key": bench.counter, "by": 1}
    writes: dict[str, Json] = {
        "put": {"key": bench.counter, "value": "0"},
        "delete": {"key": bench.counter},
        "add": {"key": bench.counter, "by": 1},
        "commit": {"ops": [step], "when": [{"key": bench.counter, "exists": True}]},
        "transact": {"ops": [step]},
    }
    for op, fields in writes.items():
        _, lock = bench.elect(driver)
        driver.call(op, fence=lock, **fields)
        bench.store.put(bench.counter, "7")
        gate = bench.proxy.gate()
        bench.proxy.inject("write", [gate.hold_request])
        write = driver.start(op, fence=lock, **fields)
        gate.await_arrival()
        # The lock passes on while the write is on its way, so only the server can stop it.
        version = bench.store.put(bench.lock_key, "another holder")
        gate.open()
        assert write.error("lock_lost", "condition_failed").not_applied and bench.count() == 7
        driver.start("unlock", lock=lock).error("lock_lost")
        assert bench.lock_version() == version
        bench.store.delete(bench.lock_key)


def test_abandoned_sessions_end(bench: Bench) -> None:
    driver, doubtful = bench.connect(), bench.prefix + "doubtful"
    _, lock = bench.elect(driver, SHORT_TTL)
    session = driver.create("open_session", ttl_ms=SHORT_TTL * 1000)
    # One session cannot release its lock, and the other cannot learn that it has won one.
    bench.proxy.inject("write", repeat(FORBIDDEN))
    bench.proxy.inject("lock", chain([lose_reply], repeat(FORBIDDEN)))
    driver.start("unlock", lock=lock).failure()
    driver.start("lock", session=session, key=doubtful, value="").error()
    # Each session may have one keep-alive on its way.
    allowed = len(bench.proxy.seen("keep_alive")) + 2
    until(lambda: not bench.store.snapshot(bench.prefix) or bench.proxy.seen("keep_alive")[allowed:], "the expiries")
    assert not bench.store.snapshot(bench.prefix), "the client keeps an abandoned lock alive"
