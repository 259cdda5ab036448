"""Derives the synchronous client from the asyncio client. With --check, it only reports outdated files."""

import argparse
import re
import sys
from pathlib import Path

PACKAGE = Path(__file__).parent / "scatter_client"
HANDWRITTEN = ("__init__.py", "runtime.py")
HEADER = "# Generated from _async/{name} by python/generate.py. Do not edit.\n# fmt: off\n# ruff: noqa: I001, UP028\n"
REPLACEMENTS = {
    r"\b(?:async|await) ": "",
    r"\bAwaitable\[([\w |]+)\]": r"\1",
    r"\bAwaitable, ": "",
    r"\bAsyncGenerator\[(\w+), None\]": r"Generator[\1, None, None]",
    r"Async(?=[A-Z])": "",
    r"\basynccontextmanager\b": "contextmanager",
    r"\b__a(enter|exit)__\b": r"__\1__",
    r"\ba(close|send|throw)\b": r"\1",
}


def translate(source: Path) -> str:
    text = source.read_text()
    for pattern, replacement in REPLACEMENTS.items():
        text = re.sub(pattern, replacement, text)
    return HEADER.format(name=source.name) + text


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--check", action="store_true")
    only_checks = parser.parse_args().check
    for source in sorted((PACKAGE / "_async").glob("*.py")):
        target = PACKAGE / "_sync" / source.name
        if source.name in HANDWRITTEN or (target.exists() and target.read_text() == translate(source)):
            continue
        if only_checks:
            sys.exit(f"{target} is outdated; edit {source}, and run python/generate.py")
        target.write_text(translate(source))


if __name__ == "__main__":
    main()
