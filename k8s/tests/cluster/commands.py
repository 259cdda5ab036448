"""Runs commands and waits for conditions."""

import contextlib
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

# Seconds to wait for any one step, enough for a busy machine.
TIMEOUT = 240
POLL_SECONDS = 1


class CommandError(Exception):
    """A command exited with an error. The message includes its output."""


def run(*command: str | Path, stdin: str = "") -> str:
    """Returns the command's standard output."""
    done = subprocess.run(command, input=stdin, capture_output=True, text=True, check=False, timeout=2 * TIMEOUT)
    if done.returncode:
        raise CommandError(f"{' '.join(map(str, command))}\n{done.stdout}{done.stderr}")
    return done.stdout


def until(description: str, condition: Callable[[], object]) -> None:
    """Polls until the condition holds. A command that fails in it is retried."""
    deadline = time.monotonic() + TIMEOUT
    last: CommandError | None = None
    while time.monotonic() < deadline:
        try:
            if condition():
                return
            last = None
        except CommandError as error:
            last = error
        time.sleep(POLL_SECONDS)
    raise TimeoutError(f"waited {TIMEOUT} s until {description}") from last


@contextlib.contextmanager
def fails_with(message: str) -> Iterator[None]:
    """Expects a command in the block to fail with this message."""
    try:
        yield
    except CommandError as error:
        if message not in str(error):
            raise
    else:
        raise AssertionError(f"the command succeeded, but should have failed with {message!r}")
