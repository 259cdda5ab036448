"""Runs the code blocks of docs/how-to/python.md and modelling.md."""

import re
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from types import ModuleType
from typing import Any

import pytest

from harness import TIMEOUT, TOP, until
from proxy import Proxy, refusal
from scatter_client import Client, If, Op, UnknownOutcomeError
from secure_cluster import SecureCluster


def blocks(page: str, language: str = "python") -> str:
    return "\n".join(re.findall(rf"```{language}\n(.*?)```", (TOP / "docs/how-to" / page).read_text(), re.DOTALL))


def load(code: str) -> Any:
    module = ModuleType("guide")
    exec(code, vars(module))
    return module


@pytest.fixture
def school(client: Client) -> Any:
    school = load(blocks("modelling.md"))
    school.client = client
    return school


@pytest.mark.parametrize(("page", "key"), [("python.md", "reports/today"), ("../../python/README.md", "greetings/de")])
def test_the_client_guide_runs(page: str, key: str) -> None:
    load(blocks(page))
    assert Client(timeout=TIMEOUT).get(key)


def test_the_bank_keeps_its_sum_and_detects_damage(cluster: SecureCluster) -> None:
    shell, client = cluster.application, Client(timeout=TIMEOUT)
    bank, correct = "exec python3 python/examples/bank.py", "correct: 100 accounts hold 100000"
    shell(blocks("python.md", "sh")).expect(correct)
    before, transfers = client.snapshot("bank/"), shell(f"{bank} run")
    until(lambda: client.snapshot("bank/") != before, "a transfer")
    shell(f"{bank} check").expect(correct)
    transfers.child.send_signal(signal.SIGINT)
    transfers.expect("transferred")
    client.add("bank/07")
    shell(f"{bank} check").expect("wrong: 100 accounts hold 100001")
    client.put("bank/07", "oops")
    shell(f"{bank} check").expect("invalid, such as bank/07")


def test_an_address_has_one_owner(school: Any, client: Client) -> None:
    with ThreadPoolExecutor(6) as pool:
        claims = list(pool.map(school.set_email, "abcdef", ["old"] * 6))
    assert claims.count(True) == 1
    owner = "abcdef"[claims.index(True)]
    assert school.set_email(owner, "new") and school.set_email(owner, "new")
    assert [(entry.key, entry.value) for entry in client.scan("emails/")] == [("emails/new", owner.encode())]


def test_an_ordered_index_follows_its_records(school: Any) -> None:
    for student, credits in [("ada", 5), ("bob", 9), ("c/d", 10), ("eve", 9), ("ada", 100), ("ada", 100)]:
        school.set_credits(student, credits)
    assert school.best_students(9) == ["ada", "c/d", "eve", "bob"]
    assert school.best_students(2) == ["ada", "c/d"]


def test_workers_share_the_queue_and_take_over_abandoned_jobs() -> None:
    queue, jobs = load(blocks("modelling.md")), [b"%02d" % number for number in range(20)]
    handled: list[bytes] = []

    def handle(job: bytes) -> list[Op]:
        handled.append(job)
        return [Op.add(b"results/" + job, 1)]

    def is_drained() -> bool:
        queue.work(handle)
        return not any(client.scan("jobs-"))

    with queue.client as client:
        for job in jobs:
            queue.submit(job)
        with client.session(ttl=TIMEOUT) as session, ThreadPoolExecutor(4) as pool:
            abandoned, is_claimed = queue.claim(session.id)
            list(pool.map(queue.work, [handle] * 4))
            assert sorted([*handled, abandoned.value]) == jobs and client.commit([], when=[is_claimed])
        until(is_drained, "the abandoned job")
        assert sorted(handled) == jobs and [entry.value for entry in client.scan("results/")] == [b"1"] * len(jobs)


def test_a_receipt_makes_a_new_call_safe(school: Any, proxied: Client, proxy: Proxy) -> None:
    proxied.put("student-ada/balance", "100")
    school.client, proxy.plan = proxied, iter(["lose", refusal(503, "unavailable", 3600)])
    with pytest.raises(UnknownOutcomeError):
        school.pay("ada", "1", 30)
    assert school.pay("ada", "1", 30) and not school.pay("ada", "2", 71)
    assert proxied.commit([], when=[If.value("student-ada/balance", "70")])


def test_the_outbox_keeps_a_message_until_it_is_sent(school: Any) -> None:
    for student in ("ada", "bob", "ada"):
        school.graduate(student)
    with pytest.raises(SystemExit):
        school.deliver(lambda *_: sys.exit())
    sent: list[bytes] = []
    for _ in range(2):
        school.deliver(lambda _, message: sent.append(message))
    assert sorted(sent) == [b"Congratulations, ada", b"Congratulations, bob"]
