"""follow.py PREFIX: prints the keys of a prefix whenever they change."""

import sys

from coordination import mirror

for state in mirror(sys.argv[1]):
    print(state, flush=True)
