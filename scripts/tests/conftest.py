"""A scratch repository in which the scripts run."""

import shutil
import subprocess
from pathlib import Path

import pytest

TOP = Path(__file__).resolve().parents[2]


@pytest.fixture(autouse=True)
def repository(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Changes into a new git repository with a copy of the scripts."""
    for folder in (".ci", "scripts"):
        shutil.copytree(TOP / folder, tmp_path / folder)
    shutil.copy(TOP / "Cargo.toml", tmp_path)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("CARGO_TARGET_DIR", str(tmp_path / "target"))
    subprocess.run(["git", "init", "--quiet"], check=True)
