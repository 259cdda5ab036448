"""A client that is wrong on purpose: it translates the manual's curl commands, and adds plain retries.

It has only the commands that `test_naive.py` needs. Do not copy it.
"""

import asyncio
import json
import os
import ssl
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import httpx

from serving import Json, send, serve

ATTEMPTS = 5


def describe(error: Exception) -> Json:
    if isinstance(error, httpx.HTTPStatusError):
        status = error.response.status_code
        return {"kind": "condition_failed" if status == 412 else "refused", "not_applied": True, "status": status}
    return {"kind": "unavailable", "not_applied": True} if isinstance(error, httpx.HTTPError) else {"kind": "other"}


class Commands:
    http: httpx.AsyncClient

    def __init__(self) -> None:
        self.sessions: dict[int, tuple[str, asyncio.Task[None]]] = {}
        self.fences: dict[int, Json] = {}

    async def request(self, method: str, path: str, **options: Any) -> httpx.Response:
        for _ in range(ATTEMPTS - 1):
            with suppress(httpx.TransportError):
                reply = await self.http.request(method, path, **options)
                if reply.status_code < 429:
                    return reply
            await asyncio.sleep(0.1)
        return await self.http.request(method, path, **options)

    async def write(self, operation: Json, fence: int | None) -> Any:
        body = {"if": [self.fences[fence]] if fence else [], "then": [operation]}
        return (await self.request("POST", "/v1/txn", json=body)).raise_for_status().json()

    async def events(self, prefix: bytes) -> AsyncIterator[tuple[str, Json]]:
        while True:
            with suppress(httpx.TransportError):
                async with self.http.stream("GET", f"/v1/watch?from=state&prefix={prefix.decode()}") as reply:
                    async for line in reply.aiter_lines():
                        if line.startswith("event: "):
                            kind = line.removeprefix("event: ")
                        elif line.startswith("data: "):
                            yield kind, json.loads(line.removeprefix("data: "))
            await asyncio.sleep(0.1)

    async def connect(self, _: int, servers: list[str], **ignored: object) -> None:
        headers = {"Authorization": f"Bearer {Path(os.environ['SCATTER_TOKEN_FILE']).read_text().strip()}"}
        tls = ssl.create_default_context(cafile=os.environ["SCATTER_AUTHORITY"])
        self.http = httpx.AsyncClient(base_url=servers[0], verify=tls, headers=headers, timeout=None, trust_env=False)

    async def get(self, _: int, key: bytes) -> Json:
        reply = await self.request("GET", f"/v1/kv/{key.decode()}")
        if reply.status_code == 404:
            return {}
        version = reply.raise_for_status().headers["ETag"].strip('"')
        return {"entry": {"key": key, "version": version, "value": reply.content}}

    async def put(self, _: int, key: bytes, value: bytes, when: list[Json]) -> None:
        headers = {"If-Match": f'"{when[0]["version"]}"'}
        (await self.request("PUT", f"/v1/kv/{key.decode()}", content=value, headers=headers)).raise_for_status()

    async def add(self, _: int, key: bytes, by: int, fence: int | None = None) -> Json:
        reply = await self.write({"op": "add", "key": key.decode(), "by": by}, fence)
        return {"number": str(reply["results"][0]["number"])}

    async def watch(self, number: int, prefix: bytes) -> None:
        async for kind, data in self.events(prefix):
            changes = [
                {"key": row["key"].encode(), "version": str(row["version"]), "value": row.get("value", "").encode()}
                for row in data.get("changes", [])
            ]
            send(number, item={"kind": kind, "changes": changes})

    async def mirror(self, number: int, prefix: bytes) -> None:
        state: dict[str, str | None] = {}
        async for _, data in self.events(prefix):
            if "changes" in data:
                state |= {row["key"]: row.get("value") for row in data["changes"]}
                entries = [{"key": key.encode(), "value": value.encode()} for key, value in state.items() if value]
                send(number, item={"entries": entries})

    async def open_session(self, number: int, ttl_ms: int) -> Json:
        async def keep_alive() -> None:
            while True:
                await asyncio.sleep(ttl_ms / 3000)
                with suppress(httpx.TransportError):
                    await self.request("PUT", f"/v1/sessions/{session}")

        session = (await self.request("POST", f"/v1/sessions?ttl={ttl_ms}ms")).json()["id"]
        self.sessions[number] = session, asyncio.create_task(keep_alive())
        return {"session_id": session}

    async def is_trusted(self, _: int, session: int) -> Json:
        return {"trusted": not self.sessions[session][1].done()}

    async def await_loss(self, _: int, session: int) -> None:
        await asyncio.wait([self.sessions[session][1]])

    async def lock(self, number: int, session: int, key: bytes, value: bytes) -> Json:
        path = f"/v1/kv/{key.decode()}?session={self.sessions[session][0]}&wait=60s"
        while True:
            reply = await self.request("PUT", path, content=value, headers={"If-None-Match": "*"})
            if reply.status_code != 412:
                token = reply.raise_for_status().headers["ETag"].strip('"')
                self.fences[number] = {"key": key.decode(), "version": int(token)}
                return {"token": token}

    async def unlock(self, _: int, lock: int) -> None:
        await self.write({"op": "delete", "key": self.fences[lock]["key"]}, lock)


if __name__ == "__main__":
    asyncio.run(serve(Commands(), describe))
