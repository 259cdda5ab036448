"""Reads watches, admin events and streamed scans with common libraries, as their manuals show."""

import asyncio
import json
import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from itertools import takewhile
from pathlib import Path
from typing import Any

import httpx
import requests
from aiohttp_sse_client.client import EventSource  # type: ignore[import-not-found]
from httpx_sse import connect_sse  # type: ignore[import-not-found]
from sseclient import SSEClient  # type: ignore[import-not-found]

TIMEOUT = 60
TEXT = "Zürich ✅ \x85 \u2028 \u2029 \r\n\ndata: x"


def write(gateway: str, values: dict[str, str]) -> None:
    body = {"then": [{"op": "put", "key": key, "value": value} for key, value in values.items()]}
    httpx.post(f"{gateway}/v1/txn", json=body, headers={"Request-Timeout": "30s"}, timeout=TIMEOUT).raise_for_status()


def changes(data: str) -> dict[str, str]:
    return {change["key"]: change["value"] for change in json.loads(data).get("changes", [])}


def wait_for(url: str) -> None:
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        with suppress(httpx.TransportError), httpx.stream("GET", url) as reply:
            if reply.is_success:
                return
        time.sleep(0.1)
    raise TimeoutError(url)


@contextmanager
def listen(url: str, last_id: str = "") -> Iterator[Any]:
    headers = {"Last-Event-ID": last_id} if last_id else {}
    with httpx.Client(timeout=TIMEOUT) as client, connect_sse(client, "GET", url, headers=headers) as source:
        yield source.iter_sse()


def check_text_survives_line_readers(gateway: str) -> None:
    write(gateway, {"text/1": TEXT})
    with requests.get(f"{gateway}/v1/watch?key=text/1&from=state", stream=True, timeout=TIMEOUT) as reply:
        line = next(line for line in map(str, reply.iter_lines(decode_unicode=True)) if '"changes"' in line)
    assert changes(line.removeprefix("data:")) == {"text/1": TEXT}
    page = httpx.get(f"{gateway}/v1/kv?prefix=text/", headers={"Accept": "application/x-ndjson"}, timeout=TIMEOUT)
    assert [json.loads(line)["value"] for line in page.iter_lines()] == [TEXT]


async def check_large_transaction_arrives_in_resumable_parts(gateway: str) -> None:
    url, values = f"{gateway}/v1/watch?prefix=batch/", {f"batch/{number}": TEXT * 20 for number in range(1000)}
    missing, rest_after = dict(values), {}
    async with EventSource(url) as source:
        async for event in source:
            if event.type == "live":
                write(gateway, values)
            assert len(event.data.encode()) < 64 << 10
            assert all(missing.pop(key) == value for key, value in changes(event.data).items())
            rest_after[event.last_event_id] = sorted(missing.items())
            if not missing:
                break
    for last_id, rest in rest_after.items():
        with listen(url, last_id) as events:
            missed = takewhile(lambda event: event.event != "live", events)
            assert sorted(row for event in missed for row in changes(event.data).items()) == rest


def check_no_event_is_empty(gateway: str, admin: str) -> None:
    with listen(f"{gateway}/v1/watch?key=idle") as events:
        # Heartbeats fill the time between these events.
        assert [next(events).event for _ in range(2)] == ["live", "progress"]
    with listen(f"{admin}/v1/events", last_id="1") as events:
        assert next(events).event == "reset"


def check_closed_keeps_the_position(gateway: str, programs: Path, offset: int) -> None:
    # The cluster has three nodes, so the port of a fourth is free.
    address, path = f"127.0.0.1:{7104 + offset}", "/v1/watch?key=resumed"
    settings = [f"http.listen={address}", f"cluster.seeds=127.0.0.1:{7001 + offset}", "api.maximum_watchers=1"]
    options = [f"--set={setting}" for setting in [*settings, "log.level=error"]]
    with subprocess.Popen([programs / "scatter-gateway", *options]) as other:
        try:
            wait_for(f"http://{address}/readyz")
            with requests.get(f"http://{address}{path}", stream=True, timeout=TIMEOUT) as reply:
                first = SSEClient(reply).events()
                with listen(f"http://{address}{path}", next(first).id) as second:
                    (refusal,) = second
                other.terminate()
                *_, shutdown = first
        finally:
            other.kill()
    write(gateway, {"resumed": "missed"})
    for event in (refusal, shutdown):
        assert event.event == "closed"
        with listen(gateway + path, event.id) as events:
            assert changes(next(events).data) == {"resumed": "missed"}


def check_streams(programs: Path, offset: int) -> None:
    """`offset` is added to the default ports."""
    os.environ["no_proxy"] = "127.0.0.1"
    gateway, admin = (f"http://127.0.0.1:{port + offset}" for port in (8080, 8081))
    # A new cluster enables watches after a delay.
    wait_for(f"{gateway}/v1/watch")
    check_text_survives_line_readers(gateway)
    asyncio.run(check_large_transaction_arrives_in_resumable_parts(gateway))
    check_no_event_is_empty(gateway, admin)
    check_closed_keeps_the_position(gateway, programs, offset)
