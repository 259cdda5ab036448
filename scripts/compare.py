"""Checks that the working tree behaves in the simulator exactly like another commit.

Both simulators run the same seeds, and each seed selects its own fault profile. A digest covers the time and kind of
every event, but not the contents of messages. The first seeds therefore compare their full traces too. Only the values
in a trace count, so a rename is no difference.
"""

import argparse
import os
import re
import shutil
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from itertools import zip_longest
from pathlib import Path

TOP = Path(__file__).resolve().parents[1]
SUMMARY = re.compile(r"^seed \d+ \((?P<profile>[\w-]+)\).* digest (?P<digest>\w+)", re.MULTILINE)
VALUE = re.compile(r"\d[\da-f]*|\b(?:true|false|None)\b")


def build(source: Path, target: Path) -> Path:
    subprocess.run(["cargo", "build", "-q", "-p", "scatter-sim", "--target-dir", target], cwd=source, check=True)
    return target / "debug/scatter-sim"


def build_commit(name: str, target: Path) -> Path:
    """Returns the simulator of a commit. Only the most recently used commit stays cached."""
    revision = ["git", "rev-parse", "--verify", "--end-of-options", f"{name}^{{commit}}"]
    commit = subprocess.check_output(revision, cwd=TOP, text=True).strip()
    program = target / "compare" / commit
    if not program.exists():
        shutil.rmtree(program.parent, ignore_errors=True)
        with tempfile.TemporaryDirectory() as source:
            archive = subprocess.check_output(["git", "archive", commit], cwd=TOP)
            subprocess.run(["tar", "--extract"], input=archive, cwd=source, check=True)
            build(Path(source), program.parent).rename(program)
    return program


def run(program: Path, seed: int, *, trace: bool) -> re.Match[str]:
    """Runs one seed, and returns the match of the summary line in its output."""
    command = [str(program), "run", "--seed", str(seed), *(["--trace"] if trace else [])]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    summary = SUMMARY.search(result.stdout)
    if result.returncode != 0 or summary is None:
        sys.exit(f"compare: {' '.join(command)} failed:\n{result.stdout[-1000:]}{result.stderr[-1000:]}")
    return summary


def trace_difference(old: str, new: str) -> str | None:
    """Describes the first line whose values differ."""
    for number, (before, after) in enumerate(zip_longest(old.splitlines(), new.splitlines(), fillvalue=""), 1):
        if before != after and VALUE.findall(before) != VALUE.findall(after):
            return f"line {number} of the trace differs\n- {before}\n+ {after}"
    return None


def compare(old: Path, new: Path, seeds: int, traces: int) -> bool:
    """Prints the first difference, or a summary. Returns true if the two simulators agree."""

    def check(seed: int) -> tuple[str, str | None]:
        before, after = (run(program, seed, trace=seed <= traces) for program in (old, new))
        difference = trace_difference(before.string[: before.start()], after.string[: after.start()])
        if difference is None and before["digest"] != after["digest"]:
            difference = f"digest {before['digest']} became {after['digest']}"
        return before["profile"], difference

    profiles = set()
    with ThreadPoolExecutor(os.cpu_count()) as pool:
        for seed, (profile, difference) in enumerate(pool.map(check, range(1, seeds + 1)), 1):
            if difference:
                print(f"seed {seed} ({profile}): {difference}")
                pool.shutdown(cancel_futures=True)
                return False
            profiles.add(profile)
    print(f"{seeds} digests in {len(profiles)} profiles and {min(seeds, traces)} traces are equal")
    return True


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit", help="the commit to compare with")
    parser.add_argument("--seeds", type=int, default=1000, help="number of seeds (default: %(default)s)")
    parser.add_argument("--traces", type=int, default=50, help="number of full traces (default: %(default)s)")
    options = parser.parse_args()
    if options.seeds < 1 or options.traces < 0:
        parser.error("--seeds must be positive, and --traces must not be negative")
    target = Path(os.environ.get("CARGO_TARGET_DIR", TOP / "target")).resolve()
    try:
        old, new = build_commit(options.commit, target), build(TOP, target)
    except subprocess.CalledProcessError as error:
        sys.exit(f"compare: {' '.join(map(str, error.cmd))} failed")
    return 0 if compare(old, new, options.seeds, options.traces) else 1


if __name__ == "__main__":
    sys.exit(main())
