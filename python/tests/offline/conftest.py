"""The tests in this directory need no cluster."""

import pytest


@pytest.fixture(autouse=True)
def empty_store() -> None:
    """Replaces the fixture that would start one."""
