"""Runs the commands of the tutorial, including scripts/chirp.sh."""

import os
import re
import signal
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest

from dev_cluster import free_offset, run_script, send
from harness import TOP, Process, Terminal, is_listening, until

TUTORIAL = (TOP / "docs/tutorial/chirp.md").read_text()


def blocks(language: str) -> list[str]:
    found = re.findall(rf"```{language}\n(.*?)```", TUTORIAL, re.DOTALL)
    assert found
    return found


def check_command(terminal: Terminal, command: str, expected: str) -> None:
    command = re.sub(r"(?<=127\.0\.0\.1:)\d+", lambda port: str(int(port[0]) + terminal.offset), command)
    process = terminal.start("sh", "-c", command)
    if command.startswith("curl -N"):
        process.expect("]\n\n")
    else:
        assert process.wait() == 0
    pattern = ".*".join(map(re.escape, expected.strip().split("...")))
    assert re.fullmatch(pattern, process.output().strip()), command


def press_ctrl_c(script: Process) -> None:
    os.killpg(script.child.pid, signal.SIGINT)
    assert script.wait() == 0


def open_ports(terminal: Terminal) -> list[int]:
    return [port for port in (7101, 7102, 7103, 8080, 8081, 8082) if is_listening(port + terminal.offset)]


@pytest.fixture
def fresh(tmp_path: Path) -> Iterator[Terminal]:
    """Yields a terminal without a cluster."""
    with Terminal(tmp_path, free_offset()) as terminal:
        yield terminal


def test_the_tutorial_from_nothing_and_then_beside_make_run(fresh: Terminal) -> None:
    port = 8082 + fresh.offset
    script = run_script(fresh, "chirp.sh")
    script.expect(f"Chirp is ready at http://127.0.0.1:{port}/")
    for step in re.split(r"^\$ ", "".join(blocks("console")), flags=re.MULTILINE)[1:]:
        check_command(fresh, *step.split("\n", 1))
    press_ctrl_c(script)
    assert open_ports(fresh) == []

    run_script(fresh, "run.sh").expect("Scatter is ready")
    script = run_script(fresh, "chirp.sh")
    script.expect("Chirp is ready")
    until(lambda: "Hello, world" in send(port, "GET", "/users/bob/timeline")[1], "the earlier post")
    press_ctrl_c(script)
    assert open_ports(fresh) == [7101, 7102, 7103, 8080, 8081]


@pytest.mark.parametrize(("port", "message"), [(7001, "the cluster did not start"), (8082, "chirp: cannot listen")])
def test_a_taken_port_stops_everything(
    fresh: Terminal, capfd: pytest.CaptureFixture[str], port: int, message: str
) -> None:
    with socket.create_server(("127.0.0.1", port + fresh.offset)):
        assert run_script(fresh, "chirp.sh").wait() == 1
    assert message in capfd.readouterr().err
    assert open_ports(fresh) == []


def test_the_excerpts_match_the_source() -> None:
    source = (TOP / "examples/chirp/src/store.rs").read_text()
    for excerpt in blocks("rust"):
        assert " ".join(excerpt.split()) in " ".join(source.split())
