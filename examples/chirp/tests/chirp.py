"""Starts Chirp, and uses its API and its page."""

import json
import uuid
from typing import Any

from browser.conftest import Page

from dev_cluster import send
from harness import Process, Terminal, until


class Api:
    """A client that repeats each request, at its ports in turn, until the outcome is known."""

    def __init__(self, *ports: int) -> None:
        self.ports, self.port, self.url = ports, ports[0], f"http://127.0.0.1:{ports[0]}"

    def request(self, method: str, path: str, body: bytes = b"", **headers: str) -> tuple[int, str]:
        replies: list[tuple[int, str]] = []

        def attempt() -> bool:
            replies.append(send(self.ports[len(replies) % len(self.ports)], method, path, body, **headers))
            return replies[-1][0] not in (0, 409, 503, 504)

        until(attempt, f"{method} {path}")
        return replies[-1]

    def call(self, method: str, path: str, body: str = "", **headers: str) -> Any:
        status, text = self.request(method, path, body.encode(), **headers)
        assert status == 200, text
        return json.loads(text or "null")


class Chirp(Api):
    def start(self, terminal: Terminal) -> Process:
        seeds = ",".join(f"127.0.0.1:{port + terminal.offset}" for port in (7001, 7002, 7003))
        process = terminal.start("chirp", "--listen", f"127.0.0.1:{self.port}", "--seeds", seeds)
        process.expect("Chirp is ready")
        return process

    def sign_up(self, *users: str) -> None:
        for user in users:
            self.call("PUT", f"/users/{user}")

    def follow(self, user: str, *authors: str) -> None:
        for author in authors:
            self.call("PUT", f"/users/{user}/follows/{author}")

    def post(self, author: str, text: str, key: str = "") -> int:
        reply = self.call("POST", f"/users/{author}/posts", text, idempotency_key=key or uuid.uuid4().hex)
        return int(reply["number"])

    def texts(self, author: str) -> list[str]:
        return [post["text"] for post in self.call("GET", f"/users/{author}/posts")]

    def sign_in(self, page: Page, user: str) -> None:
        page.open(self.url)
        page.run("sessionStorage.clear()")
        page.open(self.url)
        page.find("#name").send_keys(f"{user}\n")
        # The page lists people after its first timeline.
        page.find("#people li")


def compose(page: Page, text: str) -> None:
    page.find("#text:read-write").click()
    page.driver.execute_cdp_cmd("Input.insertText", {"text": text})
    page.find("#send").click()


def shown(page: Page) -> list[str]:
    """Returns the texts in the timeline, oldest first."""
    return list(page.run("return [...document.querySelectorAll('article p')].map((p) => p.textContent).reverse()"))
