"""Serves the admin page out of the source tree, with the headers of the admin program.

What the page asks for comes from a running admin program, or from a made-up cluster:

    python crates/admin/browser/front.py --admin http://127.0.0.1:8081
    python crates/admin/browser/front.py --groups 2000 --down 2
"""

import argparse
import http.client
import json
import re
import secrets
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlsplit

from made_up import Cluster

SOURCES = Path(__file__).parent.parent / "src" / "page"
POLICY = (
    "default-src 'none'; style-src 'nonce-{0}'; script-src 'nonce-{0}'; connect-src 'self'; img-src data:; "
    "base-uri 'none'; form-action 'self'; frame-ancestors 'none'"
)
ALWAYS = {
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Cache-Control": "no-store",
}


def page(nonce: str) -> str:
    """The document, put together as page.rs does it."""
    text = (SOURCES / "index.html").read_text()
    text = re.sub(r"@([a-z]+\.(?:css|js))@\n", lambda part: (SOURCES / part[1]).read_text(), text)
    lines = (line.lstrip() for line in text.rstrip("\n").split("\n"))
    return "\n".join(line for line in lines if not line.startswith("// ")).replace("@NONCE@", nonce)


ORDERS = ["split", "merge", "repartition", "members", "transfer-leader", "drain", "undrain", "remove", "recover"]
EVERYBODY = {"mode": "off", "name": "anyone", "roles": ["everything"], "orders": ORDERS}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: "Front"

    def log_message(self, *_):
        pass

    def handle_one_request(self):
        # Ignore clients that disconnect before the response.
        try:
            super().handle_one_request()
        except (BrokenPipeError, ConnectionResetError):
            self.close_connection = True

    def answer(self, status: int, kind: str, body: bytes, **headers: str):
        self.send_response(status)
        for name, value in {**ALWAYS, "Content-Type": kind, "Content-Length": str(len(body)), **headers}.items():
            self.send_header(name.replace("_", "-"), value)
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):  # noqa: N802
        if self.path == "/":
            nonce = secrets.token_hex(16)
            policy = POLICY.format(nonce)
            body = page(nonce).encode()
            return self.answer(200, "text/html; charset=utf-8", body, Content_Security_Policy=policy)
        return self.ask()

    def do_POST(self):  # noqa: N802
        return self.ask()

    def ask(self):
        length = int(self.headers.get("Content-Length") or 0)
        body = self.rfile.read(length)
        if self.server.admin:
            return self.pass_on(body)
        parts = urlsplit(self.path)
        if parts.path == "/v1/events":
            return self.events(parts.query)
        if parts.path == "/v1/auth":
            return self.answer(200, "application/json", json.dumps(EVERYBODY).encode())
        found = self.server.cluster.answer(parts.path, parts.query)
        if found is None:
            problem = {
                "title": "Nothing is there",
                "detail": "the made-up cluster does not do that",
                "retryable": False,
            }
            return self.answer(404, "application/problem+json", json.dumps(problem).encode())
        return self.answer(200, "application/json", json.dumps(found, separators=(",", ":")).encode())

    def begin_stream(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.send_header("Connection", "close")
        self.end_headers()
        self.close_connection = True

    def events(self, query: str):
        cluster = self.server.cluster
        self.begin_stream()
        self.wfile.write(b"retry: 500\n\n")
        last = self.headers.get("Last-Event-ID")
        recent = int(dict(part.split("=") for part in query.split("&") if part).get("recent", 0))
        heard = int(last) if last else max(0, len(cluster.events) - recent)
        while not self.server.is_over:
            for index, (kind, data) in enumerate(cluster.events[heard:], heard + 1):
                self.wfile.write(f"id: {index}\nevent: {kind}\ndata: {json.dumps(data)}\n\n".encode())
                heard = index
            time.sleep(0.05)

    def pass_on(self, body: bytes):
        """Asks the admin program, and hands its answer on as it comes."""
        connection = http.client.HTTPConnection(self.server.admin, timeout=120)
        try:
            connection.request(self.command, self.path, body, dict(self.headers.items()))
            reply = connection.getresponse()
        except OSError:
            self.close_connection = True
            return self.connection.close()
        if reply.headers.get("Content-Type") == "text/event-stream":
            self.begin_stream()
            while part := reply.read1(65536):
                self.wfile.write(part)
            return None
        return self.answer(reply.status, reply.headers.get("Content-Type", ""), reply.read())


class Front(ThreadingHTTPServer):
    """Serves until `stop`; `admin` is the host and port of an admin program, or there is a made-up cluster."""

    daemon_threads = True
    allow_reuse_address = True

    def __init__(self, admin: str | None = None, cluster: Cluster | None = None, port: int = 0):
        super().__init__(("127.0.0.1", port), Handler)
        self.admin, self.cluster, self.is_over = admin, cluster, False
        self.address = f"http://127.0.0.1:{self.server_port}/"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, request, client_address):
        pass

    def stop(self):
        self.is_over = True
        self.shutdown()
        self.server_close()


def main():
    arguments = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    arguments.add_argument("--port", type=int, default=0)
    arguments.add_argument("--admin", help="a running admin program")
    arguments.add_argument("--groups", type=int, default=200)
    arguments.add_argument("--down", type=int, default=0, help="how many nodes do not answer")
    given = arguments.parse_args()
    cluster = None
    if not given.admin:
        cluster = Cluster(given.groups)
        cluster.lose(*list(cluster.nodes)[: given.down])
    front = Front(given.admin and urlsplit(given.admin).netloc, cluster, given.port)
    print(front.address, flush=True)
    threading.Event().wait()


if __name__ == "__main__":
    main()
