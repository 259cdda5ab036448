"""Builds the driver's `script` command, which runs steps inside `transact`."""

from driver import Json

STOP_UNLESS_EMPTY: Json = {"op": "stop_unless_empty"}


def script(*steps: Json) -> Json:
    return {"op": "script", "steps": list(steps)}


def get(key: str) -> Json:
    return {"op": "get", "key": key}


def scan(**fields: object) -> Json:
    return {"op": "scan", **fields}


def put(key: str, value: str = "") -> Json:
    return {"op": "put", "key": key, "value": value}


def delete(key: str) -> Json:
    return {"op": "delete", "key": key}


def add(key: str, by: int) -> Json:
    return {"op": "add", "key": key, "by": by}
