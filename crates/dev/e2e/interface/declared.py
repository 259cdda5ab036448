"""Extracts interface facts from the programs' help, printed settings and OpenAPI documents."""

import re
import subprocess
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from local_cluster import PORTS, Cluster


def flags(programs: Path) -> Iterator[str]:
    for program in ("scatterctl", *(f"scatter-{server}" for server in PORTS)):
        yield from command_flags(programs, [program], set())


def command_flags(programs: Path, command: list[str], global_flags: set[str]) -> Iterator[str]:
    text = subprocess.check_output([programs / command[0], *command[1:], "-h"], text=True)
    found = {f"${name}" for name in re.findall(r"(?:\$|env: )(SCATTER_\w+)", text)}
    for option in re.split(r"\n {2,6}(?=-)", text)[1:]:
        if match := re.match(r"(?:(-\w), )?(--[\w-]+)( \[?<)?", option):
            short, long, value = match.groups()
            found |= {flag + (" VALUE" if value else "") for flag in (short, long) if flag}
            for choices in re.findall(r"\[possible values: (.*?)\]", option):
                found |= {f"{long} {choice}" for choice in choices.split(", ")}
    yield " ".join(command)
    yield from (" ".join([*command, flag]) for flag in found - global_flags)
    lists = re.findall(r"^(?:Commands|\w+ commands):\n((?:.+\n)+)", text, re.MULTILINE)
    for name in re.findall(r"^  ([a-z][\w-]*)  ", "".join(lists), re.MULTILINE):
        if name != "help":
            yield from command_flags(programs, [*command, name], global_flags or found)


def settings(programs: Path) -> Iterator[str]:
    for server in PORTS:
        text = subprocess.check_output([programs / f"scatter-{server}", "--print-config"], text=True)
        for section, keys in tomllib.loads(text).items():
            yield from (f"{server} {section}.{key}: {type(value).__name__}" for key, value in keys.items())


def routes(cluster: Cluster) -> Iterator[str]:
    for server in PORTS:
        document = cluster.get(server, "/openapi.json")
        for name, schema in document["components"]["schemas"].items():
            yield from schema_facts(f"{server} schema {name}", schema)
        for path, item in document["paths"].items():
            for method in item.keys() & {"get", "head", "put", "post", "delete"}:
                operation = item[method]
                route = f"{server} {method.upper()} {path}"
                for reference in item.get("parameters", []) + operation.get("parameters", []):
                    parameter = resolve(document, reference)
                    yield from schema_facts(f"{route} {parameter['in']} {parameter['name']}", parameter["schema"])
                yield from message_facts(f"{route} request", operation.get("requestBody", {}))
                for status, reply in operation["responses"].items():
                    yield f"{route} {status}"
                    # All errors have the same shape, so 503 represents the other error statuses.
                    if status < "400" or status == "503":
                        yield from message_facts(f"{route} {status}", resolve(document, reply))


def resolve(document: Any, value: Any) -> Any:
    if "$ref" not in value:
        return value
    for key in value["$ref"].split("/")[1:]:
        document = document[key]
    return document


def message_facts(place: str, message: Any) -> Iterator[str]:
    yield from (f"{place} header {name}" for name in message.get("headers", {}))
    for media_type, content in message.get("content", {}).items():
        yield f"{place} {media_type}"
        yield from schema_facts(f"{place} body", content.get("schema", {}))


def schema_facts(place: str, schema: Any) -> Iterator[str]:
    types = schema.get("type", [])
    yield from (f"{place}: {name}" for name in ([types] if isinstance(types, str) else types))
    yield from (f"{place} = {value}" for value in schema.get("enum", []))
    for name, field in schema.get("properties", {}).items():
        yield from schema_facts(f"{place}.{name}", field)
    if "items" in schema:
        yield from schema_facts(f"{place}[]", schema["items"])
    for combination in ("oneOf", "anyOf", "allOf"):
        for part in schema.get(combination, []):
            yield from schema_facts(place, part)
