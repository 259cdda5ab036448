"""Generates random requests, and reduces the replies to what must be equal in Consul and Scatter."""

import base64
import random
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from urllib.parse import quote

from servers import Api, Reply
from spelling import Spelling

PLAIN = ["a", "a/", "a/b/c", "m é+%", "z/z", "z/.a/...", "z/?#;"]
LOCKS = ["a/lock", "z/lock"]
# These keys get locks and plain writes. Consul then resets LockIndex, and may count an identical write as a change.
# Their values are therefore unique, and their LockIndex is not compared.
MIXED = ["a/mixed", "mixed"]
KEYS = PLAIN + LOCKS + MIXED
PREFIXES = ["", "a", "a/", "a/b", "m", "none", "z/"]
READS = ["get", "check-index", "check-session", "check-not-exists"]
INDEXED = ["cas", "delete-cas", "check-index"]
WRITES = {
    "set": "PUT {path}?flags={Flags}",
    "cas": "PUT {path}?flags={Flags}&cas={Index}",
    "lock": "PUT {path}?flags={Flags}&acquire={Session}",
    "unlock": "PUT {path}?flags={Flags}&release={Session}",
    "delete": "DELETE {path}",
    "delete-cas": "DELETE {path}?cas={Index}",
}


class Sequence:
    """The requests of one seed to one server. Indexes and session IDs are numbered in order of appearance."""

    def __init__(self, api: Api, seed: int) -> None:
        self.api, self.root, self.random = api, f"{seed}/", random.Random(seed)
        self.spelling = Spelling(self.random)
        self.indexes: dict[str, list[int]] = defaultdict(lambda: [0])
        self.sessions: list[str] = []
        self.log: list[str] = []
        self.live = [self.create_session() for _ in range(2)]

    def step(self) -> object:
        weights = {self.write: 10, self.transact: 6, self.get: 4, self.scan: 4, self.use_session: 1, self.block: 1}
        return self.random.choices(list(weights), list(weights.values()))[0]()

    def call(self, line: str, body: object = b"") -> object:
        line = self.spelling.request(line)
        reply = self.api.call(line, body)
        self.log.append(f"{line} {body!r} -> {reply.status} {reply.body!r}")
        return self.reduce(reply)

    def reduce(self, reply: Reply) -> object:
        is_error_text = reply.status != 200 and isinstance(reply.body, bytes)
        return reply.status, bool(reply.body) if is_error_text else self.normalise(reply.body)

    def normalise(self, body: Any) -> object:
        match body:
            case list():
                return [self.normalise(item) for item in body]
            case {"Results": results, "Errors": errors}:
                return self.normalise(results), errors and [error["OpIndex"] for error in errors]
            case {"KV": row}:
                return self.normalise(row)
            case {"ID": session}:
                return self.sessions.index(session), [body[name] for name in ("Name", "Behavior", "TTL", "LockDelay")]
            case {"Key": key}:
                row, known = dict(body), self.indexes[key]
                for name in ("CreateIndex", "ModifyIndex"):
                    if row[name] not in known:
                        assert row[name] > known[-1], f"the index of {key} fell"
                        known.append(row[name])
                    row[name] = known.index(row[name])
                if "Session" in row:
                    row["Session"] = self.sessions.index(row["Session"])
                if key.removeprefix(self.root) in MIXED:
                    del row["LockIndex"]
                return row
        return body

    def path(self, names: list[str]) -> str:
        return "kv/" + quote(self.root + self.random.choice(names))

    def create_session(self) -> str:
        behaviour = self.random.choice(["", "release", "delete", "delete"])
        ttl = self.random.choice(["", "", "0s", "1h", "+3600.0s", ".5h30m"])
        fields = self.spelling.fields({"Name": behaviour, "Behavior": behaviour, "TTL": ttl})
        fields["LockDelay"] = self.random.choice(["0s", "0", "0.0ms", 0, 0.0])
        reply = self.api.call("PUT session/create", fields)
        assert reply.status == 200, (fields, reply)
        self.sessions.append(reply.body["ID"])
        return self.sessions[-1]

    def some_session(self) -> str:
        return self.random.choice(self.live if self.random.random() < 0.9 else self.sessions)

    def operation(self, session: str, in_transaction: bool) -> dict[str, Any]:
        name = self.random.choice(KEYS)
        verbs = ["delete", "delete-cas", *(READS if in_transaction else [])]
        verbs += ["set", "set", "set", "cas", "cas"] if name not in LOCKS else []
        verbs += ["lock", "lock", "lock", "unlock", "unlock"] if name not in PLAIN else []
        verb, key = self.random.choice(verbs), self.root + name
        # For an identical write in a transaction, Consul 1.7 reports an index that it does not store.
        value = self.random.randbytes(8) if name in MIXED or in_transaction else self.random.choice([b"", b"\xff\0"])
        operation = {"Verb": verb, "Key": key, "Value": base64.b64encode(value).decode()}
        index = self.random.choice([0, *self.indexes[key][-2:], self.indexes[key][-1]])
        numbers = {"Flags": self.random.choice([0, 0, 2**64 - 1]), "Index": index if verb in INDEXED else 0}
        if verb != "lock" and self.random.random() < 0.1:
            session = "nobody"
        return operation | numbers | ({"Session": session} if verb in ("lock", "unlock", "check-session") else {})

    def write(self) -> object:
        if self.random.random() < 0.02:
            return self.call(f"DELETE {self.path(PREFIXES)}?recurse")
        operation = self.operation(self.some_session(), in_transaction=False)
        line = WRITES[operation["Verb"]].format(path=f"kv/{quote(operation['Key'])}", **operation)
        return self.call(line, base64.b64decode(operation["Value"]) if line.startswith("PUT") else b"")

    def transact(self) -> object:
        session = self.some_session()
        operations, deleted = [], set()
        for _ in range(self.random.randrange(5)):
            operation = self.operation(session, in_transaction=True)
            # In Scatter, a key that is deleted and created again would keep its CreateIndex.
            if operation["Key"] not in deleted or operation["Verb"] in READS:
                stores = operation["Verb"] in ("set", "cas", "lock", "unlock")
                operation["Value"] = self.spelling.value(operation["Value"]) if stores else ""
                operations.append({"KV": self.spelling.fields(operation)})
            if operation["Verb"].startswith("delete"):
                deleted.add(operation["Key"])
        return self.call("PUT txn", operations or self.random.choice([operations, None]))

    def get(self) -> object:
        return self.call(f"GET {self.path(KEYS)}{self.random.choice(['', '?raw', '?consistent', '?dc=dc1&wait=1h'])}")

    def scan(self) -> object:
        query = self.random.choice(
            ["recurse", "recurse=1", "recurse=", "keys", "keys&separator=/", "keys&separator=/b"]
        )
        return self.call(f"GET {self.path(PREFIXES)}?{query}")

    def use_session(self) -> object:
        session = self.random.choice([*self.live, self.sessions[0]])
        route = self.random.choice(["GET session/info", "PUT session/renew", "PUT session/destroy"])
        reply = self.call(f"{route}/{session}")
        if route.endswith("destroy") and session in self.live:
            self.live[self.live.index(session)] = self.create_session()
        return reply

    def block(self) -> object:
        """Changes a key while a query waits for it. A lost wake-up makes the query time out."""
        key = self.path(MIXED)
        line = self.spelling.request(self.random.choice([f"GET {key}?", f"GET kv/{self.root}?recurse"])) + "&"
        before = self.api.call(line)

        def wait() -> Reply:
            reply = before
            while reply.body == before.body:
                reply = self.api.call(f"{line}index={reply.index}")
            return reply

        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(wait)
            if self.api.call(f"GET {key}").status == 200 and self.random.random() < 0.5:
                self.call(f"DELETE {key}")
            else:
                self.call(f"PUT {key}", self.random.randbytes(8))
            after = waiting.result()
        assert after.index > before.index
        return self.reduce(after), after.headers["X-Consul-KnownLeader"], after.headers["X-Consul-LastContact"]
