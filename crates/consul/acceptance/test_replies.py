"""Scatter answers as a real Consul does, apart from the differences on the how-to page."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from sequence import Sequence
from servers import CONSUL, SCATTER, Cluster

pytestmark = pytest.mark.usefixtures("cluster", "real_consul")
STEPS = 500


def txn(verb: str, key: str = "a", **fields: object) -> list[object]:
    return [{"KV": {"Verb": verb, "Key": key, **fields}}]


# A request, its body, and the statuses from Consul and Scatter.
REFUSALS: list[tuple[str, object, int, int]] = [
    ("GET kv/", b"", 400, 400),
    ("PUT kv/", b"", 400, 400),
    ("DELETE kv/", b"", 400, 400),
    ("POST kv/a", b"", 405, 405),
    ("GET txn", b"", 405, 405),
    ("GET kv/a?index=x", b"", 400, 400),
    ("GET kv/a?index=1&wait=x", b"", 400, 400),
    ("GET kv/a?stale&consistent", b"", 400, 400),
    ("GET kv/a?dc=other", b"", 500, 500),
    ("PUT kv/a?cas=0&release=x", b"", 400, 400),
    ("DELETE kv/a?cas=1&recurse", b"", 400, 400),
    ("PUT session/create", b"{", 400, 400),
    ("PUT session/create", {"TTL": 10}, 400, 400),
    ("PUT txn", {}, 400, 400),
    ("PUT txn", txn("set", Value="!"), 400, 400),
    ("PUT txn", txn("set", Value="dg"), 400, 400),
    ("PUT txn", txn("set", Value=[256]), 400, 400),
    ("PUT txn", txn("set", Flags=7.0), 400, 400),
    ("PUT txn", txn("set", Flags="7"), 400, 400),
    ("PUT txn", txn("set") * 129, 413, 413),
    ("PUT kv/a?flags=-1", b"", 500, 400),
    ("PUT kv/a?flags=7.0", b"", 500, 400),
    ("PUT kv/a?release=", b"", 500, 400),
    ("PUT kv/a?acquire=x", b"", 500, 400),
    ("PUT kv/a?cas=x", b"", 500, 400),
    ("PUT session/create", {"TTL": "x"}, 500, 400),
    ("PUT session/create", {"TTL": "25h"}, 500, 400),
    ("PUT session/create", {"TTL": "10s", "Behavior": "x"}, 500, 400),
    ("PUT txn", txn("x"), 409, 400),
    ("PUT txn", txn("set", ""), 409, 400),
    ("PUT txn", [{}], 200, 400),
    ("PUT txn", txn("get-tree"), 200, 400),
    ("PUT txn", txn("delete-tree"), 200, 400),
    ("PUT kv/a%00", b"", 400, 400),
    ("PUT kv/a%FF", b"", 200, 400),
    ("DELETE kv//?recurse", b"", 200, 400),
    ("GET kv/b/../?keys", b"", 200, 404),
    ("GET kv/?keys&wait=-1s", b"", 200, 400),
    ("PUT catalog/register", {"Node": "scatter", "Address": "127.0.0.1", "Service": {"Service": "web"}}, 200, 501),
    ("GET health/state/any", b"", 200, 501),
    ("PUT agent/service/register", {"Name": "web"}, 200, 501),
    ("GET acl/tokens", b"", 401, 501),
]


def test_random_sequences(cluster: Cluster) -> None:
    for seed in range(int(os.environ.get("CONSUL_SEEDS", "4"))):
        cluster.split(f"{seed}/a/c", f"{seed}/n")
        ours, theirs = Sequence(SCATTER, seed), Sequence(CONSUL, seed)
        with ThreadPoolExecutor() as pool:
            for step in range(STEPS):
                if step == STEPS // 4:
                    fault = pool.submit(cluster.disturb, f"{seed}/b")
                assert ours.step() == theirs.step(), "\n".join([f"seed {seed}:", *ours.log[-20:], theirs.log[-1]])
            fault.result()


def test_refused_requests_change_nothing() -> None:
    SCATTER.call("PUT kv/a", b"kept")
    before = SCATTER.call("GET kv/?recurse").body
    seen = [
        (line, body, CONSUL.call(line, body).status, SCATTER.call(line, body).status) for line, body, *_ in REFUSALS
    ]
    assert [case for case in seen if case not in REFUSALS] == []
    assert SCATTER.call("GET kv/?recurse").body == before
    assert SCATTER.call("GET session/list").body == []


def test_the_lock_delay_follows_only_the_end_of_a_session() -> None:
    for api in (CONSUL, SCATTER):
        first, second = api.session(LockDelay="60s"), api.session(LockDelay="60s")
        for line, expected in [
            (f"PUT kv/lock?acquire={first}", True),
            (f"PUT kv/lock?release={first}", True),
            (f"PUT kv/lock?acquire={second}", True),
            (f"PUT session/destroy/{second}", True),
            (f"PUT kv/lock?acquire={first}", False),
            ("GET kv/?keys", ["lock"]),
            ("DELETE kv/lock", True),
            (f"PUT kv/lock?acquire={first}", False),
            ("GET kv/?keys", []),
        ]:
            assert api.call(line).body == expected, (api, line)
