"""Ranges, adds and fairness in transactions."""

import math
import time
from itertools import repeat

import pytest

from bench import Bench
from driver import Json
from faults import forward
from harness import until
from scatter_client import Op
from steps import STOP_UNLESS_EMPTY, add, delete, get, put, scan, script


def listed(rows: list[Json] | None, prefix: str) -> str:
    """Formats the result of a scan as "a=1 b=2", without the prefix."""
    return " ".join(f"{row['key'].removeprefix(prefix)}={row['value'].decode()}" for row in rows or [])


def test_range_conditions(bench: Bench) -> None:
    def failed(*when: Json) -> int | None:
        failure = driver.start("commit", ops=[add(bench.counter, 1)], when=list(when)).failure()
        assert not failure or (failure.kind == "condition_failed" and failure.not_applied), failure
        return failure.failed if failure else None

    driver, config = bench.connect(), bench.config
    bench.store.commit(Op.put(config + name, "") for name in ("b", "d", "f", "\udcff/1"))
    gap = {"empty": {"start": config + "c", "end": config + "d"}}
    assert failed(gap, {"empty": {"prefix": config + "\udcfe/"}}) is None
    assert failed(gap, {"empty": {"prefix": config + "\udcff/"}}) == 1
    assert failed({"empty": {"start": config + "d", "end": config + "e"}}) == 0
    page = {"unchanged": driver.call("page", prefix=config, limit=2, seen=True)["seen"]}
    bench.store.put(config + "g", "")
    assert failed(page) is None, "the token covers more than its page"
    bench.store.put(config + "a", "")
    assert failed(gap, page) == 1 and bench.count() == 2


def test_rmdir_leaves_no_orphan(bench: Bench) -> None:
    def rmdir(directory: str) -> Json:
        return script(scan(prefix=directory + "/", limit=1), STOP_UNLESS_EMPTY, delete(directory))

    def create(directory: str) -> Json:
        return {"op": "commit", "ops": [put(directory + "/file")], "when": [{"key": directory, "exists": True}]}

    driver, directories = bench.connect(), [f"{bench.config}{number}" for number in range(10)]
    bench.store.commit(Op.put(directory, "") for directory in directories)
    # The first create falls between the scan and the commit, and the second follows the commit. The others race.
    with bench.paused(driver, "write", rmdir(directories[0])) as removal:
        (creation := driver.start(**create(directories[0]))).result()
    assert removal.result()["runs"] == 2
    races = [(removal, creation)]
    races.append((driver.create(**rmdir(directories[1])), driver.start(**create(directories[1]))))
    races += [(driver.start(**rmdir(directory)), driver.start(**create(directory))) for directory in directories[2:]]
    expected: set[str] = set()
    for directory, (removal, creation) in zip(directories, races, strict=True):
        if removal.result()["results"][0]:
            creation.result()
            expected |= {directory, directory + "/file"}
        else:
            creation.error("condition_failed")
    assert {entry.key for entry in bench.store.snapshot(bench.config)} == expected
    assert directories[0] in expected and directories[1] not in expected


def test_a_scan_sees_the_writes_of_its_run(bench: Bench) -> None:
    config = bench.config
    bench.store.commit(Op.put(config + name, str(value)) for value, name in enumerate("abdefg", 1))
    writes = [delete(config + "a"), delete(config + "b"), put(config + "c", "new"), add(config + "d", 10)]
    writes += [put(config + "e", "0"), delete(config + "g"), add(config + "h", 7), put(bench.counter, "1")]
    # The limits come first, so that no earlier scan has fetched the rows behind the deleted ones.
    scans = {
        "c=new d=13": scan(prefix=config, limit=2),
        "h=7 f=5 e=0": scan(prefix=config, limit=3, reverse=True),
        "d=13 e=0 f=5": scan(start=config + "d", end=config + "h"),
        "c=new d=13 e=0 f=5 h=7": scan(prefix=config),
    }
    reply = bench.connect().call(**script(*writes, *scans.values()))
    assert [listed(rows, config) for rows in reply["results"][len(writes) :]] == list(scans)
    assert reply["runs"] == 1
    assert bench.contents(config) == {"c": b"new", "d": b"13", "e": b"0", "f": b"5", "h": b"7"}


def test_scans_are_validated(bench: Bench) -> None:
    driver, config = bench.connect(), bench.config
    bench.store.commit(Op.put(config + name, "") for name in "cde")
    # The reader of a queue's head ignores an append, but notices an insert, a change and a delete.
    for change, runs, head in (
        (Op.put(config + "f", ""), 1, "c="),
        (Op.put(config + "b", ""), 2, "b="),
        (Op.put(config + "b", "new"), 2, "b=new"),
        (Op.delete(config + "b"), 2, "c="),
    ):
        with bench.paused(driver, "write", script(scan(prefix=config, limit=1), put(bench.counter))) as call:
            bench.store.commit([change])
        assert (call.result()["runs"], listed(call.result()["results"][0], config)) == (runs, head)
    # A run without writes must not see a moving key in both ranges.
    other = bench.prefix + "other/"
    with bench.paused(driver, "read", script(scan(prefix=config), scan(prefix=other)), skip=1) as call:
        bench.store.commit([Op.delete(config + "c"), Op.put(other + "c", "")])
    first, second = call.result()["results"]
    assert (listed(first, config), listed(second, other)) == ("d= e= f=", "c=")


def test_adds_conflict_only_if_read(bench: Bench) -> None:
    driver, key = bench.connect(), bench.counter
    with bench.paused(driver, "write", script(add(key, 2), add(key, 3))) as call:
        bench.store.add(key, 100)
    assert call.result()["runs"] == 1 and bench.count() == 105 and not bench.proxy.seen("read")
    with bench.paused(driver, "write", script(add(key, 1), get(key))) as call:
        bench.store.add(key, 100)
    assert (call.result()["runs"], call.result()["results"], bench.count()) == (2, [None, b"206"], 206)
    for write, total in ((put(key, "10"), 14), (delete(key), 4)):
        assert driver.call(**script(write, add(key, 4), get(key)))["results"][-1] == b"%d" % total
        assert bench.count() == total


@pytest.mark.parametrize("read", ["get", "scan"])
def test_losers_take_turns(bench: Bench, read: str) -> None:
    driver, gate, count = bench.connect(), bench.proxy.gate(), 16
    bench.store.put(bench.counter, "0")
    command = script(get(bench.counter) if read == "get" else scan(prefix=bench.prefix), add(bench.counter, 1))
    bench.proxy.inject("write", repeat(gate.hold_request, count))
    calls = [driver.start(**command) for _ in range(count)]
    until(lambda: len(bench.proxy.seen("write")) >= count, "the first commit of each call")
    began = time.monotonic()
    gate.open()
    runs = [call.result()["runs"] for call in calls]
    seconds = math.ceil(time.monotonic() - began)
    assert bench.count() == count
    # One call wins, and each other one runs once more in its turn. On a slow host, one turn can expire each
    # second. Its run then either loses, or makes the holder of a later turn lose.
    assert sum(runs) <= 2 * count + 2 * seconds, f"the losers competed again: {runs}"


def test_a_slow_run_loses_its_turn(bench: Bench) -> None:
    driver, gate, key = bench.connect(), bench.proxy.gate(), bench.counter
    with bench.paused(driver, "write", script(get(key), get(bench.prefix + "other"), add(key, 1))) as slow:
        bench.store.add(key, 100)
        bench.proxy.inject("read", [forward, gate.hold_request])
    # The second run holds the turn, and stops inside its function.
    gate.await_arrival()
    driver.call("transact", ops=[add(key, 10)])
    assert bench.count() == 110 and not slow.has_ended()
    gate.open()
    assert slow.result()["runs"] == 3 and bench.count() == 111
