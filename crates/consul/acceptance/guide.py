"""Reads the examples of the how-to page, and runs shell commands as its reader would."""

import re
from pathlib import Path

from harness import TOP, Process, Terminal

# A database driver in Vault would otherwise look for cloud metadata services and start a D-Bus daemon.
OFFLINE = {
    "CHECKPOINT_DISABLE": "1",
    "AWS_EC2_METADATA_DISABLED": "true",
    "SNOWFLAKE_DISABLE_PLATFORM_DETECTION": "true",
    "DBUS_SESSION_BUS_ADDRESS": "disabled:",
}


def example(heading: str, language: str, page: str = "consul") -> str:
    section = (TOP / f"docs/how-to/{page}.md").read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return str(re.findall(rf"```{language}\n(.*?)```", section, re.DOTALL)[0])


class Shell(Terminal):
    def __init__(self, directory: Path) -> None:
        directory.mkdir(exist_ok=True)
        super().__init__(directory, offset=0)

    def write(self, name: str, text: str) -> None:
        (self.directory / name).write_text(text)

    def spawn(self, script: str) -> Process:
        return self.start("sh", "-ec", script, **OFFLINE)

    def output(self, script: str) -> str:
        process = self.spawn(script)
        assert process.wait() == 0, f"{script}: {process.output()}"
        return process.output()

    def failure(self, script: str) -> str:
        process = self.spawn(f"exec 2>&1\n{script}")
        assert process.wait() != 0, f"{script}: {process.output()}"
        return process.output()
