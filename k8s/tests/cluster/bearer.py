"""A proxy that adds TLS and a bearer token to the requests of plain HTTP clients.

bearer.py AUTHORITY TOKEN_FILE HOST:PORT    prints its address and serves until it is stopped
"""

import asyncio
import contextlib
import re
import ssl
import sys
from pathlib import Path
from typing import Any


class Bearer:
    """Opens one upstream connection per client connection and closes both together, so it hides no failure."""

    def __init__(self, address: str) -> None:
        self.host, self.port = address.rsplit(":", 1)
        self.tls: dict[str, Any] = {}
        self.header = b""
        # The event loop holds only weak references to tasks.
        self.connections: set[asyncio.Task[None]] = set()

    def secure(self, authority: str, token: str, name: str) -> None:
        """New connections use TLS and expect this server name."""
        self.tls = {"ssl": ssl.create_default_context(cadata=authority), "server_hostname": name}
        self.header = f"Authorization: Bearer {token.strip()}\r\n".encode()

    async def open(self) -> str:
        """Starts listening and returns the address."""
        self.server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        return f"127.0.0.1:{self.server.sockets[0].getsockname()[1]}"

    def _accept(self, client: asyncio.StreamReader, reply: asyncio.StreamWriter) -> None:
        task = asyncio.create_task(self._serve(client, reply))
        self.connections.add(task)
        task.add_done_callback(self.connections.discard)

    async def _serve(self, client: asyncio.StreamReader, reply: asyncio.StreamWriter) -> None:
        header = self.header
        with contextlib.suppress(OSError, asyncio.CancelledError), contextlib.closing(reply):
            server, request = await asyncio.open_connection(self.host, self.port, **self.tls)
            forwarding = asyncio.create_task(self._forward(client, request, header))
            try:
                while piece := await server.read(65536):
                    reply.write(piece)
            finally:
                forwarding.cancel()
                request.close()

    @staticmethod
    async def _forward(client: asyncio.StreamReader, request: asyncio.StreamWriter, header: bytes) -> None:
        with contextlib.suppress(OSError, EOFError), contextlib.closing(request):
            while True:
                head = await client.readuntil(b"\r\n\r\n")
                length = re.search(rb"(?im)^content-length: *(\d+)", head)
                body = await client.readexactly(int(length[1])) if length else b""
                request.write(head[:-2] + header + b"\r\n" + body)


async def main(authority: str, token: str, address: str) -> None:
    bearer = Bearer(address)
    bearer.secure(Path(authority).read_text(), Path(token).read_text(), bearer.host)
    print(await bearer.open(), flush=True)
    await bearer.server.serve_forever()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
