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


def test_no_module_of_a_test_directory_is_left_out() -> None:
    for root in TOP.glob("crates/**/tests/*/main.rs"):
        for name in {file.stem for file in root.parent.glob("*.rs")} - {"main"}:
            assert f"mod {name};" in root.read_text(), f"{root} lacks the module {name}"


def test_every_process_test_runs_without_nextest() -> None:
    for crate in (TOP / "crates/dev/e2e", TOP / "crates/dev/churn"):
        listed = tomllib.loads((crate / "Cargo.toml").read_text()).get("test", [])
        separate = {test["name"] for test in listed if not test.get("test", True)}
        for name in {file.stem for file in crate.glob("tests/*")} - separate:
            assert f"--test {name} " in (TOP / "scripts/test.sh").read_text(), f"scripts/test.sh lacks {name}"
    for file in TOP.glob("crates/dev/e2e/src/**/*.rs"):
        assert "#[cfg(test)]" not in file.read_text(), f"scripts/test.sh does not run the unit tests of {file}"
