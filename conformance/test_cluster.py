"""A leader keeps counting and watching while the cluster changes under it."""

from collections.abc import Callable

from bench import Bench
from dev_cluster import group_of, split
from driver import Call, Driver, to_entry
from secure_cluster import url
from steps import add, put, scan, script

BATCH = 12


def count_through(bench: Bench, driver: Driver, event: Callable[[], None]) -> None:
    """Adds to two counters before, during and after the event. Each add must count once, and be watched once."""

    def start_batch() -> None:
        for number in range(BATCH):
            key = keys[number % 2]
            adds.append((key, driver.start("add", key=key, by=1, fence=lock)))

    keys = [bench.config + "a", bench.config + "z"]
    adds: list[tuple[str, Call]] = []
    session, lock = bench.elect(driver)
    watch = driver.start("watch", prefix=bench.config)
    watch.await_live()
    start_batch()
    adds[0][1].result()
    start_batch()
    event()
    start_batch()
    for key in keys:
        numbers = sorted(add.result()["number"] for name, add in adds if name == key)
        assert numbers == list(range(1, 3 * BATCH // 2 + 1))
        watch.await_change(driver.call("get", key=key)["entry"]["version"])
        assert [int(change.value or 0) for change in watch.changes() if change.key == key] == numbers
    assert watch.events().count("reset") == 1 and driver.is_trusted(session)


def test_a_gateway_is_killed(bench: Bench) -> None:
    port = bench.cluster.spare_ports[0]
    gateway = bench.cluster.gateway(port)
    bench.callback(gateway.kill)
    count_through(bench, bench.connect(url(port), bench.proxy.url), gateway.kill)
    assert bench.proxy.seen("write")


def mirror_transfers(bench: Bench, driver: Driver, source: str, target: str) -> None:
    """Transfers between the only two keys of `config`. Each state of a mirror must have the same sum."""
    before = {entry.key: int(entry.value) for entry in bench.store.snapshot(bench.config)}
    mirror = driver.start("mirror", prefix=bench.config)
    mirror.await_key(target, b"%d" % before[target])
    for _ in range(BATCH):
        driver.call(**script(add(source, -1), add(target, 1)))
    mirror.await_key(target, b"%d" % (before[target] + BATCH))
    sums = {sum(map(int, state.values())) for state in mirror.states()}
    assert sums == {sum(before.values())}, "the client published part of a transaction"


def test_a_group_splits(bench: Bench) -> None:
    driver, keys = bench.connect(), [bench.config + "a", bench.config + "z"]
    count_through(bench, driver, lambda: split(bench.cluster, bench.config + "m"))
    assert group_of(bench.cluster, keys[0]) != group_of(bench.cluster, keys[1])
    driver.call("transact", ops=[{"op": "add", "key": key, "by": by} for key, by in zip(keys, (-18, 18), strict=True)])
    # A page ends with its group, although it is below the limit.
    rows = driver.call("scan", prefix=bench.config)["entries"]
    assert [to_entry(row).value for row in rows] == [b"0", b"36"]
    mirror_transfers(bench, driver, *keys)
    # An insert on either side of the boundary invalidates a scan of both groups.
    for name in "by":
        with bench.paused(driver, "write", script(scan(prefix=bench.config), put(bench.counter))) as call:
            bench.store.put(bench.config + name, "")
        assert call.result()["runs"] == 2
