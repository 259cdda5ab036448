"""Gives the asyncio client the synchronous interface, so that each test runs on both clients."""

import asyncio
import inspect
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager, contextmanager
from threading import Thread
from typing import Any

from scatter_client import AsyncSession, AsyncTransaction, Client

Connect = Callable[..., Client]


@contextmanager
def background_loop() -> Iterator[asyncio.AbstractEventLoop]:
    """Runs an event loop in a thread, and checks that no task or unhandled error remains."""
    errors: list[object] = []
    with asyncio.Runner(loop_factory=asyncio.new_event_loop) as runner:
        loop = runner.get_loop()
        loop.set_exception_handler(lambda _, context: errors.append(context))
        thread = Thread(target=loop.run_forever, daemon=True)
        thread.start()
        try:
            yield loop
        finally:
            loop.call_soon_threadsafe(loop.stop)
            thread.join()
        assert not [task for task in asyncio.all_tasks(loop) if task.get_name().startswith("scatter")]
    assert not errors


class Blocking:
    """Forwards to an object of the asyncio client, and awaits its results on `loop`."""

    def __init__(self, target: Any, loop: asyncio.AbstractEventLoop) -> None:
        self._target, self._loop = target, loop

    def __getattr__(self, name: str) -> Any:
        value = getattr(self._target, name)
        return (lambda *args, **options: self._convert(value(*args, **options))) if callable(value) else value

    def __enter__(self) -> Any:
        return self.__aenter__()

    def __exit__(self, *exception: object) -> Any:
        return self.__aexit__(*exception)

    def __iter__(self) -> "Blocking":
        return self

    def __next__(self) -> Any:
        try:
            return self.__anext__()
        except StopAsyncIteration:
            raise StopIteration from None

    def close(self) -> None:
        getattr(self._target, "close", self.aclose)()

    def transact(self, function: Callable[[Any], object], **options: object) -> Any:
        return self.__getattr__("transact")(lambda txn: asyncio.to_thread(function, self._convert(txn)), **options)

    def _convert(self, value: Any) -> Any:
        async def wait(awaitable: Awaitable[object]) -> object:
            return await awaitable

        if inspect.isawaitable(value):
            value = asyncio.run_coroutine_threadsafe(wait(value), self._loop).result()
        is_async = isinstance(value, AbstractAsyncContextManager | AsyncIterator | AsyncSession | AsyncTransaction)
        return Blocking(value, self._loop) if is_async else value
