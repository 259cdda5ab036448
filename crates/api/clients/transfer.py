import io
import time
import uuid

import httpx
from scatter import Client
from scatter.api.default import get, put, txn
from scatter.models import Condition, Op, Operation, Problem, Transaction, TransactionResult
from scatter.types import File

client = Client(base_url="http://127.0.0.1:8080", timeout=httpx.Timeout(10), raise_on_unexpected_status=True)


def commit(transaction: Transaction) -> TransactionResult:
    """Runs a transaction. All attempts share an idempotency key, so it is applied at most once."""
    idempotency_key = str(uuid.uuid4())
    for attempt in range(5):
        time.sleep(attempt)
        try:
            reply = txn.sync(client=client, body=transaction, idempotency_key=idempotency_key)
        except httpx.TransportError:
            continue
        if isinstance(reply, TransactionResult):
            return reply
        if isinstance(reply, Problem) and not reply.retryable:
            raise RuntimeError(reply.detail)
    raise TimeoutError("the transaction may or may not have been applied")


written = put.sync("accounts/ada", client=client, body=File(io.BytesIO(b"100")))
if isinstance(written, Problem):
    raise RuntimeError(written.detail)

balance = get.sync("accounts/ada", client=client)
if not isinstance(balance, File):
    raise RuntimeError(balance)
print("ada has", balance.payload.read().decode())

for amount in (30, 500):
    transfer = Transaction(
        if_=[Condition(key="accounts/ada", at_least=amount)],
        then=[Operation(Op.ADD, key="accounts/ada", by=-amount), Operation(Op.ADD, key="accounts/bob", by=amount)],
        else_=[],
    )
    print(f"transferred {amount}:", commit(transfer).succeeded)
