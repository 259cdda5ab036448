"""scripts/lint.sh checks new files and skips exempt ones."""

import shutil
import subprocess
from pathlib import Path

import pytest

PAGE = Path("crates/admin/src/page")


@pytest.fixture(autouse=True)
def sources(repository: None) -> None:
    for folder in (PAGE, Path("k8s/tests")):
        folder.mkdir(parents=True)
    shutil.copy(Path(__file__).resolve().parents[2] / "k8s/tests/requirements.txt", "k8s/tests")
    Path(".gitignore").write_text(".ci\nscripts\n")
    Path("scripts/lint/exempt.txt").write_text(f"old.py\n{PAGE}/old.js\n")


def lint(language: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["scripts/lint.sh", language], capture_output=True, text=True, check=False)


def test_new_python_needs_types() -> None:
    Path("old.py").write_text("def same(x):\n    return x\n")
    assert lint("python").returncode == 0
    shutil.copy("old.py", "new.py")
    assert "failed: mypy" in lint("python").stderr


def test_new_javascript_is_checked_with_the_globals_of_its_folder() -> None:
    (PAGE / "old.js").write_text("function isOne(x) { return x == 1; }\n")
    (PAGE / "new.js").write_text("const yes = isOne(1);\n")
    assert lint("javascript").returncode == 0
    (PAGE / "new.js").write_text("const yes = isOne(1).length == 1;\n")
    assert "failed: biome tsc" in lint("javascript").stderr
