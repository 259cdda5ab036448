"""Tests scripts/test.sh without nextest, with a stub of cargo."""

import subprocess
from pathlib import Path

import pytest


@pytest.mark.parametrize(("failing", "code"), [("nothing", 0), ("--exclude", 1), ("processes", 1)])
def test_both_halves_run_and_either_can_fail(failing: str, code: int) -> None:
    Path("scripts/cargo.sh").write_text(f'#!/bin/bash\necho "$*"\n[[ $* != *{failing}* ]]\n')
    done = subprocess.run("NEXTEST=0 scripts/test.sh all name", shell=True, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout.count(" name --")) == (code, 2)
