"""Installs the package with pip, without a network."""

import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from harness import TOP


@pytest.mark.parametrize("source", ["wheel", "git"])
def test_pip_installs_a_working_package(source: str, tmp_path: Path) -> None:
    def run(*command: str) -> None:
        subprocess.run(command, cwd=tmp_path, check=True)

    def pip(*words: str) -> None:
        run(sys.executable, "-m", "pip", *words, "--no-index", "--no-deps", "--no-build-isolation", "--no-cache-dir")

    version = tomllib.loads((TOP / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    shutil.copytree(TOP / "python", tmp_path / "python")
    if source == "wheel":
        pip("wheel", "./python")
        pip("install", "--target=site", f"scatter_client-{version}-py3-none-any.whl")
    else:
        run("git", "init", "-q")
        run("git", "add", "python")
        run("git", "-c", "user.name=Test", "-c", "user.email=test@example.com", "commit", "--no-gpg-sign", "-qm", "Add")
        pip("install", "--target=site", f"git+{tmp_path.as_uri()}#subdirectory=python")
    assert (tmp_path / "site/scatter_client/py.typed").exists()
    assert "Requires-Dist: httpx" in (tmp_path / f"site/scatter_client-{version}.dist-info/METADATA").read_text()
    run("env", "PYTHONPATH=site", sys.executable, "-c", "from scatter_client import *; Client().add('installed')")
