"""The rules for every request: retries, doubt, timeouts, failover and tokens."""

import hashlib
import secrets
import socket
from datetime import date, timedelta
from itertools import chain, cycle, repeat

import pytest

from bench import Bench, replace_file
from faults import Fault, cut_body, forward, hang, lose_reply, page, replace_reply, stall_body
from proxy import over_quota, refusal
from secure_cluster import url

FORBIDDEN, BUSY = refusal(403, "forbidden"), refusal(503, "unavailable", 0)
UNKNOWN = refusal(504, "outcome-unknown", outcome="unknown")


def closed_port(bench: Bench) -> str:
    reserved = bench.enter_context(socket.socket())
    reserved.bind(("127.0.0.1", 0))
    return url(reserved.getsockname()[1])


def test_each_write_has_one_idempotency_key(bench: Bench) -> None:
    driver, key, step = bench.connect(), bench.prefix + "once", {"op": "add", "key": bench.counter, "by": 1}
    bench.proxy.inject("write", cycle([lose_reply, forward]))
    assert driver.call("add", key=bench.counter, by=1)["number"] == 1, "a retry was applied again"
    assert driver.call("add", key=bench.counter, by=1)["number"] == 2
    driver.call("commit", ops=[step])
    assert driver.call("transact", ops=[step])["runs"] == 1
    version = driver.call("put", key=key, value="text", when=[{"key": key, "exists": False}])["version"]
    assert driver.call("delete", key=key, when=[{"key": key, "version": version}])["deleted"]
    assert bench.count() == 4
    keys = {exchange.idempotency_key for exchange in bench.proxy.seen("write")}
    assert len(keys) == 6 and None not in keys


def test_a_recorded_refusal_ends_the_doubt(bench: Bench) -> None:
    driver = bench.connect()
    bench.store.put(bench.counter, "text")
    bench.proxy.inject("write", cycle([lose_reply, forward]))
    put = driver.start("put", key=bench.counter, value="", when=[{"key": bench.counter, "exists": False}])
    assert put.error("condition_failed").not_applied
    assert driver.start("add", key=bench.counter, by=1).error("refused").problem == "add-failed"


def test_doubt_outlasts_later_refusals(bench: Bench) -> None:
    driver = bench.connect()
    doubts: list[Fault] = [lose_reply, cut_body, replace_reply(UNKNOWN), replace_reply(page(502))]
    for doubt in doubts:
        for final in (FORBIDDEN, refusal(401, "unauthenticated"), over_quota(bench.prefix)):
            # This read leaves an idle connection, on which an HTTP library may resend a request by itself.
            driver.call("get", key=bench.counter)
            bench.proxy.inject("write", chain([doubt, BUSY], repeat(final)))
            driver.start("add", key=bench.counter, by=1).error("unknown")
    assert bench.count() == 12


def test_refusals_alone_leave_no_doubt(bench: Bench) -> None:
    driver = bench.connect()
    bench.proxy.inject("write", [BUSY, refusal(409, "conflict", 0), FORBIDDEN, over_quota(bench.prefix)])
    failure = driver.start("add", key=bench.counter, by=1).error("refused")
    assert (failure.not_applied, failure.status, failure.problem) == (True, 403, "forbidden")
    failure = driver.start("add", key=bench.counter, by=1).error("quota")
    assert (failure.not_applied, failure.prefix) == (True, bench.prefix)
    assert len(bench.proxy.seen("write")) == 4


def test_each_attempt_has_a_timeout(bench: Bench) -> None:
    driver, gate = bench.connect(attempt_timeout=1), bench.proxy.gate()
    bench.store.put(bench.config, "a value")
    bench.proxy.inject("write", [gate.hold_request])
    bench.proxy.inject("read", [stall_body])
    write, read = driver.start("add", key=bench.counter, by=1), driver.start("get", key=bench.config)
    assert write.result()["number"] == 1 and read.result()["entry"]["value"] == b"a value"
    gate.open()
    bench.proxy.await_ends("write")
    assert bench.count() == 1


def test_the_timeout_ends_the_retries(bench: Bench) -> None:
    driver = bench.connect(timeout=1)
    bench.proxy.inject("write", chain([lose_reply], repeat(BUSY)))
    bench.proxy.inject("read", repeat(hang))
    write, read = driver.start("add", key=bench.counter, by=1), driver.start("get", key=bench.counter)
    read.error("unavailable")
    assert write.error("unknown", "unavailable").kind == "unknown" or not bench.proxy.seen("write")


def test_a_request_fails_over(bench: Bench) -> None:
    broken = bench.add_proxy()
    broken.inject("write", repeat(lose_reply))
    driver = bench.connect(closed_port(bench), broken.url, bench.proxy.url)
    assert driver.call("add", key=bench.counter, by=1)["number"] == 1
    attempts = len(broken.seen())
    assert driver.call("add", key=bench.counter, by=1)["number"] == 2
    assert len(broken.seen()) == attempts > 0, "the client returned to a failed server"


def test_a_refused_connection_leaves_no_doubt(bench: Bench) -> None:
    driver = bench.connect(closed_port(bench), timeout=2)
    assert driver.start("add", key=bench.counter, by=1).error("unavailable").not_applied


def test_an_untrusted_server_gets_no_request(bench: Bench) -> None:
    directory = bench.cluster.directory / bench.prefix
    assert bench.cluster.start("scatterctl", "certs", "new", "--dir", directory).wait() == 0
    driver = bench.connect(authority=str(directory / "authority.pem"), timeout=10)
    assert driver.start("add", key=bench.counter, by=1).error("unavailable").not_applied
    assert not bench.proxy.seen()


def test_retry_after_is_respected(bench: Bench) -> None:
    driver = bench.connect()
    bench.proxy.inject("write", [refusal(429, "quota", 1)])
    bench.proxy.inject("read", [page(503, **{"Retry-After": "1"})])
    for call in [driver.start("add", key=bench.counter, by=1), driver.start("get", key=bench.counter)]:
        call.result()
    for first, second, *_ in (bench.proxy.seen("write"), bench.proxy.seen("read")):
        # The timers of Node.js can fire a few milliseconds early.
        assert second.arrived - first.arrived > 0.95, "the retry came too early"


def test_errors_from_proxies_are_not_answers(bench: Bench) -> None:
    driver = bench.connect()
    bench.store.put(bench.config, "another key")
    bench.proxy.inject("read", [page(404)])
    failure = driver.start("get", key=bench.config).error("refused")
    assert (failure.status, failure.problem) == (404, "")
    bench.proxy.inject("write", [replace_reply(page(502)), page(503), page(429), replace_reply(page(504))])
    assert driver.call("add", key=bench.counter, by=1)["number"] == 1


@pytest.mark.parametrize("status", [200, 302])
def test_a_login_page_is_not_a_result(bench: Bench, status: int) -> None:
    driver, login = bench.connect(), page(status, Location=f"/v1/kv/{bench.config}")
    bench.store.put(bench.config, "1")
    bench.proxy.inject("read", chain([login], repeat(FORBIDDEN)))
    driver.start("get", key=bench.counter).error("unavailable", "refused")
    bench.proxy.inject("read", [])
    bench.proxy.inject("write", chain([login], repeat(FORBIDDEN)))
    driver.start("put", key=bench.counter, value="1").error("unknown", "refused")


def test_a_rotated_token_is_used(bench: Bench) -> None:
    def user(*tokens: str) -> str:
        last_day = date.today() + timedelta(days=2)
        lines = [f"{last_day} sha256:{hashlib.sha256(token.encode()).hexdigest()}" for token in tokens]
        return f'[role.team]\nread = ["*"]\nwrite = ["*"]\n[who.team]\nroles = ["team"]\ntokens = {lines}'

    old, new, file = secrets.token_urlsafe(), secrets.token_urlsafe(), bench.cluster.directory / "team.token"
    replace_file(file, f"{old}\n")
    bench.extend_auth_file(user(old))
    bench.await_token(old)
    driver = bench.connect(SCATTER_TOKEN_FILE=str(file))
    session, lock = bench.elect(driver)
    watch = driver.start("watch", prefix=bench.config)
    watch.await_live()
    bench.extend_auth_file(user(old, new))
    bench.await_token(new)
    replace_file(file, f"{new}\n")
    bench.extend_auth_file(user(new))
    bench.await_token(old, status=401)
    assert driver.call("add", key=bench.counter, by=1, fence=lock)["number"] == 1
    watch.await_change(bench.store.put(bench.config + "mode", "new"))
    driver.call("end_session", session=session)
    assert not bench.lock_version()
    bench.extend_auth_file("")
    bench.await_token(new, status=401)
    bench.store.put(bench.config + "mode", "secret")
    assert watch.error("refused").problem == "unauthenticated"
