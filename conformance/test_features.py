"""Each feature on a healthy cluster."""

import time

import httpx

from bench import LONG_TTL, Bench
from driver import Json, to_entry
from harness import until
from proxy import refusal
from scatter_client import Op


def test_any_bytes_survive(bench: Bench) -> None:
    driver = bench.connect()
    for name in ("../a b+c&d=%2F#?", "a//./b/", "Zürich\u2028\x85", "\udcff\x00"):
        for value in (b"", b"\xef\xbb\xbftext", bytes(range(256))):
            key = bench.prefix + name
            version = driver.call("put", key=key, value=value)["version"]
            assert to_entry(driver.call("get", key=key)["entry"]) == bench.store.get(key) == (key, version, value)
            assert [to_entry(row) for row in driver.call("scan", prefix=key)["entries"]] == [(key, version, value)]
        assert [bool(driver.call("delete", key=key).get("deleted")) for _ in range(2)] == [True, False]
        assert not driver.call("get", key=key).get("entry")


def test_conditional_writes(bench: Bench) -> None:
    driver, key = bench.connect(), bench.counter
    version = driver.call("put", key=key, value="5", when=[{"key": key, "exists": False}])["version"]
    assert version > 2**53 and bench.store.get(key) == (key, version, b"5")
    true: list[Json] = [{"exists": True}, {"version": version}, {"value": "5"}, {"at_least": 5}, {"at_most": 5}]
    false: list[Json] = [{"exists": False}, {"version": version - 1}, {"value": ""}, {"at_least": 6}, {"at_most": 0}]
    when = [{"key": key, **test} for test in true]
    for test in false:
        for op, fields in (("put", {"value": ""}), ("delete", {}), ("add", {"by": 1})):
            assert (
                driver.start(op, key=key, when=[{"key": key, **test}], **fields).error("condition_failed").not_applied
            )
        commit = driver.start("commit", ops=[{"op": "delete", "key": key}], when=[*when, {"key": key, **test}])
        assert commit.error("condition_failed").failed == len(when)
    assert driver.call("add", key=key, by=-7, when=when)["number"] == -2


def test_ttls(bench: Bench) -> None:
    driver, key = bench.connect(), bench.config + "brief"
    driver.call("put", key=key, value="", ttl_ms=3_600_000)
    driver.call("add", key=bench.counter, by=1, ttl_ms=3_600_000)
    for name in (key, bench.counter):
        assert 3_000_000 < driver.call("ttl", key=name)["ttl_ms"] < 3_601_000
    driver.call("put", key=key, value="")
    assert [driver.call("ttl", key=name).get("ttl_ms") for name in (key, bench.lock_key)] == [None, None]
    driver.call("commit", ops=[{"op": "put", "key": key, "value": "", "ttl_ms": 1}])
    until(lambda: not driver.call("get", key=key).get("entry"), "the expiry")


def test_scans_and_batch_reads(bench: Bench) -> None:
    def read(op: str, **fields: object) -> list[object]:
        return [row and to_entry(row) for row in driver.call(op, **fields).get("entries") or []]

    driver, keys = bench.connect(), [f"{bench.config}{number}" for number in range(5)]
    entries = [(key, bench.store.put(key, key), key.encode()) for key in keys]
    assert read("scan", prefix=bench.config, page_size=2) == entries and len(bench.proxy.seen("read")) >= 3
    assert read("snapshot", prefix=bench.config) == entries
    assert read("scan", start=keys[1], end=keys[4], reverse=True, page_size=2) == [*entries[3:0:-1]]
    rows = driver.call("scan", prefix=bench.config, keys_only=True)["entries"]
    assert [(row["key"], row.get("value") or b"") for row in rows] == [(key, b"") for key in keys]
    assert read("get_many", keys=[keys[3], bench.counter, keys[0]]) == [entries[3], None, entries[0]]
    assert read("scan", prefix=bench.counter) == []


def test_a_scan_continues_after_an_empty_or_failed_page(bench: Bench) -> None:
    bench.store.commit(Op.put(f"{bench.config}{number}", "") for number in range(3))
    cursor = bench.request("GET", f"/v1/kv?prefix={bench.config}&limit=1").json()["cursor"]
    empty = httpx.Response(200, json={"keys": [], "cursor": cursor})
    bench.proxy.inject("read", [empty, refusal(503, "unavailable", 0, cursor=cursor)])
    rows = bench.connect().call("scan", prefix=bench.config)["entries"]
    assert [row["key"] for row in rows] == [bench.config + "1", bench.config + "2"]


def test_pages_and_folders(bench: Bench) -> None:
    def listing(**fields: object) -> list[list[str]]:
        """Returns the keys and folders of each page that has any."""
        pages: list[list[str]] = []
        while True:
            page = driver.call("page", prefix=bench.config, **fields)
            names = [*(row["key"] for row in page.get("entries") or []), *(page.get("folders") or [])]
            pages.append([name.removeprefix(bench.config) for name in names])
            if not page.get("cursor"):
                return [names for names in pages if names]
            fields["cursor"] = page["cursor"]

    driver = bench.connect()
    bench.store.commit(Op.put(bench.config + name, "") for name in ("a", "b/1", "b/2", "c", "\udcff/1"))
    assert listing(limit=2) == [["a", "b/1"], ["b/2", "c"], ["\udcff/1"]]
    assert listing(limit=3, reverse=True) == [["\udcff/1", "c", "b/2"], ["b/1", "a"]]
    assert listing(delimiter=True) == [["a", "c", "b/", "\udcff/"]]
    assert listing(delimiter=True, limit=1, start=bench.config + "b") == [["b/"], ["c"], ["\udcff/"]]


def test_a_paged_snapshot_ignores_writers_and_is_freed(bench: Bench) -> None:
    def await_frees(count: int) -> None:
        until(lambda: len(bench.proxy.seen("free_cut", 204)) == count, "the release of the cut")

    driver, keys = bench.connect(), [f"{bench.config}{number}" for number in range(6)]
    command: Json = {"op": "scan", "prefix": bench.config, "snapshot": True, "page_size": 2}
    bench.store.commit(Op.put(key, "old") for key in keys[:5])
    entries = bench.store.snapshot(bench.config)
    bench.proxy.inject("open_cut", [refusal(429, "too-many-cuts", 0)])
    with bench.paused(driver, "read", command, skip=1) as call:
        bench.store.commit([Op.put(keys[3], "new"), Op.delete(keys[4]), Op.put(keys[5], "new")])
    assert [to_entry(row) for row in call.result()["entries"]] == entries
    await_frees(1)
    # The iteration also ends when the caller stops, when the caller cancels, and after an error.
    assert [row["key"] for row in driver.call(**command, take=1)["entries"]] == keys[:1]
    await_frees(2)
    with bench.paused(driver, "read", command, skip=1) as call:
        driver.cancel(call)
        call.error("cancelled")
    await_frees(3)
    bench.proxy.inject("read", [refusal(410, "cut-lost")])
    assert driver.start(**command).error("refused").problem == "cut-lost"
    await_frees(4)


def test_metadata_sizes_and_times(bench: Bench) -> None:
    driver, keys, metas = bench.connect(), [bench.config + name for name in "abc"], [b"a b+\xff", b"\xfe", b""]
    driver.call("put", key=keys[0], value=b"\xff23", meta=metas[0])
    driver.call("commit", ops=[{"op": "put", "key": keys[1], "value": "1", "meta": metas[1]}])
    driver.call("put", key=keys[2], value="")
    assert driver.call("get", key=keys[0])["entry"]["meta"] == metas[0]
    assert [row.get("meta") or b"" for row in driver.call("get_many", keys=keys)["entries"]] == metas
    for op, keys_only in (("scan", False), ("scan", True), ("page", True)):
        rows = driver.call(op, prefix=bench.config, keys_only=keys_only)["entries"]
        assert [row.get("meta") or b"" for row in rows] == metas and [row["size"] for row in rows] == [3, 1, 0]
        assert all(abs(row["modified_ms"] / 1000 - time.time()) < 86_400 and not row.get("session") for row in rows)
    driver.start("delete", key=keys[0], when=[{"key": keys[0], "meta": metas[1]}]).error("condition_failed")
    assert driver.call("delete", key=keys[0], when=[{"key": keys[0], "meta": metas[0]}])["deleted"]


def test_prefix_deletes(bench: Bench) -> None:
    driver = bench.connect()
    bench.store.commit(Op.put(key, "1") for key in (bench.config + "a", bench.config + "b", bench.counter))
    assert driver.call("delete_prefix", prefix=bench.config)["deleted"] == 2
    assert [entry.key for entry in bench.store.scan(bench.prefix)] == [bench.counter]
    cursor = "AAAA"
    partial = refusal(504, "deadline-exceeded", 0, deleted=1000, cursor=cursor, outcome=None)
    bench.proxy.inject("write", [partial, httpx.Response(200, json={"deleted": 5}), partial, refusal(403, "forbidden")])
    assert driver.call("delete_prefix", prefix=bench.config)["deleted"] == 1005
    assert f"cursor={cursor}" in bench.proxy.seen("write")[-1].path
    driver.start("delete_prefix", prefix=bench.config).error("unknown")


def test_a_commit_has_one_version(bench: Bench) -> None:
    old, new = bench.config + "old", bench.config + "new"
    bench.store.put(old, "")
    ops: list[Json] = [{"op": "delete", "key": old}, {"op": "put", "key": new, "value": b"\xff"}]
    version = bench.connect().call("commit", ops=[*ops, {"op": "add", "key": bench.counter, "by": -3}])["version"]
    assert bench.store.snapshot(bench.prefix) == [(new, version, b"\xff"), (bench.counter, version, b"-3")]


def test_a_transaction_runs_again_after_a_conflict(bench: Bench) -> None:
    driver, step = bench.connect(), {"op": "add", "key": bench.counter, "by": 1}
    # The first conflict creates the key, and the second changes it. Each function also reads its own write.
    for expected in (102, 204):
        gate = bench.proxy.gate()
        bench.proxy.inject("write", [gate.hold_request])
        transaction = driver.start("transact", ops=[step, step])
        gate.await_arrival()
        bench.store.add(bench.counter, 100)
        gate.open()
        assert transaction.result()["runs"] == 2 and bench.count() == expected


def test_concurrent_transactions_lose_nothing(bench: Bench) -> None:
    driver = bench.connect()
    transfer = [{"op": "add", "key": bench.config, "by": -1}, {"op": "add", "key": bench.counter, "by": 1}]
    for call in [driver.start("transact", ops=transfer) for _ in range(6)]:
        call.result()
    assert [entry.value for entry in bench.store.snapshot(bench.prefix)] == [b"-6", b"6"]


def test_counters_have_64_bits(bench: Bench) -> None:
    driver, key, largest = bench.connect(), bench.counter, 2**63 - 1
    assert driver.call("add", key=key, by=largest - 2)["number"] == largest - 2
    driver.start("add", key=key, by=1, when=[{"key": key, "at_least": largest - 1}]).error("condition_failed")
    assert driver.call("add", key=key, by=2, when=[{"key": key, "at_most": largest - 2}])["number"] == largest
    assert driver.start("add", key=key, by=1).error("refused").problem == "add-failed"
    assert driver.call("add", key=key, by=-largest - 1)["number"] == -1
    assert driver.call("add", key=key, by=-largest)["number"] == bench.count() == -largest - 1


def test_watches_and_mirrors(bench: Bench) -> None:
    driver, first, second = bench.connect(), bench.config + "a", bench.config + "ab"
    changes: list[tuple[str, int, bytes | None]] = [(first, bench.store.put(first, "1"), b"1")]
    watch, single = driver.start("watch", prefix=bench.config), driver.start("watch", key=first)
    mirror, empty = driver.start("mirror", prefix=bench.config), driver.start("mirror", prefix=bench.counter)
    watch.await_live()
    single.await_live()
    mirror.await_key(first, b"1")
    until(lambda: empty.states() == [{}], "an empty state")
    assert watch.events()[:3] == ["reset", "changes", "live"]
    changes.append((second, bench.store.put(second, ""), b""))
    changes.append((first, bench.store.commit([Op.delete(first)]).version, None))
    for call in (watch, single):
        call.await_change(changes[-1][1])
    assert [*watch.changes()] == changes and [*single.changes()] == changes[::2]
    until(lambda: mirror.states()[-1] == {second: b""}, "the mirror's last state")


def test_watch_options_and_causes(bench: Bench) -> None:
    driver, old, brief = bench.connect(), bench.config + "old", bench.config + "brief"
    bench.store.put(old, "value")
    watch = driver.start("watch", prefix=bench.config, from_now=True, keys_only=True)
    whole = driver.start("watch", prefix=bench.config, whole=True)
    watch.await_live()
    whole.await_live()
    bench.store.delete(old)
    driver.call("put", key=brief, value="value", ttl_ms=1)
    until(lambda: len(watch.rows()) >= 3, "the expiry")
    causes = [(row["key"], row.get("cause") or None) for row in watch.rows()]
    assert causes == [(old, "request"), (brief, None), (brief, "expired")]
    assert not any(row.get("value") for row in watch.rows()) and not {"reset", "whole"} & {*watch.events()}
    until(lambda: "whole" in whole.events(), "`whole`")


def test_keys_can_outlive_their_session(bench: Bench) -> None:
    driver = bench.connect()
    session = driver.create("open_session", ttl_ms=LONG_TTL * 1000)
    deleted, kept, delayed = (bench.config + name for name in ("deleted", "kept", "delayed"))
    driver.call("put", key=deleted, value="", session=session, on_end="delete")
    driver.call("put", key=kept, value="", session=session, on_end="keep")
    driver.call("commit", ops=[{"op": "put", "key": delayed, "value": "", "session": session, "on_end": 3_600_000}])
    driver.call("put", key=kept, value="new", retain_session=True)
    driver.call("commit", ops=[{"op": "put", "key": deleted, "value": "new", "retain_session": True}])
    rows = [driver.call("get", key=kept)["entry"], *driver.call("scan", prefix=bench.config)["entries"]]
    assert [row["session"] for row in rows] == [session.result()["session_id"]] * 4
    watch = driver.start("watch", prefix=bench.config, from_now=True)
    watch.await_live()
    driver.call("end_session", session=session)
    until(lambda: len(watch.rows()) >= 3, "the end of each binding")
    assert {row["key"]: row["cause"] for row in watch.rows() if row.get("cause")} == {deleted: "session"}
    assert not any(row.get("session") for row in watch.rows())
    assert bench.contents(bench.config) == {"kept": b"new", "delayed": b""}
    assert driver.call("ttl", key=kept).get("ttl_ms") is None
    assert 3_000_000 < driver.call("ttl", key=delayed)["ttl_ms"] < 3_601_000


def test_a_session_owns_its_keys_and_locks(bench: Bench) -> None:
    driver = bench.connect()
    session, _ = bench.elect(driver)
    loss = driver.start("await_loss", session=session)
    driver.call("put", key=bench.config + "a", value="", session=session)
    driver.call("commit", ops=[{"op": "put", "key": bench.config + "b", "value": "", "session": session}])
    rows = bench.request("GET", f"/v1/kv?prefix={bench.prefix}").json()["keys"]
    assert [row.get("session") for row in rows] == [session.result()["session_id"]] * 3
    assert driver.is_trusted(session) and not loss.has_ended()
    driver.call("end_session", session=session)
    loss.result()
    assert not driver.is_trusted(session) and not bench.store.snapshot(bench.prefix)


def test_a_lock_has_one_holder(bench: Bench) -> None:
    first, second = bench.connect(), bench.connect()
    session, lock = bench.elect(first)
    _, waiter = bench.campaign(second)
    until(lambda: len(bench.proxy.seen("lock")) >= 2, "the second lock request")
    first.call("add", key=bench.counter, by=1, fence=lock)
    assert not waiter.has_ended()
    assert bench.store.get(bench.lock_key) == (bench.lock_key, lock.result()["token"], b"candidate")
    first.call("unlock", lock=lock)
    assert waiter.result()["token"] > lock.result()["token"]
    assert first.start("add", key=bench.counter, by=1, fence=lock).error("lock_lost", "condition_failed").not_applied
    assert second.call("add", key=bench.counter, by=1, fence=waiter)["number"] == 2
    assert first.is_trusted(session)
