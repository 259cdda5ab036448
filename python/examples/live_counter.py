"""A FastAPI service that streams a counter to its visitors. SCATTER_GATEWAY names the servers.

uvicorn --app-dir python/examples --timeout-graceful-shutdown 1 live_counter:app
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from fastapi import FastAPI
from fastapi.responses import StreamingResponse

from scatter_client import AsyncClient

client = AsyncClient()


@asynccontextmanager
async def lifespan(_: FastAPI) -> AsyncIterator[None]:
    async with client:
        yield


app = FastAPI(lifespan=lifespan)


@app.post("/likes")
async def like() -> int:
    return await client.add("likes/count")


@app.get("/likes")
async def follow() -> StreamingResponse:
    async def events() -> AsyncIterator[str]:
        # A visitor who leaves cancels this block, which closes the watch.
        async with client.mirror("likes/") as states:
            async for state in states:
                yield f"data: {int(state.get('count', 0))}\n\n"

    return StreamingResponse(events(), media_type="text/event-stream")
