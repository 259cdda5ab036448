"""A light, steady load whose histories `scatter-churn judge` checks for linearizability."""

import asyncio
import json
import subprocess
import threading
import time
from pathlib import Path

from cluster.bearer import Bearer
from cluster.commands import TIMEOUT

REQUEST_TIMEOUT_SECONDS = 5
# At most about 20 requests a second.
OPTIONS = ("--clients=3", "--pace=150ms", f"--timeout={REQUEST_TIMEOUT_SECONDS}s", f"--patience={TIMEOUT}s")
# Number of successful reads, and of successful writes, that shows that the cluster is serving.
MIN_SUCCESSES = 10


class Load:
    def __init__(self, program: Path, proxy: Bearer) -> None:
        self.proxy = proxy
        self.last_failure = ""
        loop = asyncio.new_event_loop()
        self.address = loop.run_until_complete(proxy.open())
        threading.Thread(target=loop.run_forever, daemon=True).start()
        self.process = subprocess.Popen(
            [program, "judge", self.address, *OPTIONS], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )

    def checkpoint(self) -> tuple[int, int]:
        """Waits until requests succeed. Returns how many succeeded and failed since the last checkpoint."""
        assert self.process.stdin and self.process.stdout
        print(MIN_SUCCESSES, file=self.process.stdin, flush=True)
        line = self.process.stdout.readline()
        assert line.startswith("{"), f"the cluster stopped serving: {line}{self.process.stdout.read()}"
        counts = json.loads(line)
        self.last_failure = counts["last_failure"] or self.last_failure
        return counts["answered"], counts["refused"] + counts["unheard"]

    def checkpoint_after_outage(self) -> tuple[int, int]:
        """Like `checkpoint`, and also counts the requests that began during the outage and have yet to time out."""
        counts = [self.checkpoint()]
        all_ended = time.monotonic() + REQUEST_TIMEOUT_SECONDS
        while time.monotonic() < all_ended:
            counts.append(self.checkpoint())
        return sum(succeeded for succeeded, _ in counts), sum(failed for _, failed in counts)

    def finish(self) -> str:
        """Reads every key once more and checks all histories. Returns the summary."""
        summary, _ = self.process.communicate("")
        assert self.process.returncode == 0, summary
        return summary.strip()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
