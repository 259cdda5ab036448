"""Transfers between accounts in different groups. Each transaction also writes a receipt."""

import contextlib
import http.client
import json
import random
import threading
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from cluster.commands import until

# Each account is a partition of its own.
ACCOUNTS = [f"account-{number}" for number in range(16)]
OPENING_BALANCE = 1000
CLIENTS = 3
PACE_SECONDS = 0.05


class Bank:
    def __init__(self, address: str) -> None:
        self.address = address
        self.acknowledged: list[str] = []
        deposits = [{"op": "put", "key": account, "value": str(OPENING_BALANCE)} for account in ACCOUNTS]
        until("the accounts are open", lambda: self._commit(*deposits))

    def _commit(self, *operations: object) -> bool:
        """True if the transaction was acknowledged. Otherwise its outcome is unknown."""
        body = json.dumps({"then": operations})
        with contextlib.closing(http.client.HTTPConnection(self.address, timeout=10)) as connection:
            try:
                connection.request("POST", "/v1/txn", body, {"Content-Type": "application/json"})
                return connection.getresponse().status == http.HTTPStatus.OK
            except (OSError, http.client.HTTPException):
                return False

    def _transfer_until(self, stop: threading.Event) -> None:
        while not stop.wait(PACE_SECONDS):
            payer, payee = random.sample(ACCOUNTS, 2)
            amount, receipt = random.randint(1, 100), f"receipt-{uuid.uuid4()}"
            if self._commit(
                {"op": "add", "key": payer, "by": -amount},
                {"op": "add", "key": payee, "by": amount},
                {"op": "put", "key": receipt, "value": f"{payer} {payee} {amount}"},
            ):
                self.acknowledged.append(receipt)

    @contextlib.contextmanager
    def transferring(self) -> Iterator[None]:
        stop = threading.Event()
        with ThreadPoolExecutor(CLIENTS) as pool:
            clients = [pool.submit(self._transfer_until, stop) for _ in range(CLIENTS)]
            try:
                yield
            finally:
                stop.set()
        for client in clients:
            client.result()

    def wait_for_transfers(self, count: int) -> None:
        goal = len(self.acknowledged) + count
        until(f"{count} more transfers are acknowledged", lambda: len(self.acknowledged) >= goal)


def audit(export: str, required: set[str]) -> int:
    """Checks that an export has the required receipts, and that its receipts explain every balance. Counts them."""
    values = {line["key"]: line.get("value") for line in map(json.loads, export.splitlines()) if "key" in line}
    receipts = {key for key in values if key.startswith("receipt-")}
    assert required <= receipts, f"acknowledged transfers are missing: {required - receipts}"
    balances = {account: int(values[account]) for account in ACCOUNTS}
    assert sum(balances.values()) == OPENING_BALANCE * len(ACCOUNTS), f"the sum is wrong: {balances}"
    for payer, payee, amount in (values[receipt].split() for receipt in receipts):
        balances[payer] += int(amount)
        balances[payee] -= int(amount)
    assert set(balances.values()) == {OPENING_BALANCE}, f"the receipts do not explain the balances: {balances}"
    return len(receipts)
