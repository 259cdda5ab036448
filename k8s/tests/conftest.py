"""Fixtures shared by all tests."""

import os
from pathlib import Path

import pytest


@pytest.fixture(scope="session")
def programs() -> Path:
    """The directory of the built programs."""
    folder = Path(os.environ.get("SCATTER_PROGRAMS", "."))
    if not (folder / "scatter-node").exists():
        if os.environ.get("SCATTER_RUN_ALL"):
            pytest.fail(f"there is no scatter-node in {folder}")
        pytest.skip("SCATTER_PROGRAMS names no directory with the built programs")
    return folder
