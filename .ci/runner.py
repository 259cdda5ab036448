"""Runs CI's steps in parallel and reports the result of each."""

import argparse
import contextlib
import itertools
import os
import signal
import subprocess
import sys
import time
from dataclasses import dataclass
from pathlib import Path

from steps import Record, Step, describe_checkout, load

# The default of CI_BUDGET_MINUTES. It leaves a slow host 15 minutes to finish its last long step within 90 minutes.
BUDGET_MINUTES = 75
# The default of CI_LIMIT_MINUTES. The steps that it stops have time to clean up within 90 minutes.
LIMIT_MINUTES = 85
OUT_OF_TIME = "not run: the time limit has passed"
POLL_SECONDS = 0.05
# The time between SIGTERM and SIGKILL, in which a step removes its containers and mounts.
CLEANUP_SECONDS = 60
FAILURE_LINES = 30
# The summary repeats this many lines of a failed step's first panic.
PANIC_LINES = 20


@dataclass
class Job:
    """One run of a step. It is over once it has a result."""

    step: Step
    log: Path
    record: Record
    digest: str
    checkout: str
    result: str = ""
    failed: bool = False
    process: subprocess.Popen[bytes] | None = None
    started: float = 0
    seconds: float = 0
    cpu_seconds: float = 0
    stop_reason: str = ""
    kill_at: float = 0

    def start(self) -> None:
        print(f"ci: started {self.step.name}")
        priority = ["chrt", "--idle", "0"] if self.step.idle else []
        command = [*priority, "bash", "-euo", "pipefail", "-c", self.step.run]
        self.started = time.monotonic()
        with self.log.open("wb") as log:
            # Stay in this session: Linux may divide CPU time equally between sessions, regardless of priority.
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0)

    def send(self, number: int) -> bool:
        """Signals the step's process group. Returns whether it has any process."""
        assert self.process
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.process.pid, number)
            return True
        return False

    def stop(self, reason: str) -> None:
        if not self.stop_reason:
            self.stop_reason, self.kill_at = reason, time.monotonic() + CLEANUP_SECONDS
            self.send(signal.SIGTERM)

    def poll(self) -> None:
        assert self.process
        # A child's CPU time is added to ours when it is reaped.
        before = children_cpu_seconds()
        code = self.process.poll()
        self.cpu_seconds += children_cpu_seconds() - before
        self.seconds = time.monotonic() - self.started
        if self.stop_reason:
            if not self.send(0) or time.monotonic() > self.kill_at:
                self.send(signal.SIGKILL)
                self.finish(self.stop_reason)
        elif code is not None:
            self.finish(f"exit code {code}" if code else "")
        elif self.seconds > self.step.timeout:
            self.stop("timed out")

    def finish(self, failure: str) -> None:
        self.failed = failure not in ("", OUT_OF_TIME)
        self.result = f"FAILED: {failure}" if self.failed else failure or "passed"
        print(f"\n== ci: {self.step.name}: {self.result} ==", *self.output(), sep="\n")
        if failure:
            self.record.delete()
        elif self.step.inputs:
            self.record.save(self.digest, self.checkout)

    def output(self) -> list[str]:
        return self.log.read_text(errors="replace").splitlines()

    def first_panic(self) -> list[str]:
        lines = itertools.dropwhile(lambda line: " panicked at " not in line, self.output())
        return list(itertools.islice(lines, PANIC_LINES))


def children_cpu_seconds() -> float:
    times = os.times()
    return times.children_user + times.children_system


def running(jobs: list[Job]) -> list[Job]:
    return [job for job in jobs if job.process and not job.result]


def start_ready(jobs: list[Job], deadline: float | None, interrupted: bool) -> None:
    """With a deadline, the long steps wait for all others, because they may use only the time that is left."""
    for job in jobs:
        if job.process or job.result:
            continue
        unmet = [other for other in jobs if other.step.name in job.step.needs and other.result != "passed"]
        held = {lock for other in running(jobs) for lock in other.step.locks}
        if interrupted:
            job.result, job.failed = "not run: interrupted", True
        elif blockers := [other.step.name for other in unmet if other.result]:
            job.result, job.failed = f"not run: needs {blockers[0]}", True
        elif unmet or not held.isdisjoint(job.step.locks):
            continue
        elif deadline is None or not job.step.inputs:
            job.start()
        elif all(other.result for other in jobs if not other.step.inputs):
            if time.monotonic() + 60 * job.step.minutes <= deadline:
                job.start()
            else:
                job.result = f"not run: its {job.step.minutes:g} minutes do not fit into the time budget"


def give_up(jobs: list[Job]) -> None:
    """Ends the unfinished steps that are not essential, so that a slow host still gives a verdict on the others."""
    for job in jobs:
        if job.result or job.step.essential:
            continue
        if job.process:
            job.stop(OUT_OF_TIME)
        else:
            job.result = OUT_OF_TIME


def run(jobs: list[Job], deadline: float | None, limit: float | None) -> None:
    received: set[int] = set()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: received.add(number))
    try:
        while not all(job.result for job in jobs):
            if limit is not None and time.monotonic() >= limit:
                give_up(jobs)
            start_ready(jobs, deadline, interrupted=bool(received))
            time.sleep(POLL_SECONDS)
            for job in running(jobs):
                if received:
                    job.stop("interrupted")
                job.poll()
    finally:
        for job in running(jobs):
            job.stop("interrupted")


def summarize(jobs: list[Job], began: float) -> None:
    print(f"\n== ci: steps, in seconds ==\n{'step':14} start  time   CPU  result")
    for job in jobs:
        times = f"{job.started - began:6.0f}{job.seconds:6.0f}{job.cpu_seconds:6.0f}" if job.process else ""
        print(f"{job.step.name:14}{times:18}  {job.result}")
    # Failures come last, because some log viewers keep only the last lines.
    for job in sorted((job for job in jobs if job.process), key=lambda job: job.failed):
        if job.failed and (panic := job.first_panic()):
            print(f"== ci: first panic of {job.step.name} ==", *panic, sep="\n")
        if count := job.step.closing_lines or (FAILURE_LINES if job.failed else 0):
            print(f"== ci: closing lines of {job.step.name} ==", *job.output()[-count:], sep="\n")
    failed = [job.step.name for job in jobs if job.failed]
    verdict = f"FAILED ({', '.join(failed)})" if failed else "PASSED"
    remark = ""
    for reason in ("not run", "skipped"):
        if omitted := [job.step.name for job in jobs if job.result.startswith(reason)]:
            remark += f"; {reason}: {', '.join(omitted)}"
    print(f"ci: {verdict} in {time.monotonic() - began:.0f} s{remark}")


def plan(step: Step, logs: Path, records: Path, forced: bool) -> Job:
    checkout = describe_checkout() if step.inputs else ""
    job = Job(step, logs / f"{step.name}.log", Record(records / step.name), step.digest(), checkout)
    if step.inputs and not forced and (commit := job.record.passed_with(job.digest)):
        job.result = f"skipped: inputs unchanged since it passed at {commit}"
    elif not step.can_run_here():
        job.result, job.failed = f"not run: requires `{step.requires}`", forced
    return job


def seconds_of(variable: str, default_minutes: float) -> float:
    text = os.environ.get(variable) or default_minutes
    try:
        return 60 * float(text)
    except ValueError:
        raise ValueError(f"{variable} must be a number, not {text}") from None


def main() -> int:
    parser = argparse.ArgumentParser(prog=".ci/run", description=__doc__)
    parser.add_argument("steps", nargs="*", metavar="STEP", help="run only these steps and those that they need")
    parser.add_argument("--all", action="store_true", help="run every long step, without a time budget")
    parser.add_argument("--list", action="store_true", help="show the steps without running them")
    parser.add_argument("--logs", type=Path, required=True, help=argparse.SUPPRESS)
    parser.add_argument("--records", type=Path, required=True, help=argparse.SUPPRESS)
    options = parser.parse_args()
    forced = options.all or bool(options.steps)
    try:
        budget, limit = seconds_of("CI_BUDGET_MINUTES", BUDGET_MINUTES), seconds_of("CI_LIMIT_MINUTES", LIMIT_MINUTES)
        jobs = [plan(step, options.logs, options.records, forced) for step in load(options.steps)]
    except ValueError as error:
        parser.error(str(error))
    if options.list:
        for job in jobs:
            print(f"{job.step.name:14}{job.result or 'would run'}")
        return 0
    options.logs.mkdir(parents=True, exist_ok=True)
    print(f"ci: a step's output is shown when it ends; follow it meanwhile in {options.logs}")
    began = time.monotonic()
    run(jobs, deadline=None if forced else began + budget, limit=None if forced else began + limit)
    summarize(jobs, began)
    return int(any(job.failed for job in jobs))


if __name__ == "__main__":
    sys.exit(main())
