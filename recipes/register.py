"""register.py KEY ADDRESS: publishes an address for as long as this process runs."""

import signal
import sys

from coordination import session, transact

key, address = sys.argv[1:]
with session(ttl=10) as owner:
    transact([], [{"op": "put", "key": key, "value": address, "session": owner}])
    signal.pause()  # Serve requests here.
