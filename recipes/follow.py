"""follow.py PREFIX: prints the keys of a prefix whenever they change."""

import sys

from scatter_client import Client

for state in Client().mirror(sys.argv[1]):
    print({key: value.decode(errors="backslashreplace") for key, value in state.items()}, flush=True)
