"""Runs the shell and Python recipes, and kills or pauses their processes."""

import json
import re
import signal
import sqlite3
from contextlib import closing

from harness import GUIDE, TOP, Terminal, until


def test_guide_shows_the_tested_files() -> None:
    files = [path for pattern in ("*.py", "*/*.js", "*/*.conf") for path in (TOP / "recipes").glob(pattern)]
    shown = re.findall(r"```(?:python|js|nginx)\n(.*?)```", GUIDE, re.DOTALL)
    assert sorted(shown) == sorted(path.read_text() for path in files)


def test_configuration_is_pushed_across_a_gateway_crash(terminal: Terminal) -> None:
    port = terminal.spare_ports[0]
    gateway = terminal.gateway(port)
    terminal.run("put", "config/colour", "red")
    curl, python = terminal.shell("Configuration push"), terminal.python("follow.py", "config/", port=port)
    curl.expect("event: live")
    python.expect_state({"colour": "red"})
    assert terminal.shell("Configuration push", 1).wait() == 0
    curl.expect('"fast"')
    assert re.search(r'event: reset.*"red".*event: live.*"fast"', curl.output(), re.DOTALL)
    python.expect_state({"colour": "red", "mode": "fast"})
    gateway.kill()
    terminal.run("delete", "config/colour")
    terminal.gateway(port)
    python.expect_state({"mode": "fast"})
    assert len(python.output().splitlines()) == 3


def test_a_refused_watch_is_not_retried(terminal: Terminal) -> None:
    assert terminal.python("capture.py", "3/2", "copy.db").wait() == 1


def test_only_running_instances_are_discovered(terminal: Terminal) -> None:
    client = terminal.python("follow.py", "services/web/")
    curl, python = terminal.shell("Service discovery"), terminal.python("register.py", "services/web/b", "10.0.0.2:80")
    running = {"a": "10.0.0.1:80", "b": "10.0.0.2:80"}
    client.expect_state(running)
    # The older sessions outlive this one only if their keep-alives work.
    crashing = terminal.python("register.py", "services/web/c", "10.0.0.3:80")
    client.expect_state({**running, "c": "10.0.0.3:80"})
    crashing.kill()
    client.expect_state(running)
    python.child.send_signal(signal.SIGINT)
    python.wait()
    assert terminal.run("scan", "services/", "--keys-only").split() == ["services/web/a"]
    curl.kill()
    client.expect_state({})


def test_a_paused_leader_is_replaced_and_stops(terminal: Terminal) -> None:
    observer, first = terminal.python("follow.py", "leaders/"), terminal.python("elect.py", "first")
    first.expect("leading")
    second = terminal.python("elect.py", "second")
    observer.expect_state({"clock": "first"})
    until(lambda: terminal.scatterctl("get", "ticks").wait() == 0, "the leader's write")
    assert not second.output()
    first.child.send_signal(signal.SIGSTOP)
    second.expect("leading")
    observer.expect_state({"clock": "second"})
    assert int(second.output().split()[-1]) > int(first.output().split()[-1])
    first.child.send_signal(signal.SIGCONT)
    assert first.wait() == 1
    # The second leader's session is alive, so only the fencing token can stop it.
    terminal.run("delete", "leaders/clock")
    assert second.wait() == 1


def test_the_job_of_a_dead_worker_is_taken_over(terminal: Terminal) -> None:
    queue, stuck = terminal.python("follow.py", "queue/"), terminal.python("worker.py", "sleep", "infinity")
    producer = terminal.shell("Work queue")
    claimed = {"claims/0001": "", "jobs/0001": "hello"}
    queue.expect_state(claimed)
    for _ in range(2):
        terminal.python("worker.py", "sh", "-c", "tee -a runs | tr a-z A-Z | grep -v X")
    for job in "abcdx":
        terminal.run("put", f"queue/jobs/{job}", job)
    terminal.python("follow.py", "results/").expect_state({job: f"{job.upper()}\n" for job in "abcd"})
    terminal.python("follow.py", "failures/").expect_state({"x": ""})
    queue.expect_state(claimed)
    stuck.kill()
    producer.expect("HELLO")
    queue.expect_state({})
    assert sorted((terminal.directory / "runs").read_text()) == sorted("abcdxhello")


def test_captured_segments_equal_a_scan_after_a_crash(terminal: Terminal) -> None:
    def copied() -> list[tuple[bytes, int, bytes]]:
        rows = []
        for index in range(2):
            with closing(sqlite3.connect(terminal.directory / f"{index}.db")) as database:
                rows += database.execute("SELECT * FROM keys").fetchall()
        return sorted(rows)

    def scanned() -> list[tuple[bytes, int, bytes]]:
        rows = json.loads(terminal.run("scan", "", "-o", "json"))["keys"]
        return sorted((row["key"].encode(), row["version"], row["value"].encode()) for row in rows)

    keys = [f"tenant-{number}/name" for number in range(8)]
    for key in keys:
        terminal.run("put", key, "old")
    commands = [("capture.py", f"{index}/2", f"{index}.db") for index in range(2)]
    for consumer in [terminal.python(*command) for command in commands]:
        consumer.expect("live")
        consumer.kill()
    curl = terminal.shell("Change data capture")
    curl.expect("event: live")
    for key in keys:
        terminal.run("put", key, "new")
        curl.expect(key)
    terminal.run("delete", keys[0])
    consumers = [terminal.python(*command) for command in commands]
    until(lambda: copied() == scanned(), "an equal copy")
    for consumer in consumers:
        consumer.expect("changes")
        assert "reset" not in consumer.output()


def test_documented_locks_are_released_and_tokens_rise(terminal: Terminal) -> None:
    tokens = []
    for index in range(2):
        holder = terminal.shell("A lock with a session", index)
        assert holder.wait() == 0
        tokens.append(int(holder.output().removeprefix("working under ").strip('"\n')))
        assert not terminal.run("scan", "locks/", "--keys-only")
    assert tokens[0] < tokens[1]


def test_listing_of_several_events_is_read_whole(terminal: Terminal) -> None:
    state = {name: name * 40_000 for name in "ab"}
    for name, value in state.items():
        terminal.run("put", f"config/{name}", value)
    terminal.python("follow.py", "config/").expect_state(state)
