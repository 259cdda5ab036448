"""Runs the Rust example of docs/how-to/clients.md, and compares its source and output with the page."""

import re
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
PAGE = ROOT / "docs/how-to/clients.md"
SOURCE = ROOT / "crates/client/examples/transfer.rs"


def check_example(programs: Path, offset: int) -> None:
    """`offset` is added to the default port."""
    ((code, expected),) = re.findall(r"```rust\n(.*?)```.*?```text\n(.*?)```", PAGE.read_text(), re.DOTALL)
    assert code == SOURCE.read_text(), f"{PAGE} differs from {SOURCE}"
    printed = subprocess.check_output([programs / "examples/transfer", f"127.0.0.1:{7001 + offset}"], text=True)
    assert printed == expected, f"{SOURCE} printed:\n{printed}"
