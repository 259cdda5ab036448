"""Uses two Chirp processes while they and the nodes are killed, and while groups split and merge."""

import json
import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from threading import Event, Semaphore

from browser.conftest import Page

from chirp import Api, Chirp, compose, shown
from dev_cluster import kill_node, merge, restart_node, split
from harness import Terminal, until

AUTHORS = ["wren", "robin"]
# These splits separate the two sides of a follow, a head from its posts, and old posts from new ones.
SPLITS = ["chirp.wren/head", "chirp.wren/posts/", "chirp.robin/posts/0000000005"]
# The page keeps 1,000 posts, so the posts are limited, however long a fault takes.
POSTS_PER_FAULT = 60
PAUSE = 0.05


class Users:
    """Posts, follows and checks follows in the background."""

    def __init__(self, chirps: list[Chirp], gateway: Api) -> None:
        self.chirps, self.gateway = chirps, gateway
        self.acknowledged: list[tuple[str, int, str]] = []
        self.follow_states: set[tuple[bool, ...]] = set()
        self.is_done, self.budget = Event(), Semaphore(0)
        self.pool = ThreadPoolExecutor(len(chirps) * len(AUTHORS) + 2)
        self.jobs = [self.pool.submit(self.post, chirp, author) for chirp in chirps for author in AUTHORS]
        self.jobs += [self.pool.submit(self.toggle_follow), self.pool.submit(self.observe_follow)]

    def post(self, chirp: Chirp, author: str) -> None:
        while not self.is_done.wait(PAUSE):
            if self.budget.acquire(blocking=False):
                text = f"{author} <i>{os.urandom(6).hex()}</i>"
                self.acknowledged.append((author, chirp.post(author, text), text))

    def toggle_follow(self) -> None:
        while not self.is_done.is_set():
            for chirp, method in zip(self.chirps, ("PUT", "DELETE"), strict=True):
                chirp.call(method, "/users/wren/follows/robin")
                self.is_done.wait(PAUSE)

    def observe_follow(self) -> None:
        keys = ["chirp.wren/follows/robin", "chirp.robin/followers/wren", "chirp.wren/following"]
        read = json.dumps({"then": [{"op": "get", "key": key} for key in keys]})
        while not self.is_done.wait(PAUSE / 5):
            follows, follower, count = self.gateway.call("POST", "/v1/txn", read)["results"]
            self.follow_states.add((follows is not None, follower is not None, count["value"] != "0"))

    def during(self, fault: Callable[..., object], *arguments: object) -> None:
        """Starts a round of posts, causes the fault among them, and waits for the rest."""
        before = len(self.acknowledged)
        self.budget.release(POSTS_PER_FAULT)
        self.wait_for(before + 1)
        fault(*arguments)
        self.wait_for(before + POSTS_PER_FAULT)

    def wait_for(self, posts: int) -> None:
        until(lambda: len(self.acknowledged) >= posts or any(job.done() for job in self.jobs), "posts")

    def close(self) -> None:
        self.is_done.set()
        for job in self.jobs:
            job.result()


def test_no_post_is_missed_doubled_or_reordered(cluster: Terminal, terminal: Terminal, page: Page) -> None:
    ports = terminal.spare_ports[:2]
    first, second = Chirp(*ports), Chirp(*reversed(ports))
    first_process, second_process = first.start(terminal), second.start(terminal)
    first.sign_up("owl", *AUTHORS)
    first.follow("owl", *AUTHORS)
    first.sign_in(page, "owl")

    with closing(Users([first, second], Api(terminal.gateway_port))) as users:
        for key in SPLITS:
            users.during(split, terminal, key)
        for node in (1, 2, 3):
            users.during(kill_node, cluster, node)
            compose(page, f"owl {node}")
            restart_node(cluster, node)

        # The page falls behind by more posts than one scan returns, and has a post of its own to retry.
        page.find("#text:read-write")
        users.during(first_process.kill)
        page.expect("#state", "Reconnecting")
        compose(page, "owl 4")
        page.expect("#notice", "not known yet")
        users.during(merge, terminal, SPLITS[0])
        users.during(first.start, terminal)

        users.during(second_process.kill)
        for key in SPLITS[1:]:
            users.during(merge, terminal, key)

    assert users.follow_states == {(True, True, True), (False, False, False)}
    page.find("#text:read-write")
    posts = sorted(users.acknowledged) + [("owl", number, f"owl {number}") for number in (1, 2, 3, 4)]
    for author in ("owl", *AUTHORS):
        check_author(page, first, author, [(number, text) for name, number, text in posts if name == author])


def check_author(page: Page, chirp: Chirp, author: str, posts: list[tuple[int, str]]) -> None:
    last = f"{author} is done"
    numbers, texts = zip(*posts, (chirp.post(author, last), last), strict=True)
    assert numbers == tuple(range(1, len(numbers) + 1))
    until(lambda: last in shown(page), last)
    assert tuple(text for text in shown(page) if text.startswith(author)) == texts
