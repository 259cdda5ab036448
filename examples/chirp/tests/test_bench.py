"""Runs `scatter-bench chirp` against the real servers, and against one that loses posts."""

import re
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest

from harness import Terminal


def bench(terminal: Terminal, mode: str, port: int) -> tuple[int, dict[str, int], dict[str, int], int]:
    """Returns the exit code, the answered and the failed requests of each kind, and the number of missed posts."""
    process = terminal.start("scatter-bench", "chirp", mode, f"127.0.0.1:{port}", "--users=6", "--duration=1s")
    code = process.wait()
    rows = re.findall(r"\| (\w+) \| (\d+) \| (\d+) \|", process.output())
    answered, failed = ({row[0]: int(row[column]) for row in rows} for column in (1, 2))
    assert sum(answered[kind] + failed[kind] for kind in ("post", "timeline")) == 50
    assert answered["fetch"] + failed["fetch"] == answered["post"]
    return code, answered, failed, int(process.output().split("missed posts:")[1])


@pytest.mark.parametrize(("mode", "port"), [("app", 8082), ("plain", 8080)])
def test_no_post_is_missed(terminal: Terminal, mode: str, port: int) -> None:
    code, answered, _, missed = bench(terminal, mode, port + terminal.offset)
    assert (code, missed) == (0, 0) and all(answered.values())


class Forgetful(BaseHTTPRequestHandler):
    """Acknowledges posts without storing them, and never answers a request for a timeline."""

    protocol_version = "HTTP/1.1"

    def answer(self) -> None:
        self.rfile.read(int(self.headers["Content-Length"]))
        if not self.path.endswith("/timeline"):
            body = b'{"number":1}' if self.command == "POST" else b"[]"
            self.wfile.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (len(body), body))

    do_GET = do_PUT = do_POST = answer  # noqa: N815


def test_missed_posts_and_missing_answers_are_counted(terminal: Terminal) -> None:
    server = terminal.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Forgetful))
    Thread(target=server.serve_forever).start()
    terminal.callback(server.shutdown)
    code, answered, failed, missed = bench(terminal, "app", server.server_port)
    assert code == 1 and missed == answered["fetch"] > 0
    assert failed["timeline"] > answered["timeline"] == 0
