"""scripts/compare.py, with shell scripts in place of the two simulators."""

import runpy
from pathlib import Path

import pytest

compare = runpy.run_path(str(Path(__file__).parents[1] / "compare.py"))["compare"]


def simulator(path: Path, line: str = "Accept { slot: 7, lease: true }", digest: str = "ab", status: int = 0) -> Path:
    path.write_text(f'#!/bin/sh\n[ -z "$4" ] || echo "{line}"\necho "seed $3 (calm): digest {digest}"\nexit {status}\n')
    path.chmod(0o755)
    return path


@pytest.mark.parametrize(
    ("change", "printed"),
    [
        ({"line": "Append { index: 7, leased: true }"}, "are equal"),
        ({"line": "Accept { slot: 8, lease: true }"}, "line 1 of the trace differs"),
        ({"line": "Accept { slot: 7, lease: false }"}, "line 1 of the trace differs"),
        ({"digest": "ac"}, "digest ab became ac"),
    ],
)
def test_only_renames_are_equal(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], change: dict[str, str], printed: str
) -> None:
    is_equal = compare(simulator(tmp_path / "old"), simulator(tmp_path / "new", status=0, **change), 3, 1)
    assert printed in capsys.readouterr().out
    assert is_equal == (printed == "are equal")


def test_failing_seed_is_an_error(tmp_path: Path) -> None:
    with pytest.raises(SystemExit, match="--seed 1 failed"):
        compare(simulator(tmp_path / "old"), simulator(tmp_path / "new", status=1), 1, 0)
