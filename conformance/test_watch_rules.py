"""The rules for watches and mirrors."""

import json
from collections.abc import Callable, Iterator
from itertools import takewhile

from bench import Bench
from driver import Call, to_entry
from faults import Edit, Exchange, Gate, edit_events, forget_cursor
from harness import until
from proxy import refusal
from scatter_client import Op


def is_change(event: bytes) -> bool:
    return event.startswith(b"event: changes")


def identity_of(event: bytes) -> bytes:
    return next((line for line in event.split(b"\n") if line.startswith(b"id:")), b"")


def end_at_a_change(events: Iterator[bytes]) -> Iterator[bytes]:
    return takewhile(lambda event: not is_change(event), events)


def replace_a_change(replacement: Callable[[bytes], bytes]) -> Edit:
    """Replaces the first `changes` event, and ends the stream."""

    def edit(events: Iterator[bytes]) -> Iterator[bytes]:
        for event in events:
            yield replacement(event) if is_change(event) else event
            if is_change(event):
                return

    return edit


def close_at_a_change(status: int, kind: str, retry_after: int | None = None) -> Edit:
    def edit(events: Iterator[bytes]) -> Iterator[bytes]:
        identity = b""
        for event in end_at_a_change(events):
            identity = identity_of(event) or identity
            yield event
        problem = json.dumps(refusal(status, kind, retry_after).json()).encode()
        yield b"event: closed\n%s\ndata: %s\n\n" % (identity, problem)

    return edit


def test_incomplete_events_are_discarded(bench: Bench) -> None:
    driver = bench.connect()
    for missing in (20, 2, 1):
        prefix = f"{bench.config}{missing}/"
        bench.proxy.inject("watch", [edit_events(replace_a_change(cut(missing)))])
        watch = driver.start("watch", prefix=prefix)
        watch.await_live()
        versions = [bench.store.put(prefix + key, "value") for key in "ab"]
        watch.await_change(versions[-1])
        assert [change.version for change in watch.changes()] == versions


def cut(missing: int) -> Callable[[bytes], bytes]:
    return lambda event: event[:-missing]


def test_long_lines_arrive_in_pieces(bench: Bench) -> None:
    def chop(events: Iterator[bytes]) -> Iterator[bytes]:
        return (event[start : start + 1000] for event in events for start in range(0, len(event), 1000))

    # The pieces divide characters, and U+2028 ends no line of a stream.
    value = "€\u2028𝄞a".encode() * 30_000
    bench.proxy.inject("watch", [edit_events(chop)])
    watch = bench.connect().start("watch", prefix=bench.config)
    watch.await_live()
    watch.await_change(bench.store.put(bench.config + "long", value))
    assert [change.value == value for change in watch.changes()] == [True]


def test_a_watch_resumes_from_its_cursor(bench: Bench) -> None:
    gate, key = bench.proxy.gate(), bench.config + "mode"
    bench.proxy.inject("watch", [edit_events(end_at_a_change), gate.hold_request])
    watch = bench.connect().start("watch", prefix=bench.config)
    watch.await_live()
    versions = [bench.store.put(key, value) for value in "abc"]
    gate.await_arrival()
    gate.open()
    watch.await_change(versions[-1])
    assert [change.version for change in watch.changes()] == versions, "the watch skipped or repeated changes"
    assert watch.events().count("reset") == 1
    cursor = next(item["id"] for item in watch.items if item["kind"] == "live")
    successor = bench.connect().start("watch", prefix=bench.config, after=cursor)
    successor.await_change(versions[-1])
    assert successor.changes() == watch.changes() and "reset" not in successor.events()


def reset_mirror(bench: Bench, live: Gate) -> tuple[Call, dict[str, bytes], dict[str, bytes]]:
    """Returns a mirror whose keys have changed behind a gap, with its old and new state. `live` holds that event."""

    def end_at_the_outage(events: Iterator[bytes]) -> Iterator[bytes]:
        return takewhile(lambda event: b"new" * 100 not in event and b'"deleted"' not in event, events)

    def reset(exchange: Exchange) -> None:
        forget_cursor(exchange)
        exchange.relay(live.hold_live)

    old = {f"{bench.config}old-{number:03}": b"old" for number in range(3)}
    new = {f"{bench.config}new-{number:03}": b"new" * 300 for number in range(200)}
    bench.store.commit(Op.put(key, value) for key, value in old.items())
    bench.proxy.inject("watch", [edit_events(end_at_the_outage), reset])
    driver = bench.connect()
    mirror = driver.start("mirror", prefix=bench.config)
    mirror.await_key(*max(old.items()))
    bench.store.commit([*map(Op.delete, old), *(Op.put(key, value) for key, value in new.items())])
    live.await_arrival()
    # This round trip gives the client an occasion to publish too early.
    driver.call("get", key=bench.counter)
    return mirror, old, new


def test_a_reset_forgets_all_keys(bench: Bench) -> None:
    live = bench.proxy.gate()
    live.open()
    mirror, _, new = reset_mirror(bench, live)
    mirror.await_key(*max(new.items()))
    assert mirror.states()[-1].keys() == new.keys(), "a deleted key outlived the reset"


def test_a_mirror_publishes_only_when_live(bench: Bench) -> None:
    live = bench.proxy.gate()
    mirror, old, new = reset_mirror(bench, live)
    early = mirror.states()
    live.open()
    mirror.await_key(*max(new.items()))
    is_complete = all(state == old for state in early) and all(state in (old, new) for state in mirror.states())
    assert is_complete, "the client published a partial state"


def until_the_first_piece(events: Iterator[bytes]) -> Iterator[bytes]:
    """Ends after the first event of the transaction of `rewrite_under_a_mirror`."""
    for event in events:
        yield event
        if b"new" * 100 in event:
            return


def rewrite_under_a_mirror(bench: Bench, gate: Gate) -> None:
    """Commits a transaction that needs several events. The stream must stop at `gate` before the state is whole."""
    keys = [f"{bench.config}{number:03}" for number in range(200)]
    old, new = dict.fromkeys(keys, b"old"), dict.fromkeys(keys, b"new" * 300)
    bench.store.commit(Op.put(key, value) for key, value in old.items())
    driver = bench.connect()
    mirror = driver.start("mirror", prefix=bench.config)
    mirror.await_key(keys[-1], b"old")
    bench.store.commit(Op.put(key, value) for key, value in new.items())
    gate.await_arrival()
    # This round trip gives the client an occasion to publish too early.
    driver.call("get", key=bench.counter)
    early = mirror.states()
    gate.open()
    mirror.await_key(keys[-1], new[keys[-1]])
    is_whole = all(state == old for state in early) and all(state in (old, new) for state in mirror.states())
    assert is_whole, "the client published part of a transaction"


def test_a_mirror_publishes_whole_transactions(bench: Bench) -> None:
    def pause_with_progress(events: Iterator[bytes]) -> Iterator[bytes]:
        identity = b""
        for event in until_the_first_piece(events):
            identity = identity_of(event) or identity
            yield event
        yield b"event: progress\n%s\ndata: {}\n\n" % identity
        gate.stop()
        yield from events

    gate = bench.proxy.gate()
    bench.proxy.inject("watch", [edit_events(pause_with_progress)])
    rewrite_under_a_mirror(bench, gate)


def test_a_reconnected_mirror_waits_for_live(bench: Bench) -> None:
    gate = bench.proxy.gate()
    bench.proxy.inject("watch", [edit_events(until_the_first_piece), edit_events(gate.hold_live)])
    rewrite_under_a_mirror(bench, gate)


def test_errors_arrive_inside_a_200(bench: Bench) -> None:
    driver, key = bench.connect(), bench.config + "mode"
    bench.proxy.inject("watch", [edit_events(close_at_a_change(403, "forbidden"))])
    watch = driver.start("watch", prefix=bench.config)
    watch.await_live()
    bench.store.put(key, "secret")
    until(lambda: watch.has_ended() or watch.changes(), "the end of the watch")
    assert watch.has_ended(), "the watch ignored a permanent error"
    assert watch.error("refused").problem == "forbidden"
    bench.store.delete(key)
    bench.proxy.inject("watch", [refusal(503, "not-ready", 0), edit_events(close_at_a_change(503, "not-ready", 0))])
    watch = driver.start("watch", prefix=bench.config)
    watch.await_live()
    watch.await_change(bench.store.put(key, "public"))
    assert len(watch.changes()) == 1 and "closed" not in watch.events()


def test_base64_fields_are_decoded(bench: Bench) -> None:
    driver = bench.connect()
    # The two keys would be equal after a lossy conversion to text.
    state = {bench.config + "\udcfe": b"\x00\xff", bench.config + "\udcff": b"text", bench.config + "text": b"\xc3"}
    bench.store.commit(Op.put(key, value) for key, value in state.items())
    entries = bench.store.snapshot(bench.config)
    watch, mirror = driver.start("watch", prefix=bench.config), driver.start("mirror", prefix=bench.config)
    watch.await_live()
    assert sorted(watch.changes()) == sorted(map(tuple, entries))
    for op in ("scan", "snapshot"):
        assert [to_entry(row) for row in driver.call(op, prefix=bench.config)["entries"]] == entries
    mirror.await_key(bench.config + "text", b"\xc3")
    assert mirror.states() == [state]
    watch.await_change(version := bench.store.commit([Op.delete(bench.config + "\udcfe")]).version)
    assert watch.changes()[-1] == (bench.config + "\udcfe", version, None)
