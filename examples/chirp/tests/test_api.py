"""Checks the API's errors, limits and retries."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from http.client import HTTPConnection, HTTPResponse

import pytest

from chirp import Chirp
from harness import TIMEOUT, Terminal, until


@pytest.mark.parametrize(
    ("line", "body", "status", "message"),
    [
        ("PUT /users/Eve", b"", 400, "a name has 1 to 15"),
        ("PUT /users/eve%2Fhead", b"", 400, "a name has 1 to 15"),
        (f"PUT /users/{'e' * 16}", b"", 400, "a name has 1 to 15"),
        ("POST /users/eve/posts", b" \n", 400, "1 to 140 characters"),
        ("POST /users/eve/posts", b"x" * 141, 400, "1 to 140 characters"),
        ("POST /users/eve/posts", b"x" * 5000, 413, "limit"),
        ("POST /users/eve/posts", b"\xff", 400, "UTF-8"),
        ("POST /users/ghost/posts", b"boo", 404, "no user ghost"),
        ("PUT /users/eve/follows/eve", b"", 400, "themselves"),
        ("PUT /users/eve/follows/ghost", b"", 404, "no user ghost"),
        ("PUT /users/ghost/follows/eve", b"", 404, "no user ghost"),
        *((f"GET /users/ghost{path}", b"", 404, "no user ghost") for path in ("", "/posts", "/timeline", "/events")),
        ("GET /users/eve/events?after=eve:-1", b"", 400, "ID of an event"),
        (f"GET /users?prefix={'e' * 9000}", b"", 400, "bytes"),
    ],
    ids=lambda value: str(value)[:30],
)
def test_bad_input(chirp: Chirp, line: str, body: bytes, status: int, message: str) -> None:
    chirp.sign_up("eve")
    method, path = line.split()
    reply = chirp.request(method, path, body, idempotency_key="1")
    assert reply[0] == status and message in reply[1], reply
    assert chirp.texts("eve") == []


def test_an_idempotency_key_names_one_post(chirp: Chirp) -> None:
    chirp.sign_up("echo")
    with ThreadPoolExecutor(8) as pool:
        assert set(pool.map(lambda _: chirp.post("echo", "hello", "used"), range(8))) == {1}
    for key in ("used", "", "k" * 65):
        status, text = chirp.request("POST", "/users/echo/posts", b"other", idempotency_key=key)
        assert status == 400 and "Idempotency-Key" in text
    chirp.sign_up("echo")
    assert chirp.post("echo", "again") == 2


def test_follows_and_replies_are_bounded(chirp: Chirp) -> None:
    *stars, extra = (f"star{number:03}" for number in range(201))
    chirp.sign_up("fan", extra, *stars)
    chirp.follow("fan", *stars, stars[0])
    chirp.call("DELETE", f"/users/fan/follows/{extra}")
    assert chirp.request("PUT", f"/users/fan/follows/{extra}") == (400, "a user can follow at most 200 others\n")
    chirp.call("DELETE", f"/users/fan/follows/{stars[0]}")
    chirp.follow("fan", extra)
    assert chirp.call("GET", "/users?prefix=star") == stars[:20]
    for author in ("fan", *[extra] * 25, "fan"):
        chirp.post(author, "hello")
    assert [post["number"] for post in chirp.call("GET", "/users/fan/timeline")] == [2, *range(25, 6, -1)]


def open_reply(connections: ExitStack, chirp: Chirp, path: str) -> HTTPResponse:
    connection = connections.enter_context(closing(HTTPConnection("127.0.0.1", chirp.port, timeout=TIMEOUT)))
    connection.request("GET", path)
    return connection.getresponse()


def test_a_reader_ahead_of_the_store_starts_over(chirp: Chirp) -> None:
    chirp.sign_up("restored")
    chirp.post("restored", "hello")
    with ExitStack() as streams:
        reply = open_reply(streams, chirp, "/users/restored/events?after=restored:50")
        assert [reply.readline(), reply.readline()] == [b"event: timeline\n", b"id: restored:1\n"]


def test_streams_are_bounded_and_released(terminal: Terminal) -> None:
    chirp = Chirp(terminal.spare_ports[0])
    chirp.start(terminal)
    chirp.sign_up("crowd")
    path = "/users/crowd/events"
    with ExitStack() as streams:
        assert [open_reply(streams, chirp, path).status for _ in range(501)] == [200] * 500 + [503]
    until(lambda: open_reply(terminal, chirp, path).status == 200, "a free stream")


def test_the_page_has_a_policy_and_no_foreign_host_name(chirp: Chirp, terminal: Terminal) -> None:
    assert "default-src 'self'" in open_reply(terminal, chirp, "/").headers["Content-Security-Policy"]
    for host, status in (("localhost:1", 200), ("[::1]:1", 200), ("localhost.example", 403)):
        assert chirp.request("GET", "/", host=host)[0] == status
