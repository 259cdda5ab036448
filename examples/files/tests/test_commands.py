"""Tests each command without faults, and the Go and console blocks of docs/how-to/modelling.md."""

import json
import re
from concurrent.futures import ThreadPoolExecutor

from files import PAGE, SOURCE, Files, blocks
from harness import Terminal


def test_the_page_quotes_the_source() -> None:
    def unindented(code: str) -> str:
        return re.sub(r"^\t+", "", code, flags=re.MULTILINE)

    source = unindented("".join(file.read_text() for file in SOURCE.glob("*.go")))
    assert blocks("go") and [code for code in blocks("go") if unindented(code) not in source] == []
    # The cluster's fixture runs the sh block, and python/tests/test_guides.py runs the Python blocks.
    assert PAGE.count("```") == 2 * sum(len(blocks(language)) for language in ("go", "console", "sh", "python"))


def test_the_page_shows_real_output(files: Files, terminal: Terminal) -> None:
    (lines,) = (block.splitlines() for block in blocks("console"))
    script = "\n".join(line.removeprefix("$ ") for line in lines if line.startswith("$ "))
    shell = terminal.start("env", "-C", files.program.parent, "sh", "-c", f"exec 2>&1\n{script}", **files.variables)
    assert shell.wait() == 0
    assert shell.output().splitlines() == [line for line in lines if not line.startswith("$ ")]


def test_a_directory_moves_with_its_contents(files: Files) -> None:
    for command in ("mkdir /a", "mkdir /a/b", "mkdir /ab", "create /a/b/f", "mv /a /ab/c", "mv /ab/c/b/f /ab/c/b/g"):
        files.run(command, "text")
    assert (files.run("ls /"), files.run("read /ab/c/b/g")) == ("ab/\n", "text")
    assert files.run("check") == "correct: 4 inodes hold 4 bytes\n"
    for command in ("rm /ab/c/b/g", "rmdir /ab/c/b", "rmdir /ab/c", "rmdir /ab"):
        files.run(command)
    assert files.run("check") == "correct: 0 inodes hold 0 bytes\n"


def test_a_refused_command_changes_nothing(files: Files) -> None:
    for command in ("mkdir /a", "mkdir /a/b", "create /f"):
        files.run(command, "text")
    refusals = {
        "file exists": ["mkdir /", "mkdir /f", "create /a", "mv /f /a/b"],
        "no such file or directory": ["read /g", "ls /g", "mkdir /g/h", "mv /g /h", "mv /f /g/h"],
        "not a directory": ["ls /f", "rmdir /f", "create /f/g"],
        "is a directory": ["read /a", "rm /a", "rm /"],
        "directory not empty": ["rmdir /a"],
        "invalid argument": ["mv /a /a/b/c", "mv / /g", "rmdir /", "mkdir g", "mkdir /.", "mv /a //a/c", "ls /a/.."],
    }
    for message, commands in refusals.items():
        assert {command: files.error(command, "text") for command in commands} == dict.fromkeys(commands, message)
    assert files.error("create /g", "x" * (2**20 + 1)) == "file too large"
    assert files.error("mv /f").startswith("usage:")
    assert files.run("check") == "correct: 3 inodes hold 4 bytes\n"


def test_a_listing_continues_after_a_name(files: Files) -> None:
    for name in ("b", "é", "a", "ab"):
        files.run(f"create /{name}", "x")
    pages = [files.run(f"-page 2 ls / {after}") for after in ("", "a", "b", "é")]
    assert pages == ["a 1\nab 1\n", "ab 1\nb 1\n", "é 1\n", ""]


def test_concurrent_creates_fill_the_quota_exactly(files: Files) -> None:
    with ThreadPoolExecutor(8) as pool:
        results = list(pool.map(lambda name: files.attempt(f"-quota 30 create /{name}", "x" * 10), "abcdefgh"))
    assert sorted(result.stderr for result in results) == [""] * 3 + ["files: disk quota exceeded\n"] * 5
    files.run(f"rm /{files.run('ls /')[0]}")
    assert files.error("-quota 30 create /z", "x" * 11) == "disk quota exceeded"
    files.run("-quota 30 create /z", "x" * 10)


def test_the_checker_reports_planted_damage(files: Files, terminal: Terminal) -> None:
    links = [("root", "MISSING"), ("REMOVED", "LEFT"), ("A", "Z"), ("Z", "A"), ("A", "BELOW")]
    links += [("root", "GOOD"), ("root", "TWICE"), ("GOOD", "TWICE")]
    for parent, child in links:
        terminal.run("put", f"files/{parent}/entries/name-{child}", json.dumps({"id": child}))
    for inode in ("UNNAMED", "LEFT", "A", "Z", "BELOW", "GOOD", "TWICE"):
        terminal.run("put", f"files/{inode}/inode", "x")
    terminal.run("put", "files/used", "8")
    terminal.run("put", "files/root/entries/broken", "oops")
    result = files.attempt("-page 2 check")
    assert result.returncode == 1
    assert result.stdout.splitlines() == [
        "cycle: A",
        "cycle: Z",
        "dangling entry: root names MISSING",
        "invalid key: files/root/entries/broken",
        "orphan: LEFT",
        "orphan: UNNAMED",
        "several names: TWICE",
        "wrong sum: the files have 7 bytes, and the counter is 8",
    ]
