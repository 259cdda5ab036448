"""How `released.py` chooses the old tests that must run."""

from pathlib import Path

import pytest

from released import find_tests, select

TESTS = """
LIMIT = 1
def school(): return LIMIT
def test_fixture(school): pass
def test_plain(): assert True
"""
GUIDE = "Prose.\n```python\nprint(1)\n```\n"


def write_tree(tree: Path, tests: str = TESTS, guide: str = GUIDE) -> Path:
    for name, text in {"python/tests/test_guides.py": tests, "docs/how-to/python.md": guide}.items():
        (tree / name).parent.mkdir(parents=True)
        (tree / name).write_text(text)
    return tree


@pytest.mark.parametrize(
    ("before", "after", "chosen"),
    [
        ("Prose", "Other prose", []),
        ("assert True", "assert True  # A comment", []),
        ("assert True", "assert 1", ["test_plain"]),
        ("LIMIT = 1", "LIMIT = 2", ["test_fixture"]),
        ("print(1)", "print(2)", ["test_fixture", "test_plain"]),
    ],
)
def test_a_test_runs_once_if_its_code_or_examples_differ(
    tmp_path: Path, before: str, after: str, chosen: list[str]
) -> None:
    today = write_tree(tmp_path / "today", TESTS.replace(before, after), GUIDE.replace(before, after))
    seen = set(find_tests(today).values())
    assert [name for _, name in select(write_tree(tmp_path / "newer"), {}, seen)] == chosen
    assert select(write_tree(tmp_path / "older"), {}, seen) == []


def test_leaving_a_test_out_needs_its_name_and_a_reason(tmp_path: Path) -> None:
    tree = write_tree(tmp_path)
    assert [name for _, name in select(tree, {"test_plain": "conflict: both"}, set())] == ["test_fixture"]
    for left_out in ({"test_plain": "it fails"}, {"test_gone": "conflict: both"}):
        with pytest.raises(SystemExit):
            select(tree, left_out, set())
