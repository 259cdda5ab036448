"""Tests scripts/test.sh with a stub of cargo."""

import subprocess
from pathlib import Path

import pytest


@pytest.mark.parametrize(("failing", "code"), [("nothing", 0), ("--exclude", 1), ("processes", 1)])
def test_both_halves_run_and_either_can_fail(failing: str, code: int) -> None:
    Path("scripts/cargo.sh").write_text(f'#!/bin/bash\necho "$*"\n[[ $* != *{failing}* ]]\n')
    done = subprocess.run("NEXTEST=0 scripts/test.sh all name", shell=True, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout.count(" name --")) == (code, 2)


CARGO = r"""#!/bin/bash
case $* in
    *--exclude*--tests*--list) printf '%s: test\n' unit sweep::one sweep::two starts starts_again ;;
    *--tests*--list) printf '%s: test\n' unit tool sweep::one sweep::two starts starts_again unit ;;
    *--list) printf '%s: test\n' starts starts_again ;;
    *) echo "$*" ;;
esac
"""


def run_suite(arguments: str, basic: str = "starts", slow: str = "sweep::*") -> subprocess.CompletedProcess[str]:
    Path("scripts/cargo.sh").write_text(CARGO)
    Path(".config").mkdir()
    Path(".config/basic-process-tests.txt").write_text(f"# A comment.\n\n{basic}\n")
    Path(".config/slow-tests.txt").write_text(slow)
    Path("cargo").symlink_to("scripts/cargo.sh")
    basic_build = "BASIC_PACKAGES='--workspace --exclude tool' BASIC_PROFILE=-q"
    command = f"PATH=$PWD:$PATH SCATTER_RUN_ALL=1 {basic_build} scripts/test.sh {arguments}"
    return subprocess.run(command, shell=True, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("nextest", "arguments", "ending"),
    [
        ("0", "basic", " -- --exact --skip sweep::one --skip sweep::two --skip starts_again"),
        ("0", "rest -j 2", " -j 2 -- --exact sweep::one sweep::two starts_again tool unit"),
        ("0", "basic sweep", " sweep --"),
        ("1", "basic", "--exclude tool -q --filterset not test(/^(sweep::one|sweep::two|starts_again)$/) --"),
        ("1", "rest", "--workspace --filterset test(/^(sweep::one|sweep::two|starts_again|tool|unit)$/) --"),
        ("1", "basic sweep", "--workspace --exclude tool -q sweep --"),
        ("1", "all", "--workspace --"),
    ],
)
def test_suites_divide_the_tests(arguments: str, ending: str, nextest: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("NEXTEST", nextest)
    done = run_suite(arguments)
    assert (done.returncode, {line[-len(ending) :] for line in done.stdout.splitlines()}) == (0, {ending})


@pytest.mark.parametrize(("basic", "slow"), [("start\nstarts", "unit"), ("unit", "unit"), ("starts", "gone::*")])
def test_a_stale_name_fails(basic: str, slow: str) -> None:
    done = run_suite("basic", basic, slow)
    assert (done.returncode, done.stdout) == (1, "")
    assert "there is no such test" in done.stderr
