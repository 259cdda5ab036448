"""worker.py COMMAND...: pipes each job through a command, and stores the output."""

import subprocess
import sys

from scatter_client import Client, If, Op

with Client() as client, client.session(ttl=10) as session:
    for queue in client.mirror("queue/"):
        session.check()
        names = (key.removeprefix("jobs/") for key in queue if key.startswith("jobs/"))
        name = next((name for name in names if f"claims/{name}" not in queue), None)
        if name is None:
            continue
        job, claim = f"queue/jobs/{name}", f"queue/claims/{name}"
        claimed = client.commit([Op.put(claim, "", session=session.id)], when=[If.exists(job), If.absent(claim)])
        if not claimed:
            continue  # The mirror is behind, so another change is on its way.
        done = subprocess.run(sys.argv[1:], input=queue[f"jobs/{name}"], stdout=subprocess.PIPE, check=False)
        result = Op.put(f"failures/{name}" if done.returncode else f"results/{name}", done.stdout)
        client.commit([result, Op.delete(job), Op.delete(claim)], when=[If.version(claim, claimed.version)])
