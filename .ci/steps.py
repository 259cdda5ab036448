"""The definition of CI's steps, and the records of the inputs with which long steps last passed."""

import hashlib
import os
import subprocess
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

STEPS = Path(".ci/steps.toml")


@dataclass(frozen=True)
class Step:
    name: str
    run: str
    """A bash script."""
    needs: Sequence[str] = ()
    """Earlier steps that must pass first."""
    locks: Sequence[str] = ()
    """Steps that share a lock never run at the same time."""
    idle: bool = False
    """The step only gets CPU time that the others leave unused."""
    essential: bool = False
    """A plain run waits for the step even beyond its time limit."""
    inputs: Sequence[str] = ()
    """Git pathspecs, which mark a long step. It is skipped if it has passed here with the same contents of them."""
    minutes: float = 0
    """The expected duration of a long step on a fast host, which must fit into the rest of the time budget."""
    requires: str = ""
    """A command that fails on a machine that cannot run the step."""
    timeout: float = 1800
    """Seconds after which the step is stopped and fails."""
    closing_lines: int = 0
    """The number of its last lines that the summary repeats."""

    def digest(self) -> str:
        """Hashes the command and the input files in the working tree, whether they are committed or not."""
        digest = hashlib.sha256(self.run.encode())
        for pathspec in self.inputs:
            command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", pathspec]
            names = set(subprocess.check_output(command, text=True).split("\0"))
            files = sorted(filter(Path.is_file, map(Path, names)))
            if not files:
                raise ValueError(f"the input {pathspec} of step {self.name} matches no file")
            for file in files:
                digest.update(f"\0{file}\0{os.access(file, os.X_OK)}".encode())
                digest.update(hashlib.sha256(file.read_bytes()).digest())
        return digest.hexdigest()

    def can_run_here(self) -> bool:
        return subprocess.run(["bash", "-c", self.requires], capture_output=True, check=False).returncode == 0


@dataclass(frozen=True)
class Record:
    """A step's last pass on this machine. The file is outside the repository, so that no commit can pass a step."""

    file: Path

    def passed_with(self, digest: str) -> str:
        """Returns the commit at which the step last passed, or an empty string if it had other inputs then."""
        recorded, _, commit = (self.file.read_text() if self.file.exists() else "").partition("\n")
        return commit.strip() if recorded == digest else ""

    def save(self, digest: str, commit: str) -> None:
        self.file.parent.mkdir(parents=True, exist_ok=True)
        self.file.write_text(f"{digest}\n{commit}\n")

    def delete(self) -> None:
        self.file.unlink(missing_ok=True)


def describe_checkout() -> str:
    """Returns the commit and its date, and says whether the working tree differs from it."""
    head = subprocess.run(["git", "log", "-1", "--format=%h of %cs"], capture_output=True, text=True, check=False)
    changes = subprocess.check_output(["git", "status", "--porcelain"])
    return (head.stdout.strip() or "no commit") + (" with local changes" if changes else "")


def load(names: Sequence[str]) -> list[Step]:
    """Returns the named steps and those that they need, in the file's order. No names select all steps."""
    steps: dict[str, Step] = {}
    for name, keys in tomllib.loads(STEPS.read_text()).items():
        step = Step(name, **keys)
        if missing := set(step.needs) - steps.keys():
            raise ValueError(f"step {name} needs {min(missing)}, which is not an earlier step")
        steps[name] = step
    selected = set(names or steps)
    if unknown := selected - steps.keys():
        raise ValueError(f"there is no step {min(unknown)}; the steps are: {' '.join(steps)}")
    for step in reversed(steps.values()):
        if step.name in selected:
            selected.update(step.needs)
    return [step for step in steps.values() if step.name in selected]
