"""Runs the code blocks of docs/how-to/python.md and modelling.md."""

import os
import re
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import ModuleType
from typing import Any

import pytest

from harness import TOP, Process, Terminal, until
from proxy import Proxy, refusal
from scatter_client import Client, If, UnknownOutcomeError


def blocks(page: str, language: str = "python") -> str:
    return "\n".join(re.findall(rf"```{language}\n(.*?)```", (TOP / "docs/how-to" / page).read_text(), re.DOTALL))


def load(code: str) -> Any:
    module = ModuleType("guide")
    exec(code, vars(module))
    return module


@pytest.fixture
def school() -> Any:
    return load(blocks("modelling.md"))


def test_the_client_guide_runs(client: Client) -> None:
    load(blocks("python.md"))
    assert client.get("reports/today")


def test_the_bank_keeps_its_sum_and_detects_damage(cluster: Terminal, client: Client) -> None:
    def shell(script: str) -> Process:
        path, gateway = f"{Path(sys.executable).parent}:{os.environ['PATH']}", os.environ["SCATTER_GATEWAY"]
        variables = {"PATH": path, "PYTHONPATH": "python", "PYTHONDONTWRITEBYTECODE": "1", "SCATTER_GATEWAY": gateway}
        return cluster.start("env", "--default-signal", "-C", TOP, "sh", "-ec", f"exec 2>&1; {script}", **variables)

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


@pytest.mark.parametrize(("student", "classes"), [("guarded", 5), ("unguarded", 6)])
def test_the_limit_holds_only_with_the_guard_key(student: str, classes: int) -> None:
    code = blocks("modelling.md")
    school = load(code if student == "guarded" else re.sub(r'.*txn\..*"guard".*\n', "", code))
    assert all(school.enrol(student, course) for course in "abcd")
    scan = school.classes_of

    def scan_and_lose_the_race(name: str) -> Any:
        found, school.classes_of = scan(name), scan
        assert school.enrol(name, "rival")
        return found

    school.classes_of = scan_and_lose_the_race
    school.enrol(student, "late")
    assert len(scan(student)) == classes
    school.drop(student, "a")
    assert len(scan(student)) == classes - 1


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
