"""capture.py SEGMENT FILE: keeps a copy of one segment of the ring in SQLite."""

import sqlite3
import sys

from scatter_client import Client

segment, file = sys.argv[1:]
database = sqlite3.connect(file)
database.execute("CREATE TABLE IF NOT EXISTS keys (key BLOB PRIMARY KEY, version INTEGER, value BLOB)")
database.execute("CREATE TABLE IF NOT EXISTS position AS SELECT '' AS id")
[(after,)] = database.execute("SELECT id FROM position")
for event in Client().watch(segment=segment, after=after):
    with database:  # The changes and their ID are committed together.
        if event.kind == "reset":
            database.execute("DELETE FROM keys")
        for change in event.changes:
            key = change.key.encode(errors="surrogateescape")
            if change.value is None:
                database.execute("DELETE FROM keys WHERE key = ?", [key])
            else:
                database.execute("REPLACE INTO keys VALUES (?, ?, ?)", [key, change.version, change.value])
        database.execute("UPDATE position SET id = ?", [event.id])
    print(event.kind, len(event.changes), flush=True)
