"""Runs the tests and the guides' examples of earlier releases against today's client.

A test runs only if neither today's tree nor a newer release has an identical one.
"""

import argparse
import ast
import re
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator
from pathlib import Path

TOP = Path(__file__).resolve().parents[1]
TEST_FILES = ("python/tests/test_*.py", "recipes/tests/test_recipes.py")
# These paths come from today's tree, and all others from the release.
CLIENT = ("python/scatter_client", "python/pyproject.toml", "python/generate.py", "Cargo.toml")
# The examples that the tests of a file run.
EXAMPLES = {
    "test_guides.py": ("docs/how-to/python.md", "docs/how-to/modelling.md", "python/README.md", "python/examples/*.py"),
    "test_fastapi.py": ("python/examples/*.py",),
    "test_recipes.py": ("recipes/*.py",),
}
# The exit code of pytest if an option such as -k leaves no test.
NO_TESTS_SELECTED = 5

Fingerprint = tuple[str, ...]


def examples(tree: Path, test_file: str) -> Iterator[str]:
    for pattern in EXAMPLES.get(test_file, ()):
        for path in sorted(tree.glob(pattern)):
            text = path.read_text()
            yield from re.findall(r"```.*?```", text, re.DOTALL) if path.suffix == ".md" else [text]


def definitions(file: Path) -> Iterator[tuple[str, ast.stmt]]:
    for statement in ast.parse(file.read_text()).body:
        if isinstance(statement, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
            yield statement.name, statement
        elif isinstance(statement, ast.Assign | ast.AnnAssign):
            for node in ast.walk(statement):
                if isinstance(node, ast.Name) and isinstance(node.ctx, ast.Store):
                    yield node.id, statement


def with_helpers(test: str, defined: dict[str, ast.stmt]) -> list[str]:
    """Returns the code of a test, and of the constants, functions and fixtures of its file that it uses."""
    used = [test]
    for name in used:
        for node in ast.walk(defined[name]):
            word = node.id if isinstance(node, ast.Name) else node.arg if isinstance(node, ast.arg) else ""
            if word in defined and word not in used:
                used.append(word)
    return [ast.dump(defined[name]) for name in used]


def find_tests(tree: Path) -> dict[tuple[Path, str], Fingerprint]:
    found = {}
    for file in sorted(file for pattern in TEST_FILES for file in tree.glob(pattern)):
        defined, inputs = dict(definitions(file)), list(examples(tree, file.name))
        for name in defined:
            if name.startswith("test_"):
                found[file, name] = (*with_helpers(name, defined), *inputs)
    return found


def select(tree: Path, left_out: dict[str, str], seen: set[Fingerprint]) -> list[tuple[Path, str]]:
    """Returns the tests that must run, and adds them to `seen`."""
    tests = find_tests(tree)
    for name, reason in left_out.items():
        if name not in (test for _, test in tests):
            sys.exit(f"released.toml leaves out {name}, which its release does not have")
        if not reason.startswith(("private names: ", "conflict: ")):
            sys.exit(f"released.toml must give 'private names: ...' or 'conflict: ...' as the reason for {name}")
    chosen = [test for test, fingerprint in tests.items() if test[1] not in left_out and fingerprint not in seen]
    seen.update(tests[test] for test in chosen)
    repeated = len(tests) - len(chosen) - len(left_out)
    print(f"{tree.name}: {len(chosen)} tests to run, {repeated} identical to newer ones, {len(left_out)} left out")
    return chosen


def unpack(commit: str, tree: Path) -> None:
    tree.mkdir()
    archive = subprocess.run(["git", "-C", TOP, "archive", commit], stdout=subprocess.PIPE, check=True).stdout
    subprocess.run(["tar", "-x", "-C", tree], input=archive, check=True)
    shutil.rmtree(tree / "python/scatter_client")
    for path in CLIENT:
        if (TOP / path).is_dir():
            shutil.copytree(TOP / path, tree / path)
        else:
            shutil.copy(TOP / path, tree / path)


def run(tree: Path, tests: list[tuple[Path, str]], options: list[str]) -> bool:
    """Returns whether all tests pass. Each directory needs its own run, because it has its own `conftest`."""
    has_passed = True
    for directory in sorted({file.parent for file, _ in tests}):
        names = [f"{file}::{name}" for file, name in tests if file.parent == directory]
        command = [sys.executable, "-B", "-m", "pytest", "-q", "-p", "no:cacheprovider", *options, *names]
        has_passed &= subprocess.run(command, cwd=tree).returncode in (0, NO_TESTS_SELECTED)
    return has_passed


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, epilog="Further arguments go to pytest.", allow_abbrev=False)
    parser.add_argument("last_release", help="the commit of the last release, which released.toml must list")
    parser.add_argument("--all", action="store_true", help="also run identical tests")
    arguments, options = parser.parse_known_args()
    releases = tomllib.loads((TOP / "python/released.toml").read_text())["release"]
    if releases[0]["commit"] != arguments.last_release:
        sys.exit(f"add the release {arguments.last_release} to the top of python/released.toml")
    seen, failed = set(find_tests(TOP).values()), []
    with tempfile.TemporaryDirectory() as scratch:
        for release in releases:
            tree = Path(scratch, release["version"])
            unpack(release["commit"], tree)
            tests = select(tree, release.get("left_out", {}), set() if arguments.all else seen)
            sys.stdout.flush()
            if not run(tree, tests, options):
                failed.append(release["version"])
    if failed:
        sys.exit(f"today's client fails the tests of {' and '.join(failed)}")


if __name__ == "__main__":
    main()
