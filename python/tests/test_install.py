"""Builds the package, and installs it with pip, without a network."""

import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from harness import TOP


def test_the_generated_client_is_current() -> None:
    subprocess.run([sys.executable, TOP / "python/generate.py", "--check"], check=True)


@pytest.mark.parametrize("source", ["wheel", "sdist", "git"])
def test_pip_installs_a_working_package(source: str, tmp_path: Path) -> None:
    def run(*command: str) -> None:
        subprocess.run(command, cwd=tmp_path, check=True)

    def pip(*words: str) -> None:
        run(sys.executable, "-m", "pip", *words, "--no-index", "--no-deps", "--no-build-isolation", "--no-cache-dir")

    version = tomllib.loads((TOP / "Cargo.toml").read_text())["workspace"]["package"]["version"]
    shutil.copytree(TOP / "python", tmp_path / "python")
    if source != "git":
        file = f"python/dist/scatter_client-{version}" + ("-py3-none-any.whl" if source == "wheel" else ".tar.gz")
        run(sys.executable, "-m", "build", "--no-isolation", f"--{source}", "python")
        run(sys.executable, "-m", "twine", "check", "--strict", file)
        pip("install", "--target=site", file)
    else:
        run("git", "init", "-q")
        run("git", "add", "python")
        run("git", "-c", "user.name=Test", "-c", "user.email=test@example.com", "commit", "--no-gpg-sign", "-qm", "Add")
        pip("install", "--target=site", f"git+{tmp_path.as_uri()}#subdirectory=python")
    assert (tmp_path / "site/scatter_client/py.typed").exists()
    info = tmp_path / f"site/scatter_client-{version}.dist-info"
    assert "Requires-Dist: h11" in (info / "METADATA").read_text()
    assert (TOP / "python/README.md").read_text() in (info / "METADATA").read_text()
    assert (info / "licenses/LICENSE").read_text() == (TOP / "LICENSE").read_text()
    run("env", "PYTHONPATH=site", sys.executable, "-c", "from scatter_client import *; Client().add('installed')")
