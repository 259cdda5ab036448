"""scripts/notices.py collects the texts of linked crates, and fails if one is missing."""

import subprocess
import sys
from pathlib import Path

import pytest


def write(name: str, text: str = "") -> None:
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(text)


def notices(licence: str = "MIT") -> subprocess.CompletedProcess[str]:
    """Runs the script for a program that links the crate `linked`, and uses `tester` only in tests."""
    Path("Cargo.toml").unlink(missing_ok=True)
    uses = '[dependencies]\nlinked.path = "../linked"\n[dev-dependencies]\ntester.path = "../tester"'
    for name, rest in {"program": uses, "linked": f'license = "{licence}"', "tester": ""}.items():
        write(f"{name}/Cargo.toml", f'[package]\nname = "{name}"\nversion = "1.0.0"\nedition = "2024"\n{rest}')
        write(f"{name}/src/lib.rs")
    subprocess.run(["cargo", "generate-lockfile", "--offline"], cwd="program", check=True)
    command = [sys.executable, "../scripts/notices.py", "program"]
    return subprocess.run(command, cwd="program", capture_output=True, text=True, check=False)


def test_notices_and_bundled_libraries_are_included() -> None:
    texts = {
        "LICENSE": "the crate's terms",
        "NOTICE.txt": "an attribution",
        "c/COPYING": "the library's terms",
        "c/hash.h": "/* Redistribution and use of this hash */",
    }
    for path, text in texts.items():
        write(f"linked/{path}", text)
    write("linked/copy/LICENSE", texts["LICENSE"])
    done = notices()
    assert done.returncode == 0, done.stderr
    assert [done.stdout.count(text) for text in texts.values()] == [1, 1, 1, 1]
    assert "tester 1.0.0" not in done.stdout


@pytest.mark.parametrize("licence", ["MIT", "MIT AND (ISC OR Apache-2.0 OR Zlib)"])
def test_a_missing_text_fails_until_it_is_supplied(licence: str) -> None:
    write("linked/LICENSE")
    write("linked/c/LICENSE", "the library's terms")
    done = notices(licence)
    assert done.returncode == 1
    assert "linked 1.0.0 has no licence text" in done.stderr
    write("program/scripts/licences/linked.txt", "supplied terms")
    assert "supplied terms" in notices(licence).stdout


def test_apache_needs_no_packaged_text() -> None:
    assert "[text 1]\n\nApache License" in notices("MIT OR Apache-2.0").stdout
