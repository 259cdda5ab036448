"""Records a release's public interface, one fact per line, or checks that a build is still compatible with it."""

import argparse
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import declared
import observed
from local_cluster import WAIT_SECONDS, Cluster, running_cluster

# Replies vary with timing, so a fact is recorded only if it holds in every round.
RECORDED_ROUNDS = 5

Source = Callable[[], Iterable[str]]


def sections(cluster: Cluster) -> Iterator[tuple[str, Source, bool]]:
    """Yields each list's name, the source of its facts, and whether the facts vary with timing."""
    yield "flags", lambda: declared.flags(cluster.programs), False
    yield "settings", lambda: declared.settings(cluster.programs), False
    yield "routes", lambda: declared.routes(cluster), False
    yield "data", lambda: observed.data(cluster), True
    yield "operations", lambda: observed.operations(cluster), True
    yield "status", lambda: observed.status(cluster), True
    yield "metrics", lambda: observed.metrics(cluster), True
    cluster.kill_node()
    yield "problems", lambda: observed.problems(cluster), True


def record(file: Path, source: Source, varies: bool) -> None:
    facts = set.intersection(*(set(source()) for _ in range(RECORDED_ROUNDS if varies else 1)))
    if not facts:
        sys.exit(f"interface: found nothing for {file}")
    # The promises of earlier releases stay, even if this run has not observed them.
    if file.exists():
        facts.update(file.read_text().splitlines())
    file.parent.mkdir(exist_ok=True)
    file.write_text("".join(f"{fact}\n" for fact in sorted(facts)))
    print(f"interface: wrote {len(facts)} facts to {file}")


def check(file: Path, source: Source, varies: bool) -> bool:
    released = set(file.read_text().splitlines())
    deadline = time.monotonic() + WAIT_SECONDS
    missing = released.difference(source())
    while missing and varies and time.monotonic() < deadline:
        time.sleep(0.5)
        missing.difference_update(source())
    print(f"interface: {file.name}: {len(released) - len(missing)} of {len(released)} facts hold")
    for fact in sorted(missing):
        print(f"  removed or changed: {fact}")
    return not missing


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("action", choices=["record", "check"])
    parser.add_argument("release", help="the release name, used as the directory of its lists")
    parser.add_argument("programs", type=Path, help="the directory of the programs")
    options = parser.parse_args()
    lists = Path(__file__).parent / options.release
    if options.action == "check" and not lists.is_dir():
        parser.error(f"{lists} does not exist; `make interface-list` writes it")
    passed = True
    with running_cluster(options.programs.resolve()) as cluster:
        for name, source, varies in sections(cluster):
            if options.action == "record":
                record(lists / f"{name}.txt", source, varies)
            else:
                passed &= check(lists / f"{name}.txt", source, varies)
    return int(not passed)


if __name__ == "__main__":
    sys.exit(main())
