"""worker.py COMMAND...: pipes each job through a command, and stores the output."""

import subprocess
import sys

from coordination import mirror, session, transact

with session(ttl=10) as owner:
    for queue in mirror("queue/"):
        names = (key.removeprefix("jobs/") for key in queue if key.startswith("jobs/"))
        name = next((name for name in names if f"claims/{name}" not in queue), None)
        if name is None:
            continue
        job, claim, text = f"queue/jobs/{name}", f"queue/claims/{name}", queue[f"jobs/{name}"]
        token = transact(
            [{"key": job, "exists": True}, {"key": claim, "exists": False}],
            [{"op": "put", "key": claim, "value": "", "session": owner}],
        )
        if token is None:
            continue  # The mirror is behind, so another change is on its way.
        done = subprocess.run(sys.argv[1:], input=text, stdout=subprocess.PIPE, text=True, check=False)
        result = f"failures/{name}" if done.returncode else f"results/{name}"
        transact(
            [{"key": claim, "version": token}],
            [
                {"op": "put", "key": result, "value": done.stdout},
                {"op": "delete", "key": job},
                {"op": "delete", "key": claim},
            ],
        )
