"""Runs the examples of docs/how-to/clients.md, and compares their source and output with the page."""

import os
import re
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
PAGE = ROOT / "docs/how-to/clients.md"
SOURCES = {
    "js": ROOT / "crates/api/clients/transfer.mjs",
    "rust": ROOT / "crates/client/examples/transfer.rs",
}


def output(*command: str | Path) -> str:
    return subprocess.check_output(command, text=True, cwd=ROOT, env={**os.environ, "no_proxy": "127.0.0.1"}).strip()


def check_examples(programs: Path, offset: int, directory: Path) -> None:
    """`directory` receives copies of the examples. `offset` is added to the default ports."""
    commands: dict[str, list[str | Path]] = {
        "js": [output("scripts/tools.sh", "node"), directory / "transfer.mjs"],
        "rust": [programs / "examples/transfer", f"127.0.0.1:{7001 + offset}"],
    }
    for language, source in SOURCES.items():
        ((code, expected),) = re.findall(rf"```{language}\n(.*?)```.*?```text\n(.*?)\n```", PAGE.read_text(), re.DOTALL)
        assert code == source.read_text(), f"{PAGE} differs from {source}"
        (directory / source.name).write_text(code.replace("127.0.0.1:8080", f"127.0.0.1:{8080 + offset}"))
        printed = output(*commands[language])
        assert printed == expected, f"{source} printed:\n{printed}"
