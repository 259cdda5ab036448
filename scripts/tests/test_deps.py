"""Tests scripts/deps.sh with stubs that imitate the compilers of other systems."""

import os
import subprocess
from pathlib import Path

import pytest


def deps(**variables: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["scripts/deps.sh"], env=os.environ | variables, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("facts", "error"),
    [
        ("8 2 11 __clang_major__", ""),
        ("8 2 4 14", ""),
        ("8 2 10 __clang_major__", "g++ 11"),
        ("8 2 4 12", "clang++ 13"),
        ("4 2 12 __clang_major__", "64-bit"),
        ("8 __GLIBC__ 12 __clang_major__", "glibc"),
    ],
)
def test_the_compiler_is_checked(facts: str, error: str) -> None:
    compiler = Path("compiler").resolve()
    compiler.write_text(f"#!/bin/sh\necho {facts}\n")
    compiler.chmod(0o755)
    done = deps(CXX=str(compiler))
    assert done.returncode == bool(error)
    assert error in done.stderr


def test_libclang_path_must_hold_the_library() -> None:
    assert "LIBCLANG_PATH" in deps(LIBCLANG_PATH=".").stderr
    Path("libclang.so.19").touch()
    assert deps(LIBCLANG_PATH=".").returncode == 0
    assert deps(LIBCLANG_PATH="libclang.so.19").returncode == 0


@pytest.mark.parametrize(("run_all", "code"), [("", 0), ("1", 1)])
def test_a_user_without_root_needs_no_test_tools(run_all: str, code: int) -> None:
    Path("stubs").write_text('id() { echo 1000; }; sudo() { false; }; command() { [ "$2" != jq ]; }')
    variables = os.environ | {"BASH_ENV": "stubs", "SCATTER_RUN_ALL": run_all}
    done = subprocess.run(["scripts/deps.sh", "test"], env=variables, capture_output=True, text=True, check=False)
    assert done.returncode == code
    assert "missing: jq" in done.stderr
