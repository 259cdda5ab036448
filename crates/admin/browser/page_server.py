"""Serves the admin page from the source tree, with the same headers as the admin server.

API requests are forwarded to a running admin server, or answered by a fake cluster:

    python crates/admin/browser/page_server.py --admin http://127.0.0.1:8081
    python crates/admin/browser/page_server.py --groups 2000 --down 2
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

from fake_cluster import Cluster

SOURCES = Path(__file__).parent.parent / "src" / "page"
POLICY = (
    "default-src 'none'; style-src 'nonce-{0}'; script-src 'nonce-{0}'; connect-src 'self'; img-src data:; "
    "base-uri 'none'; form-action 'self'; frame-ancestors 'none'"
)
SECURITY_HEADERS = {
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Cache-Control": "no-store",
}


def page(nonce: str, ui_url: str = "") -> str:
    """Assembles the page in the same way as page.rs."""
    text = (SOURCES / "index.html").read_text()
    text = re.sub(r"@([a-z]+\.(?:css|js))@\n", lambda part: (SOURCES / part[1]).read_text(), text)
    lines = (line.lstrip() for line in text.rstrip("\n").split("\n"))
    text = "\n".join(line for line in lines if not re.fullmatch(r"|// .*|/\*.*\*/", line))
    text = re.sub(r"([{(\[;,])\n", r"\1", text)
    return text.replace("@NONCE@", nonce).replace("@UI_URL@", ui_url)


OPERATIONS = ["split", "merge", "repartition", "members", "transfer-leader", "drain", "undrain", "remove", "recover"]
ANONYMOUS_USER = {"mode": "off", "name": "anyone", "roles": ["everything"], "orders": OPERATIONS}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server: "PageServer"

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
        for name, value in {
            **SECURITY_HEADERS,
            "Content-Type": kind,
            "Content-Length": str(len(body)),
            **headers,
        }.items():
            self.send_header(name.replace("_", "-"), value)
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):  # noqa: N802
        if self.path == "/":
            nonce = secrets.token_hex(16)
            policy = POLICY.format(nonce)
            body = page(nonce, self.server.ui_url).encode()
            return self.answer(200, "text/html; charset=utf-8", body, Content_Security_Policy=policy)
        return self.handle_api()

    def do_POST(self):  # noqa: N802
        return self.handle_api()

    def handle_api(self):
        length = int(self.headers.get("Content-Length") or 0)
        body = self.rfile.read(length)
        if self.server.admin:
            return self.proxy(body)
        parts = urlsplit(self.path)
        if parts.path == "/v1/events":
            return self.events(parts.query)
        if parts.path == "/v1/auth":
            return self.answer(200, "application/json", json.dumps(ANONYMOUS_USER).encode())
        found = self.server.cluster.answer(parts.path, parts.query)
        if found is None:
            problem = {
                "title": "Not found",
                "detail": "the fake cluster does not support this request",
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
        last_sent = int(last) if last else max(0, len(cluster.events) - recent)
        while not self.server.is_stopped:
            for index, (kind, data) in enumerate(cluster.events[last_sent:], last_sent + 1):
                self.wfile.write(f"id: {index}\nevent: {kind}\ndata: {json.dumps(data)}\n\n".encode())
                last_sent = index
            time.sleep(0.05)

    def proxy(self, body: bytes):
        """Forwards the request to the admin server and relays the response."""
        connection = http.client.HTTPConnection(self.server.admin, timeout=120)
        try:
            connection.request(self.command, self.path, body, dict(self.headers.items()))
            reply = connection.getresponse()
        except OSError:
            self.close_connection = True
            return self.connection.close()
        if reply.headers.get_content_type() == "text/event-stream":
            self.begin_stream()
            while part := reply.read1(65536):
                self.wfile.write(part)
            return None
        return self.answer(reply.status, reply.headers.get("Content-Type", ""), reply.read())


class PageServer(ThreadingHTTPServer):
    """Serves the page until `stop`. The API comes from `admin` (host:port) if set, and otherwise from `cluster`."""

    daemon_threads = True
    allow_reuse_address = True

    def __init__(self, admin: str | None = None, cluster: Cluster | None = None, port: int = 0):
        super().__init__(("127.0.0.1", port), Handler)
        self.admin, self.cluster, self.is_stopped = admin, cluster, False
        self.ui_url = ":8080/ui/"
        self.address = f"http://127.0.0.1:{self.server_port}/"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def handle_error(self, request, client_address):
        pass

    def stop(self):
        self.is_stopped = True
        self.shutdown()
        self.server_close()


def main():
    arguments = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    arguments.add_argument("--port", type=int, default=0)
    arguments.add_argument("--admin", help="URL of a running admin server")
    arguments.add_argument("--groups", type=int, default=200)
    arguments.add_argument("--down", type=int, default=0, help="number of unreachable nodes in the fake cluster")
    given = arguments.parse_args()
    cluster = None
    if not given.admin:
        cluster = Cluster(given.groups)
        cluster.fail_nodes(*list(cluster.nodes)[: given.down])
    server = PageServer(given.admin and urlsplit(given.admin).netloc, cluster, given.port)
    print(server.address, flush=True)
    threading.Event().wait()


if __name__ == "__main__":
    main()
