"""Six faults for a program that elects a leader, counts under its lock, and follows a configuration."""

import signal

from bench import SHORT_TTL, Bench
from faults import edit_events, forward, lose_reply, shorten_wait
from harness import until
from scatter_client import Op

LOST_FENCE = ("session_lost", "lock_lost", "condition_failed")


def test_the_reply_to_the_lock_is_lost(bench: Bench) -> None:
    bench.proxy.inject("lock", [lose_reply, shorten_wait, shorten_wait])
    leader = bench.connect()
    _, lock = bench.campaign(leader)
    until(lambda: lock.has_ended() or len(bench.proxy.seen("lock", 412)) == 2, "the end of the election")
    assert lock.has_ended(), "the client holds the lock without leading"
    assert lock.result()["token"] == bench.lock_version()
    assert leader.call("add", key=bench.counter, by=1, fence=lock)["number"] == 1


def test_three_replies_to_writes_are_lost(bench: Bench) -> None:
    leader = bench.connect()
    _, lock = bench.elect(leader)
    bench.proxy.inject("write", [lose_reply, forward, forward] * 3)
    numbers = [leader.call("add", key=bench.counter, by=1, fence=lock)["number"] for _ in range(7)]
    assert bench.count() == 7, f"7 writes counted as {bench.count()}"
    assert numbers == [1, 2, 3, 4, 5, 6, 7] and len(bench.proxy.seen("write")) >= 10


def test_a_gateway_falls_silent(bench: Bench) -> None:
    spare, key = bench.add_proxy(), bench.config + "mode"
    bench.store.put(key, "old")
    # The follower sends no other request that could reveal the failure to its watch.
    leader, follower = (bench.connect(bench.proxy.url, spare.url, attempt_timeout=5) for _ in range(2))
    session, lock = bench.elect(leader, 2 * SHORT_TTL)
    mirrors = [driver.start("mirror", prefix=bench.config) for driver in (leader, follower)]
    for mirror in mirrors:
        mirror.await_key(key, b"old")
    bench.proxy.is_silent = True
    bench.store.put(key, "new")
    until(lambda: spare.seen("keep_alive", 200) or not bench.lock_version(), "a keep-alive at the other server")
    assert bench.lock_version(), "the leader lost its lock"
    for mirror in mirrors:
        mirror.await_key(key, b"new")
    assert leader.is_trusted(session)
    assert leader.call("add", key=bench.counter, by=1, fence=lock)["number"] == 1


def test_the_leader_is_cut_off(bench: Bench) -> None:
    leader, successor = bench.connect(), bench.connect(bench.add_proxy().url)
    session, lock = bench.elect(leader, SHORT_TTL)
    loss = leader.start("await_loss", session=session)
    bench.proxy.is_silent = True
    write = leader.start("add", key=bench.counter, by=1, fence=lock)
    _, next_lock = bench.elect(successor)
    assert not leader.is_trusted(session), "two clients lead"
    loss.result()
    # The client's own timeout is longer than the suite waits, so only the session's end can stop this write.
    failure = write.error("unknown", *LOST_FENCE)
    assert failure.kind == "unknown" or not bench.proxy.seen("write"), f"the write may still arrive: {failure}"
    assert leader.start("add", key=bench.counter, by=1, fence=lock).error(*LOST_FENCE).not_applied
    assert successor.call("add", key=bench.counter, by=10, fence=next_lock)["number"] == 10
    bench.proxy.heal()
    bench.proxy.await_ends("write")
    assert bench.count() == 10


def test_the_leader_is_paused(bench: Bench) -> None:
    leader, successor = bench.connect(), bench.connect()
    _, lock = bench.elect(leader, SHORT_TTL)
    leader.process.send_signal(signal.SIGSTOP)
    try:
        _, next_lock = bench.elect(successor)
        write = leader.start("add", key=bench.counter, by=1, fence=lock)
    finally:
        leader.process.send_signal(signal.SIGCONT)
    assert next_lock.result()["token"] > lock.result()["token"]
    # The write can start just before the client notices the pause, and then ends in doubt.
    write.error("unknown", *LOST_FENCE)
    bench.proxy.await_ends("write")
    assert bench.count() == 0


def test_the_configuration_is_large(bench: Bench) -> None:
    config = {f"{bench.config}{number:03}": b"%03d" % number * 300 for number in range(500)}
    bench.store.commit(Op.put(key, value) for key, value in config.items())
    gate, follower = bench.proxy.gate(), bench.connect()
    bench.proxy.inject("watch", [edit_events(gate.hold_live)])
    mirror = follower.start("mirror", prefix=bench.config)
    gate.await_arrival()
    # This round trip gives the client an occasion to publish too early.
    follower.call("get", key=bench.counter)
    early = len(mirror.items)
    gate.open()
    mirror.await_key(*max(config.items()))
    assert not early and all(state == config for state in mirror.states()), "the client published a partial state"
