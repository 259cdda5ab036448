"""A fake cluster that generates admin API responses for any number of groups."""

import random
import time
from dataclasses import dataclass, field
from urllib.parse import parse_qs


def now_ms() -> int:
    return int(time.time() * 1000)


@dataclass
class Group:
    id: str
    start: int
    members: list[str]
    leader: str | None
    keys: int
    operations: int
    end: int = 0
    pending: dict | None = None
    version: int = 1
    hot: dict | None = None
    # The progress of a copy to the last member.
    copy: dict[str, int] | None = None


@dataclass
class Node:
    id: str
    host: str
    zone: str
    state: str = "alive"
    version: str = "0.2.0"
    commit: str | None = "0123abcd"
    is_full: bool = False
    # None simulates a release that does not measure load.
    load_permille: int | None = 240
    blocked: str | None = None
    balancing: dict[str, int] | None = None
    resource: str = "cpu"
    degraded: dict[str, str | float] | None = None


@dataclass
class Cluster:
    """A cluster of `size` groups, each with three members in different zones. `size` is also the random seed."""

    size: int
    events: list[tuple[str, dict]] = field(default_factory=list)
    seeds: list[tuple[str, str]] = field(default_factory=list)
    teams: list[dict] = field(default_factory=list)
    samples: list[dict[str, float | None]] = field(default_factory=list)
    restore_point: dict[str, int] | None = None

    def __post_init__(self):
        self.rng = random.Random(self.size)
        many = 3 if self.size < 10 else 12 if self.size < 1000 else 45
        nodes = [Node(self.name(), f"node-{index + 1:02}", "abc"[index % 3]) for index in range(many)]
        self.nodes = {node.id: node for node in nodes}
        self.since: dict[tuple, int] = {}
        starts = sorted({0, *(self.rng.getrandbits(64) for _ in range(self.size - 1))})
        self.groups = [self.make_group(start) for start in starts]
        for group, following in zip(self.groups, [*self.groups[1:], self.groups[0]], strict=True):
            group.end = following.start

    def name(self) -> str:
        return f"{self.rng.getrandbits(64):016x}"

    def make_group(self, start: int) -> Group:
        members = [self.rng.choice([node.id for node in self.nodes.values() if node.zone == zone]) for zone in "abc"]
        keys = int(self.rng.lognormvariate(8, 1))
        return Group(self.name(), start, members, self.rng.choice(members), keys, int(self.rng.lognormvariate(3, 1.2)))

    def emit(self, event: str, **data):
        self.events.append((event, {"at_ms": now_ms(), **data}))

    def fail_nodes(self, *ids: str, state: str = "unreachable"):
        """Makes the nodes unreachable, and elects new leaders in the groups that still have a majority."""
        for id in ids:
            self.emit("node_state_changed", node=id, **{"from": self.nodes[id].state, "to": state})
            self.nodes[id].state = state
        for group in self.groups:
            before, left = group.leader, [member for member in group.members if self.is_reachable(member)]
            if before in ids or len(left) < 2:
                group.leader = left[0] if len(left) > 1 else None
            if group.leader != before:
                self.emit("leader_changed", group=group.id, **{"from": before, "to": group.leader})

    def is_reachable(self, node: str) -> bool:
        return self.nodes[node].state not in ("unreachable", "dead")

    def split(self, index: int):
        old = self.groups[index]
        middle = (old.start + ((old.end - old.start) % 2**64 or 2**64) // 2) % 2**64
        new = Group(self.name(), middle, old.members, old.leader, old.keys // 2, old.operations // 2, old.end)
        old.keys, old.end, old.version = old.keys // 2, middle, old.version + 1
        self.groups.insert(index + 1, new)
        self.emit("group_split", group=old.id, child=new.id, range=self.range(new))

    def move(self, index: int):
        """Starts a pending merge between a group and its successor."""
        target, source = self.groups[index], self.groups[index + 1]
        for group, other in ((target, source), (source, target)):
            moving, id = self.range(source), f"{index:016x}"
            group.pending = {
                "id": id,
                "kind": "merge",
                "gains": group is target,
                "other": other.id,
                "moving": moving,
                "age_ms": 40,
            }

    def answer(self, path: str, query: str) -> dict | None:
        if path.startswith("/v1/groups/"):
            groups = [group for group in self.groups if group.id == path.split("/")[3]]
            if not groups:
                return None
            return {**self.group(groups[0]), "replicas": self.replicas(groups[0]), "problems": [], "hot": groups[0].hot}
        if path == "/v1/lookup":
            return self.lookup(parse_qs(query)["key"][0])
        known = {
            "/v1/ring": self.ring,
            "/v1/nodes": self.all_nodes,
            "/v1/health": self.health,
            "/v1/operations": self.operations,
            "/v1/teams": lambda: {"teams": self.teams, "omitted": 0},
            "/v1/traffic": lambda: {"samples": self.samples},
        }
        return known[path]() if path in known else None

    @staticmethod
    def position(value: int) -> str:
        return f"{value:016x}" if value else ""

    def range(self, group: Group) -> dict:
        return {"start": self.position(group.start), "end": self.position(group.end)}

    def group(self, group: Group) -> dict:
        def member(id: str) -> dict:
            role = "leader" if id == group.leader else "follower"
            return {
                "node": id,
                "role": role,
                "reachable": self.is_reachable(id),
                "address": self.nodes[id].host + ":7000",
            }

        pending = group.pending
        return {
            "id": group.id,
            "epoch": {"configuration": 1, "range": group.version},
            "range": self.range(group),
            "leader": group.leader,
            "members": [member(id) for id in group.members],
            "keys": group.keys,
            "bytes": group.keys * 900,
            "ops_per_second": group.operations,
            "pending": pending and f"{pending['kind']} with group {pending['other']}",
            **({"operation": pending} if pending else {}),
        }

    def replicas(self, group: Group, only: str | None = None) -> list[dict]:
        replica = {
            "group": group.id,
            "ballot": "2@0000000000000001.1",
            "decided": 90_000,
            "applied": 90_000,
            "range_version": 1,
        }
        members = [member for member in group.members if self.is_reachable(member) and only in (None, member)]
        found = [{**replica, "node": id, "role": "leader" if id == group.leader else "follower"} for id in members]
        if group.copy:
            found[-1]["copy"] = group.copy
        return found

    def ring(self) -> dict:
        return {
            "cluster": "fake",
            "cluster_id": "5",
            "groups": [self.group(group) for group in self.groups],
            "problems": self.problems(),
        }

    def problems(self) -> list[dict]:
        found = []
        for group, following in zip(self.groups, [*self.groups[1:], *self.groups[:1]], strict=True):
            if group.end != following.start:
                ends = f"{self.position(group.end)} to {self.position(following.start)}"
                found.append({"kind": "gap", "text": f"no known group owns the positions from {ends}"})
            reachable = sum(map(self.is_reachable, group.members))
            if reachable < 2:
                text = f"group {group.id} is unavailable: only {reachable} of 3 voters are reachable"
                found.append({"kind": "no_majority", "text": text, "group": group.id})
            elif reachable < 3:
                text = f"{reachable} of 3 voters of group {group.id} are reachable"
                found.append({"kind": "under_replicated", "text": text, "group": group.id})
            if not group.leader:
                text = f"group {group.id} has no leader"
                found.append({"kind": "no_leader", "text": text, "group": group.id})
        for id in self.nodes:
            if not self.is_reachable(id):
                found.append({"kind": "unreachable", "text": f"node {id} is unreachable: timed out", "node": id})
        if not self.groups:
            found.append({"kind": "no_ring", "text": "no reachable node knows any group"})
        found += [{"kind": "unreachable", "text": f"seed {seed} is unreachable: {why}"} for seed, why in self.seeds]
        for problem in found:
            key = (problem["kind"], problem.get("group"), problem.get("node"))
            problem["since_ms"] = self.since.setdefault(key, now_ms())
        return found

    def load(self, node: Node) -> dict | None:
        if node.load_permille is None or not self.is_reachable(node.id):
            return None
        return {
            "permille": node.load_permille,
            "resource": node.resource,
            "cpu_permille": node.load_permille,
            "disk_time_permille": 120,
            "disk_space_permille": 350,
            "cpu_millicores": 2000,
            "saturated": node.load_permille >= 850,
            "blocked": node.blocked and {"reason": "no_idle_node", "text": node.blocked},
            **({"balancing": node.balancing} if node.balancing else {}),
        }

    def all_nodes(self) -> dict:
        hosted: dict[str, list] = {id: [] for id in self.nodes}
        for group in self.groups:
            for replica in self.replicas(group):
                hosted[replica["node"]].append(replica)
        return {
            "nodes": [
                {
                    "id": node.id,
                    "peer": node.host + ":7000",
                    "http": node.host + ":7100",
                    "zone": node.zone,
                    "state": node.state,
                    "version": node.version,
                    "commit": node.commit,
                    "load": self.load(node),
                    "degraded": node.degraded,
                    "replicas": hosted[node.id],
                }
                for node in self.nodes.values()
            ]
        }

    def health(self) -> dict:
        disk = {"bytes": 2 * 10**12, "available_bytes": 13 * 10**11}
        fields = {
            "disk": disk,
            "clock": {"ahead_ms": 1, "within_ms": 2},
            "problem": None,
        }
        nodes = [
            {"id": id, "disk_full": node.is_full, **fields} for id, node in self.nodes.items() if self.is_reachable(id)
        ]
        return {"nodes": nodes, "at_ms": now_ms(), "last_restore_point": self.restore_point}

    def operations(self) -> dict:
        began, operations = now_ms(), []
        for index, group in enumerate(self.groups[:6]):
            kind, text = [("members", "disk usage is unbalanced"), ("split", "the group exceeds 64 MiB")][index % 2]
            detail = {
                "reason": kind,
                "action": {"add": group.members[:1], "remove": group.members[1:2]} if kind == "members" else {},
            }
            at = began - 7 * 60_000 * (index + 1)
            entry = {
                "id": 100 - index,
                "kind": kind,
                "group": group.id,
                "origin": "decided",
                "by": "policy",
                "state": "done",
            }
            operations.append(
                {**entry, "operation": None, "reason": text, "detail": detail, "began_ms": at, "ended_ms": at + 900}
            )
        return {"operations": operations}

    def lookup(self, key: str) -> dict:
        position = random.Random(key).getrandbits(64)
        group = [group for group in self.groups if group.start <= position][-1]
        fields, found = self.group(group), {"key": key, "partition": key.split("/")[0], "position": f"{position:016x}"}
        return {**found, "group": group.id, "leader": group.leader, "members": fields["members"], "hops": 2}
