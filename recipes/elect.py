"""elect.py NAME: waits to become the leader, then counts once a second."""

import sys
import time

from scatter_client import Client, Op

with Client() as client, client.session(ttl=10) as session, session.lock("leaders/clock", sys.argv[1]) as lock:
    print("leading with token", lock.token, flush=True)
    # The condition rejects the write of a leader that has been replaced.
    while client.commit([Op.add("ticks", 1)], when=[lock.held]):
        time.sleep(1)
    sys.exit("no longer the leader")
