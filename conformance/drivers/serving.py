"""The driver's end of the protocol, for the two drivers that are written in Python."""

import asyncio
import base64
import json
import sys
from collections.abc import Callable
from typing import Any

Json = dict[str, Any]
MAX_LINE_BYTES = 8 << 20


def _decode(fields: Json) -> Json:
    for name, value in fields.items():
        if name in ("key", "value", "prefix", "start", "end", "meta"):
            fields[name] = base64.b64decode(value)
        elif name == "keys":
            fields[name] = [base64.b64decode(key) for key in value]
        elif name in ("version", "by", "at_least", "at_most"):
            fields[name] = int(value)
    return fields


def send(number: int, **message: Json) -> None:
    """Writes a message, with `bytes` as base64."""
    print(json.dumps({"id": number, **message}, default=lambda data: base64.b64encode(data).decode()), flush=True)


async def serve(commands: object, describe: Callable[[Exception], Json]) -> None:
    """Runs each command as the method of that name, which gets the command's ID and fields."""

    def finish(number: int, task: asyncio.Task[Json | None]) -> None:
        del tasks[number]
        try:
            send(number, ok=task.result() or {})
        except asyncio.CancelledError:
            send(number, error={"kind": "cancelled"})
        except Exception as error:
            send(number, error={"message": repr(error), **describe(error)})

    def start(number: int, op: str, fields: Json) -> None:
        tasks[number] = asyncio.create_task(getattr(commands, op)(number, **fields))
        tasks[number].add_done_callback(lambda task: finish(number, task))

    tasks: dict[int, asyncio.Task[Json | None]] = {}
    lines = asyncio.StreamReader(MAX_LINE_BYTES)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    async for line in lines:
        fields = json.loads(line, object_hook=_decode)
        number, op = fields.pop("id"), fields.pop("op")
        if op != "cancel":
            start(number, op, fields)
            continue
        if target := tasks.get(fields["target"]):
            target.cancel()
        send(number, ok={})
    for task in tasks.values():
        task.cancel()
    await asyncio.gather(*tasks.values(), return_exceptions=True)
