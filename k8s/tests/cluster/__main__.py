"""Runs tracks of scenarios in parallel, on the host of the cluster that `scripts/kubernetes.sh` started."""

import argparse
import sys
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from cluster.release import Release
from cluster.scenarios import TRACKS, Scenario

# Tracks mostly wait, so two cores are enough for this many.
PARALLEL_TRACKS = 2


def run_track(track: dict[str, Scenario], options: argparse.Namespace) -> str | None:
    """Returns the name of the scenario that failed, if any."""
    name = next(iter(track))
    release = Release(name, options.programs, options.work)
    try:
        for name in track:
            track[name](release)
        assert release.load, "the track ran without load"
        release.say(release.load.finish())
    except Exception:
        release.say(f"{name} FAILED\n{traceback.format_exc()}")
        release.save_diagnostics(options.logs)
        return name
    finally:
        release.remove()
    return None


def main() -> None:
    parser = argparse.ArgumentParser(usage="scripts/pods.sh [SCENARIO...]", prog="pods")
    for folder in ("--programs", "--work", "--logs"):
        parser.add_argument(folder, type=Path)
    parser.add_argument("--list", action="store_true", help="only print the selected scenarios")
    parser.add_argument("scenarios", nargs="*")
    options = parser.parse_args()
    known = [name for track in TRACKS for name in track]
    selected = options.scenarios or known
    if unknown := [name for name in selected if name not in known]:
        parser.error(f"unknown scenario {', '.join(unknown)}; choose from {', '.join(known)}")
    if options.list:
        print(*selected, sep="\n")
        return
    tracks = [{name: track[name] for name in track if name in selected} for track in TRACKS]
    with ThreadPoolExecutor(PARALLEL_TRACKS) as pool:
        results = [pool.submit(run_track, track, options) for track in tracks if track]
    if failed := [name for result in results if (name := result.result())]:
        sys.exit(f"pods: failed scenarios: {', '.join(failed)}")


if __name__ == "__main__":
    main()
