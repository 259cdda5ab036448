"""How locks end: by loss, by time limits, by Ctrl-C, and not by a fork."""

import math
import pickle
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import repeat
from urllib.parse import parse_qs

import pytest

from blocking import Connect
from harness import TIMEOUT, Process, until
from proxy import Action, Proxy, refusal
from scatter_client import Client, If, Lock, LockLostError, SessionLostError, UnavailableError, UnknownOutcomeError
from scatter_client._clock import now
from secure_cluster import SecureCluster, url

PROGRAM = """
import asyncio, os, sys, time
from scatter_client import *

async def main():
    async with AsyncClient(timeout=300) as client, client.session(3000) as session, session.lock("locks/a"):
        print("holding", flush=True)
        {body}

asyncio.run(main())
"""


def start_holder(cluster: SecureCluster, package: str, body: str, **variables: str) -> Process:
    code = PROGRAM.format(body=body)
    if package.endswith("._sync"):
        for word in ("async ", "await ", "Async", "asyncio.run"):
            code = code.replace("asyncio.sleep", "time.sleep").replace(word, "")
    return cluster.application('exec python3 -c "$CODE"', CODE=code, **variables)


@pytest.fixture
def quick_keep_alives(package: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Renews long sessions every second. A busy host could make a short session expire."""
    session = "Session" if package.endswith("._sync") else "AsyncSession"
    monkeypatch.setattr(f"{package}.session.{session}._time_to_renewal", lambda self: self._renewed + 1 - now())


def test_is_held_ends_with_the_block_or_the_trust(
    client: Client, package: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    seen = []
    with pytest.raises(SessionLostError), client.session(1000) as session:
        with session.lock("locks/a", timeout=None) as first:
            seen.append(first.is_held)
        with session.lock("locks/a", timeout=math.inf) as second:
            seen += [first.is_held, second.is_held]
            with monkeypatch.context() as pause:
                pause.setattr(f"{package}.session.now", lambda: now() + 900)
                seen.append(second.is_held)
            seen.append(second.is_held)
    assert seen == [True, False, True, False, False]


@pytest.mark.usefixtures("quick_keep_alives")
def test_is_held_notices_a_replaced_key(client: Client) -> None:
    with client.session(TIMEOUT) as session, session.lock("locks/kept") as kept:
        with pytest.raises(LockLostError), session.lock("locks/a") as lock:
            client.put("locks/a", "another holder")
            until(lambda: not lock.is_held, "the loss")
        assert kept.is_held


def test_a_lock_is_a_pair_that_can_be_pickled(client: Client) -> None:
    with client.session(TIMEOUT) as session, session.lock("locks/a") as lock:
        key, token = lock
        assert pickle.loads(pickle.dumps([lock, lock.held])) == [Lock(key, token), If.version(key, token)]
        with pytest.raises(RuntimeError, match="no session"):
            _ = Lock(key, token).is_held


@pytest.mark.usefixtures("quick_keep_alives")
def test_a_waiter_leaves_a_hung_gateway(
    cluster: SecureCluster, spare: Process, connect: Connect, package: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(f"{package}.session.MAX_LOCK_WAIT", 55)
    client = connect([url(cluster.spare_ports[0]), url(cluster.gateway_port)], attempt_timeout=2)
    with client.session(TIMEOUT) as session:
        spare.child.send_signal(signal.SIGSTOP)
        start = now()
        with session.lock("locks/a"):
            assert now() - start < 55, "the waiter sat out its poll"


def test_a_retry_waits_only_for_the_rest_of_the_timeout(proxied: Client, proxy: Proxy) -> None:
    proxy.plan = iter([refusal(503, "not-ready", 1)])
    with proxied.session(TIMEOUT) as session, session.lock("locks/a", timeout=25):
        first, second = (int(parse_qs(path)["wait"][0][:-2]) for path in proxy.paths[:2])
    assert second <= first - 1000


def test_an_outage_does_not_extend_the_timeout(connect: Connect, proxy: Proxy) -> None:
    proxy.plan = repeat(refusal(503, "not-ready", 40))
    with connect(proxy.url, attempt_timeout=30).session(1000) as session:
        with pytest.raises(TimeoutError, match="not-ready") as raised, session.lock("locks/a", timeout=1):
            pass
        assert isinstance(raised.value, UnavailableError)
        assert len(proxy.writes) == 1


def test_a_timeout_in_doubt_frees_the_lock_and_keeps_the_session(proxied: Client, proxy: Proxy) -> None:
    proxy.plan = iter(["lose", refusal(503, "unavailable", 40)])
    with proxied.session(1000) as session:
        with pytest.raises(TimeoutError, match="may have been applied") as raised, session.lock("locks/a", timeout=0):
            pass
        assert isinstance(raised.value, UnknownOutcomeError)
        until(lambda: proxied.get("locks/a") is None, "the release")


def test_a_keep_alive_avoids_a_busy_server_at_once(cluster: SecureCluster, connect: Connect, proxy: Proxy) -> None:
    proxy.also_planned, proxy.plan = "PUT /v1/sessions", repeat(refusal(503, "overloaded", 0))
    with connect([proxy.url, url(cluster.gateway_port)], attempt_timeout=30).session(1000):
        assert len(proxy.writes) == 1


def test_a_long_retry_after_does_not_end_a_session(proxied: Client, proxy: Proxy) -> None:
    proxy.also_planned, proxy.plan = "PUT /v1/sessions", iter([refusal(503, "overloaded", 3600)])
    with proxied.session(10):
        assert len(proxy.writes) >= 2


def test_a_wait_on_a_detour_is_short(connect: Connect, proxy: Proxy) -> None:
    proxy.plan = iter([refusal(503, "overloaded", 0)] * 2)
    client = connect([proxy.url, f"https://localhost:{proxy.server_port}"], attempt_timeout=20)
    with client.session(1000) as session, session.lock("locks/a"):
        assert proxy.paths[2].endswith("&wait=20000ms")


def test_a_lost_session_ends_a_wait(proxied: Client, proxy: Proxy) -> None:
    def wait() -> None:
        with proxied.session(1000) as session, session.lock("locks/a"):
            pytest.fail("the request never reached the cluster")

    proxy.plan = repeat("delay request")
    with ThreadPoolExecutor() as pool:
        waiter = pool.submit(wait)
        until(proxy.is_delaying.is_set, "the request")
        proxied.close()
        # The poll itself would last for a minute.
        with pytest.raises(SessionLostError, match="closed"):
            waiter.result(50)


def test_a_lost_session_leaves_its_block_during_an_outage(
    cluster: SecureCluster, spare: Process, connect: Connect
) -> None:
    client, start = connect(url(cluster.spare_ports[0]), timeout=300), now()
    with pytest.raises(SessionLostError), client.session(1000) as session, session.lock("locks/a"):
        spare.kill()
        session.lost.set()
        until(session.lost.is_set, "the loss")
    assert now() - start < TIMEOUT


def test_a_release_is_retried_while_keep_alives_succeed(
    proxied: Client, proxy: Proxy, package: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def outage() -> Iterator[Action]:
        # The time that was trusted at the start passes, but keep-alives renew the trust.
        for module in ("session", "transport"):
            monkeypatch.setattr(f"{package}.{module}.now", lambda: now() + 45)
        yield refusal(503, "unavailable", 0)

    with proxied.session(1000) as session, session.lock("locks/kept") as kept:
        monkeypatch.setattr(getattr(session, "_target", session), "_trusted_time", lambda: 40)
        with session.lock("locks/a"):
            proxy.plan = outage()
        assert kept.is_held and proxied.get("locks/a") is None


def test_ctrl_c_ends_a_holder_during_an_outage(cluster: SecureCluster, spare: Process, package: str) -> None:
    holder = start_holder(cluster, package, "await asyncio.sleep(1000)", SCATTER_GATEWAY=url(cluster.spare_ports[0]))
    holder.expect("holding")
    spare.kill()
    holder.child.send_signal(signal.SIGINT)
    assert holder.wait() == -signal.SIGINT


def test_the_exit_of_a_forked_child_releases_nothing(cluster: SecureCluster) -> None:
    # An event loop does not survive a fork, so only the synchronous client can take part.
    body = "os.fork() or sys.exit(); assert os.wait()[1] == 0 and client.get('locks/a')"
    holder = start_holder(cluster, "scatter_client._sync", body)
    assert holder.wait() == 0, holder.output()
