"""The Scatter cluster under test, and a client of Consul's API."""

import json
from contextlib import closing
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPMessage
from typing import Any

from dev_cluster import group_of, kill_node, restart_node, run_script, send, split
from guide import Shell
from harness import TIMEOUT, until


@dataclass
class Reply:
    status: int
    headers: HTTPMessage
    body: Any
    """The parsed JSON, or else the bytes."""

    @property
    def index(self) -> int:
        return int(self.headers["X-Consul-Index"])


@dataclass
class Api:
    port: int

    def call(self, line: str, body: object = b"") -> Reply:
        """Sends a request such as "GET kv/a". A body other than bytes is sent as JSON. Follows redirects."""
        method, path = line.split()
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT)) as connection:
            connection.request(method, f"/v1/{path}", body if isinstance(body, bytes) else json.dumps(body))
            reply = connection.getresponse()
            content = reply.read()
        if reply.status == 301:
            return self.call(f"{method} {reply.headers['Location'].removeprefix('/v1/')}", body)
        is_json = content and reply.headers.get_content_type() == "application/json"
        return Reply(reply.status, reply.headers, json.loads(content) if is_json else content)

    def session(self, **fields: object) -> str:
        return str(self.call("PUT session/create", {"TTL": "1h", **fields}).body["ID"])

    def holders(self, prefix: str) -> list[str]:
        reply = self.call(f"GET kv/{prefix}?recurse")
        assert reply.status in (200, 404), reply
        return [row["Session"] for row in reply.body if "Session" in row]


SCATTER, CONSUL = Api(8500), Api(18500)


class Cluster(Shell):
    """The cluster of `make run CONSUL=1`. Its methods take Consul's keys."""

    def launch(self, **variables: str) -> None:
        run_script(self, "run.sh", CONSUL="1", **variables).expect("Scatter is ready")

    def split(self, *keys: str) -> None:
        for key in keys:
            split(self, f"consul/{key}")

    def leader(self, key: str) -> int:
        """Returns the number of the node that leads the key's group."""
        group = group_of(self, f"consul/{key}")
        leaders: list[int] = []

        def find() -> list[int]:
            for number in (1, 2, 3):
                replicas = json.loads(send(7100 + number, "GET", "/v1/status")[1])["replicas"]
                leaders.extend(number for one in replicas if (one["group"], one["role"]) == (group, "leader"))
            return leaders

        until(find, "a leader")
        return leaders[0]

    def disturb(self, key: str) -> None:
        """Kills the leader of the key's group, splits the group at the key, and restarts the node."""
        leader = self.leader(key)
        kill_node(self, leader)
        self.split(key)
        restart_node(self, leader)
