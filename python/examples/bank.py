"""A bank whose accounts always hold the same sum. SCATTER_GATEWAY names the servers."""

import argparse
import random
import sys
import threading
from collections import Counter
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from contextlib import suppress

from scatter_client import Client, If, Op, ScatterError, UnavailableError, UnknownOutcomeError

ACCOUNTS, BALANCE, THREADS = 100, 1000, 4


def open_accounts(client: Client, accounts: list[str]) -> None:
    if not client.commit([Op.put(key, str(BALANCE)) for key in accounts], when=map(If.absent, accounts)):
        sys.exit("the accounts already exist")
    print(f"opened {ACCOUNTS} accounts with {BALANCE} each")


def transfer(client: Client, source: str, target: str, amount: int) -> str:
    operations = [Op.add(source, -amount), Op.add(target, amount)]
    try:
        result = client.commit(operations, when=[If.at_least(source, amount), If.exists(target)])
    except UnknownOutcomeError:
        return "unknown"  # Both accounts changed or neither did, so the sum is right either way.
    except UnavailableError:
        return "not applied"
    return "transferred" if result else "declined"


def run(client: Client, accounts: list[str], seconds: float | None) -> None:
    stop = threading.Event()

    def teller() -> Counter[str]:
        outcomes: Counter[str] = Counter()
        while not (outcomes and stop.is_set()):
            source, target = random.sample(accounts, 2)
            outcomes[transfer(client, source, target, random.randint(1, 100))] += 1
        return outcomes

    with ThreadPoolExecutor(THREADS) as pool:
        tellers = [pool.submit(teller) for _ in range(THREADS)]
        with suppress(KeyboardInterrupt):
            wait(tellers, seconds, FIRST_EXCEPTION)
        stop.set()
    totals = sum((future.result() for future in tellers), Counter[str]())
    print(", ".join(f"{count} {outcome}" for outcome, count in totals.most_common()))


def check(client: Client, prefix: str) -> None:
    # A scan could read the two sides of a transfer at different moments.
    entries = client.snapshot(prefix)
    if corrupt := [entry.key for entry in entries if not entry.value.isdigit()]:
        sys.exit(f"wrong: {len(corrupt)} balances are invalid, such as {corrupt[0]}")
    total = sum(int(entry.value) for entry in entries)
    if (len(entries), total) != (ACCOUNTS, ACCOUNTS * BALANCE):
        sys.exit(f"wrong: {len(entries)} accounts hold {total}, but {ACCOUNTS} should hold {ACCOUNTS * BALANCE}")
    print(f"correct: {ACCOUNTS} accounts hold {total}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("command", choices=["open", "run", "check"])
    parser.add_argument("--prefix", default="bank/", help="the prefix of the accounts (default: bank/)")
    parser.add_argument("--seconds", type=float, help="the duration of `run` (default: until Ctrl-C)")
    arguments = parser.parse_args()
    accounts = [f"{arguments.prefix}{number:02}" for number in range(ACCOUNTS)]
    try:
        with Client() as client:
            if arguments.command == "open":
                open_accounts(client, accounts)
            elif arguments.command == "run":
                run(client, accounts, arguments.seconds)
            else:
                check(client, arguments.prefix)
    except (ScatterError, ValueError) as error:
        sys.exit(f"bank: {error}")


if __name__ == "__main__":
    main()
