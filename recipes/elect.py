"""elect.py NAME: waits to become the leader, then counts once a second."""

import sys
import time

from coordination import lock, session, transact

with session(ttl=10) as owner:
    token = lock("leaders/clock", sys.argv[1], owner)
    print("leading with token", token, flush=True)
    # The condition rejects the write of a leader that has been replaced.
    while transact([{"key": "leaders/clock", "version": token}], [{"op": "add", "key": "ticks", "by": 1}]):
        time.sleep(1)
    sys.exit("no longer the leader")
