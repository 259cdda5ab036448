"""Two Vault servers share their storage and their lock."""

import json

from dev_cluster import send
from guide import Shell, example
from harness import Process, until
from servers import Cluster

FIRST, SECOND = 8200, 8210
ACTIVE, STANDBY = 200, 429


def health(port: int) -> int:
    return send(port, "GET", "/v1/sys/health")[0]


def start(shell: Shell, port: int, storage: str = "") -> Process:
    shell.write(f"{port}.hcl", example("Vault", "hcl").replace(str(FIRST), str(port)).replace("}", storage + "}", 1))
    server = shell.spawn(f"exec vault server -config={port}.hcl")
    until(lambda: health(port), "Vault")
    return server


def vault(shell: Shell, port: int, words: str) -> str:
    return shell.output(f"VAULT_ADDR=http://127.0.0.1:{port} vault {words}")


def initialise(shell: Shell) -> str:
    """Makes the first server active. Returns the arguments that unseal a server."""
    secrets = json.loads(vault(shell, FIRST, "operator init -key-shares=1 -key-threshold=1 -format=json"))
    shell.write(".vault-token", secrets["root_token"])
    unseal = f"operator unseal {secrets['unseal_keys_hex'][0]}"
    vault(shell, FIRST, unseal)
    until(lambda: health(FIRST) == ACTIVE, "an active server")
    return unseal


def test_the_standby_takes_over(cluster: Cluster, shell: Shell) -> None:
    cluster.split("vault/logical/", "vault/sys/policy/e")
    first = start(shell, FIRST)
    unseal = initialise(shell)
    start(shell, SECOND)
    vault(shell, SECOND, unseal)
    vault(shell, FIRST, "secrets enable kv")
    vault(shell, FIRST, "write kv/before value=1")

    cluster.disturb("vault/core/lock")
    vault(shell, FIRST, "write kv/folder/during value=2")
    assert (health(FIRST), health(SECOND)) == (ACTIVE, STANDBY)

    first.kill()
    cluster.disturb("vault/core/m")
    until(lambda: health(SECOND) == ACTIVE, "the failover")
    vault(shell, SECOND, "write kv/after value=3")
    assert json.loads(vault(shell, SECOND, "list -format=json kv")) == ["after", "before", "folder/"]
    assert [vault(shell, SECOND, f"read -field=value kv/{key}") for key in ("before", "folder/during")] == ["1", "2"]
