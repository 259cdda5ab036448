"""The servers around the cluster: further gateways, the auth file, and a proxy with a path prefix and faults."""

import hashlib
import json
import os
import secrets
import signal
import socket
import ssl
import subprocess
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import quote, urlsplit

from browser.conftest import RealCluster, eventually

TIMEOUT = 60
TEAM = """
[role.search]
own = ["search/", "search-cache/"]
read = ["catalogue/"]

[prefix."search/"]
bytes = "1GiB"

[prefix."search-cache/"]
keys = 2
bytes = 30
"""


class Gateway:
    """An HTTP client of a gateway."""

    def __init__(self, url: str, token: str = "", context: ssl.SSLContext | None = None) -> None:
        self.url, self.token, self.context = url, token, context

    def connect(self) -> HTTPConnection:
        host = urlsplit(self.url).netloc
        if self.context:
            return HTTPSConnection(host, timeout=TIMEOUT, context=self.context)
        return HTTPConnection(host, timeout=TIMEOUT)

    def send(self, method: str, path: str, body: bytes | None = None) -> tuple[int, bytes]:
        """Returns the status and the body of the reply. The status is 0 if the connection fails."""
        headers = {"Request-Timeout": "50s"} | ({"Authorization": f"Bearer {self.token}"} if self.token else {})
        with closing(self.connect()) as connection, suppress(ConnectionError):
            connection.request(method, path, body, headers)
            reply = connection.getresponse()
            return reply.status, reply.read()
        return 0, b""

    def call(self, method: str, path: str, body: bytes | None = None) -> bytes:
        """Repeats a request while the cluster is starting or overloaded."""
        status, reply = eventually(lambda: (got := self.send(method, path, body))[0] != 503 and got, path, TIMEOUT)
        assert 200 <= status < 300, reply
        return bytes(reply)

    def put(self, key: str | bytes, value: bytes, parameters: str = "") -> None:
        self.call("PUT", f"/v1/kv/?key={quote(key)}{parameters}", value)

    def get(self, key: str | bytes) -> bytes | None:
        status, value = self.send("GET", f"/v1/kv/?key={quote(key)}")
        assert status in (200, 404), value
        return value if status == 200 else None

    def row(self, key: str) -> dict[str, Any]:
        return dict(json.loads(self.call("GET", f"/v1/kv?prefix={quote(key)}&limit=1&keys_only"))["keys"][0])

    def fill(self, keys: list[str]) -> None:
        for start in range(0, len(keys), 1000):
            puts = [{"op": "put", "key": key, "value": "x"} for key in keys[start : start + 1000]]
            self.call("POST", "/v1/txn", json.dumps({"then": puts}).encode())


class Team(Gateway):
    """The cluster's own gateway, with TLS, as the user `search` sees it."""

    def __init__(self, cluster: RealCluster) -> None:
        security = cluster.directory / "security"
        context = ssl.create_default_context(cafile=security / "authority.pem")
        super().__init__(cluster.gateway.replace("http:", "https:"), "", context)
        self.file, self.pid = security / "auth.toml", int((cluster.directory / "gateway.pid").read_text())
        self.usual = self.file.read_text()
        self.operator_token = (security / "operator.token").read_text().strip()

    def issue_token(self, roles: str = TEAM) -> None:
        """Replaces the team's token, and waits until the gateway knows it."""
        self.token = secrets.token_urlsafe(32)
        self.set_roles(roles)

    def set_roles(self, roles: str) -> None:
        entry = f"2999-01-01 sha256:{hashlib.sha256(self.token.encode()).hexdigest()}"
        text = f"{self.usual}{roles}[who.search]\nroles = ['search']\ntokens = ['{entry}']\n"
        draft = self.file.with_suffix(".new")
        draft.write_text(text)
        draft.replace(self.file)
        os.kill(self.pid, signal.SIGHUP)
        digest = hashlib.sha256(text.encode()).hexdigest()[:12].encode()
        eventually(lambda: digest in self.send("GET", "/v1/auth")[1], "the gateway loads the auth file")


@contextmanager
def open_gateway(cluster: RealCluster, port: int, *settings: str) -> Iterator[Gateway]:
    """Runs a further gateway, without TLS and authentication on its HTTP port. `port` is shifted like the others."""
    offset, files = int(cluster.admin.split(":")[1]) - 8081, cluster.directory / "security"
    listen = f"127.0.0.1:{port + offset}"
    settings += ("tls.peers=require", f"tls.authority={files}/authority.pem")
    settings += (f"tls.certificate={files}/gateway.pem", f"tls.key={files}/gateway.key")
    program = cluster.scatterctl.with_name("scatter-gateway")
    command = [program, "--listen", listen, "--seeds", f"127.0.0.1:{7001 + offset}"]
    with subprocess.Popen([*command, *(f"--set={setting}" for setting in settings)]) as process:
        try:
            gateway = Gateway(f"http://{listen}")
            eventually(lambda: gateway.send("GET", "/readyz")[0] == 200, "the gateway is ready", TIMEOUT)
            yield gateway
        finally:
            process.kill()


class Proxy(ThreadingHTTPServer):
    """Serves a gateway below /teams/kv/, and nothing else."""

    PREFIX = "/teams/kv"
    request_queue_size = 64

    def __init__(self, gateway: Gateway) -> None:
        super().__init__(("127.0.0.1", 0), Forwarder)
        self.gateway, self.url = gateway, f"http://127.0.0.1:{self.server_port}{self.PREFIX}"
        self.is_down = False
        # Whether to replace `Host` as nginx does, and drop the header that browsers omit over plain HTTP.
        self.hides_origin = False
        # The status that answers every watch, or 0 to forward them.
        self.watch_refusal = 0
        # For each of the next writes: whether it is forwarded, and the status that replaces its reply.
        self.write_faults: list[tuple[bool, int]] = []
        self.requests: list[str] = []
        self.api_bytes = 0
        self.watchers: list[socket.socket] = []
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def go_down(self) -> None:
        self.is_down = True
        for watcher in self.watchers:
            with suppress(OSError):
                watcher.shutdown(socket.SHUT_RDWR)


class Forwarder(BaseHTTPRequestHandler):
    server: Proxy

    def do_GET(self) -> None:
        proxy, path = self.server, self.path.removeprefix(Proxy.PREFIX)
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        proxy.requests.append(self.path)
        if path.startswith("/v1/watch"):
            proxy.watchers.append(self.connection)
        is_forwarded, status = not proxy.is_down and path != self.path, 502
        is_replaced = not is_forwarded
        if proxy.watch_refusal and path.startswith("/v1/watch"):
            is_forwarded, status, is_replaced = False, proxy.watch_refusal, True
        if "Idempotency-Key" in self.headers and proxy.write_faults:
            (is_forwarded, status), is_replaced = proxy.write_faults.pop(0), True
        if proxy.hides_origin:
            del self.headers["Host"], self.headers["Sec-Fetch-Site"]
        with closing(proxy.gateway.connect()) as upstream, suppress(OSError, HTTPException):
            if is_forwarded:
                upstream.request(self.command, path, body or None, dict(self.headers))
                reply = upstream.getresponse()
            if is_replaced:
                self.send_error(status)
                return
            self.send_response_only(reply.status)
            for name, value in reply.getheaders():
                if name.lower() not in ("connection", "transfer-encoding"):
                    self.send_header(name, value)
            self.end_headers()
            while chunk := reply.read1():
                proxy.api_bytes += len(chunk) if path.startswith("/v1/") else 0
                self.wfile.write(chunk)

    def do_POST(self) -> None:
        self.do_GET()

    def log_message(self, *_: object) -> None:
        """Keeps the output of a failed test short."""
