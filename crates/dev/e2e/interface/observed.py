"""Collects interface facts from a running cluster: statuses, headers, JSON fields, exit codes and metrics."""

import json
import re
from collections.abc import Iterator

from local_cluster import PORTS, Cluster

TRANSPORT_HEADERS = {"connection", "content-length", "date", "transfer-encoding"}
JSON_TYPES = {bool: "boolean", int: "number", float: "number", str: "string"}


def without_ids(text: str) -> str:
    return re.sub(r"\b[0-9a-f]{16}\b", "ID", text)


def fields(place: str, value: object) -> Iterator[str]:
    """Yields the path of every field, and separately its type, because a field can be null."""
    if isinstance(value, dict):
        for name, field in value.items():
            yield f"{place}.{name}"
            yield from fields(f"{place}.{name}", field)
    elif isinstance(value, list):
        for element in value:
            yield from fields(f"{place}[]", element)
    elif value is not None:
        yield f"{place}: {JSON_TYPES[type(value)]}"


def document_fields(place: str, text: str) -> Iterator[str]:
    """Yields the fields of one JSON document or of JSON lines."""
    while text.startswith(("{", "[")):
        value, end = json.JSONDecoder().raw_decode(text)
        yield from fields(f"{place} ", value)
        text = text[end:].lstrip()


def reply(cluster: Cluster, server: str, line: str, body: bytes | None = None, header: str = "") -> Iterator[str]:
    response = cluster.request(server, line, body, header)
    place = " ".join(filter(None, [server, without_ids(line), header, str(response.status)]))
    yield place
    # The admin server's headers set browser security policy and are not part of the interface.
    if server != "admin":
        yield from (f"{place} header {name}" for name in response.headers if name not in TRANSPORT_HEADERS)
    yield from document_fields(place, response.read().decode())


def output(cluster: Cluster, line: str) -> Iterator[str]:
    done = cluster.scatterctl(line)
    place = f"scatterctl {without_ids(line)}"
    yield f"{place} exits with {done.returncode}"
    yield from document_fields(place, done.stdout)


def data(cluster: Cluster) -> Iterator[str]:
    cluster.lead_from_first_node()
    for server in ("node", "gateway"):
        cluster.request(server, "PUT /v1/kv/a/%FF", b"\xff")
        yield from reply(cluster, server, "PUT /v1/kv/a/1?ttl=1h", b"value", "Scatter-Trace: times")
        yield from reply(cluster, server, "PUT /v1/kv/a/1", b"value", "If-None-Match: *")
        yield from reply(cluster, server, "GET /v1/kv", header="Accept: application/x-ndjson")
        for rest in ("/a/1", "/missing", "?prefix=a/", "?limit=1&keys_only", "?limit=0"):
            yield from reply(cluster, server, f"GET /v1/kv{rest}")
        yield from reply(cluster, server, "DELETE /v1/kv/a/1")
    for line in ("put b 1 --ttl 1h", "put b 2 --create", "get b", "get missing", "scan", "export", "import", "get"):
        yield from output(cluster, line)
    yield from reply(cluster, "admin", "GET /v1/keys")
    yield from output(cluster, "delete b")
    yield from output(cluster, "delete --prefix a/ --yes")


def operations(cluster: Cluster) -> Iterator[str]:
    """Runs admin operations that leave the ring as it was."""
    cluster.lead_from_first_node()
    group = cluster.get("admin", "/v1/ring")["groups"][0]["id"]
    spare = cluster.node_id(4)
    requests: list[tuple[str, object]] = [
        (f"groups/{group}/split", {"at": "80"}),
        (f"groups/{group}/repartition", {"boundary": "90"}),
        (f"groups/{group}/merge", {}),
        (f"groups/{group}/transfer-leader", {"to": cluster.node_id(2)}),
        (f"groups/{group}/members", {"add": [spare]}),
        (f"groups/{group}/members", {"remove": [spare]}),
        (f"nodes/{spare}/drain", {}),
        (f"nodes/{spare}/undrain", {}),
    ]
    for path, body in requests:
        for query in ("?dry_run=true", ""):
            yield from reply(cluster, "admin", f"POST /v1/{path}{query}", json.dumps(body).encode())
        cluster.wait_until_settled()
    yield from reply(cluster, "admin", "GET /v1/operations")


def status(cluster: Cluster) -> Iterator[str]:
    cluster.lead_from_first_node()
    group = cluster.get("admin", "/v1/ring")["groups"][0]["id"]
    for server in PORTS:
        yield from reply(cluster, server, "GET /version")
    yield from reply(cluster, "node", "GET /v1/status")
    for path in ("ring", "nodes", "health", "lookup?key=a", f"groups/{group}"):
        yield from reply(cluster, "admin", f"GET /v1/{path}")
    for line in ("ring", "groups", "nodes", "lookup a", "operations"):
        yield from output(cluster, line)


def problems(cluster: Cluster) -> Iterator[str]:
    """Yields the fields of problem reports. The cluster must have a dead node."""
    yield from fields("admin GET /v1/ring 200 .problems", cluster.get("admin", "/v1/ring")["problems"])
    yield from output(cluster, "doctor")


def metrics(cluster: Cluster) -> Iterator[str]:
    for server in PORTS:
        text = cluster.request(server, "GET /metrics").read().decode()
        for name, kind in re.findall(r"^# TYPE (\w+) (\w+)$", text, re.MULTILINE):
            yield f"{server} {name}: {kind}"
            for labels in re.findall(rf"^{name}(?:_count)?\{{(.*)\}}", text, re.MULTILINE):
                for label, value in re.findall(r'(\w+)="(.*?)"', labels):
                    yield f"{server} {name} label {label}"
                    # Skip label values that are IDs, versions or numbers.
                    if re.fullmatch(r"[a-z_]+", value) and name != "scatter_build_info":
                        yield f"{server} {name} label {label}: {value}"
