"""Runs the example's command line, and reads the page that describes it."""

import re
import subprocess
from pathlib import Path

from harness import TIMEOUT, TOP

SOURCE = TOP / "examples/files"
PAGE = (TOP / "docs/how-to/modelling.md").read_text()


def blocks(language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", PAGE, re.DOTALL)


def variables(gateway_port: int) -> dict[str, str]:
    # By default, the race detector delays each exit by a second.
    return {"SCATTER_GATEWAY": f"http://127.0.0.1:{gateway_port}", "GORACE": "atexit_sleep_ms=0 halt_on_error=1"}


class Files:
    def __init__(self, program: Path, gateway_port: int) -> None:
        self.program, self.variables = program, variables(gateway_port)

    def attempt(self, command: str, contents: str = "") -> subprocess.CompletedProcess[str]:
        words = [str(self.program), *command.split()]
        return subprocess.run(
            words, input=contents, env=self.variables, capture_output=True, text=True, timeout=TIMEOUT, check=False
        )

    def run(self, command: str, contents: str = "") -> str:
        result = self.attempt(command, contents)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout

    def error(self, command: str, contents: str = "") -> str:
        result = self.attempt(command, contents)
        assert result.returncode == 2, command
        return result.stderr.removeprefix("files: ").strip()
