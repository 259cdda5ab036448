"""A proxy in front of a real gateway, which loses replies or answers with errors."""

import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from typing import Literal

import httpx

from harness import TIMEOUT

Action = Literal["pass", "lose"] | httpx.Response


def refusal(status: int, kind: str, retry_after: int | None = None) -> httpx.Response:
    """A "not applied" problem, which is retryable if it has `retry_after`."""
    problem = {"type": f"urn:scatter:problem:{kind}", "status": status, "detail": "", "outcome": "not_applied"}
    headers = {"Retry-After": str(retry_after)} if retry_after else {}
    return httpx.Response(status, headers=headers, json={**problem, "retryable": retry_after is not None})


class Proxy(ThreadingHTTPServer):
    """Each request with an idempotency key takes the next action of `plan`, and its time is added to `writes`."""

    def __init__(self, gateway: str) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.gateway = httpx.Client(base_url=gateway, timeout=TIMEOUT, trust_env=False)
        self.plan: Iterator[Action] = iter(())
        self.writes: list[float] = []
        Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()


class Handler(BaseHTTPRequestHandler):
    server: Proxy

    def forward(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        action: Action = "pass"
        if "Idempotency-Key" in self.headers:
            self.server.writes.append(time.monotonic())
            action = next(self.server.plan, action)
        if isinstance(action, httpx.Response):
            reply = action
        else:
            reply = self.server.gateway.request(self.command, self.path, content=body, headers=self.headers.items())
        if action != "lose":
            self.send_response_only(reply.status_code)
            for name in {"content-type", "etag", "retry-after"} & reply.headers.keys():
                self.send_header(name, reply.headers[name])
            self.end_headers()
            self.wfile.write(reply.content)

    do_GET = do_PUT = do_POST = do_DELETE = forward  # noqa: N815
