"""register.py KEY ADDRESS: publishes an address for as long as this process runs."""

import sys

from scatter_client import Client

key, address = sys.argv[1:]
with Client() as client, client.session(ttl=10) as session:
    client.put(key, address, session=session.id)
    session.lost.wait()  # Serve requests until then.
