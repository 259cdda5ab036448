"""The errors of scripts/release.sh. `make upgrade-test` covers its build."""

import shutil
import subprocess


def error(clone: str) -> str:
    done = subprocess.run([f"{clone}/scripts/release.sh", "1234567"], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout) == (1, "")
    return done.stderr


def test_missing_history_is_explained() -> None:
    commit = "git -c user.name=test -c user.email=test@localhost -c commit.gpgsign=false commit -q --allow-empty -m x"
    clone = "git clone -q --no-local --depth 1 . shallow"
    subprocess.run(f"git add . && {commit} && {commit} && {clone}", shell=True, check=True)
    assert "no commit 1234567" in error(".")
    assert "git fetch --unshallow" in error("shallow")
    shutil.rmtree(".git")
    assert "not a git clone" in error(".")
