"""Checks that cargo compiles every test file of the crates that list their test programs."""

import tomllib
from pathlib import Path

TOP = Path(__file__).resolve().parents[2]


def test_no_test_file_is_left_out() -> None:
    roots = list(TOP.glob("crates/**/tests/main.rs"))
    assert roots
    for root in roots:
        programs = {test["name"] for test in tomllib.loads((root.parents[1] / "Cargo.toml").read_text())["test"]}
        names = {file.relative_to(root.parent).parts[0].removesuffix(".rs") for file in root.parent.rglob("*.rs")}
        for name in names - programs:
            assert f"mod {name};" in root.read_text(), f"{root} lacks the module {name}"
