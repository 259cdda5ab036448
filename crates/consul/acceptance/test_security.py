"""Each program works over TLS, with a token that has only its role from the how-to page."""

import hashlib
import secrets
from collections.abc import Iterator
from pathlib import Path

import pytest

import test_patroni
import test_traefik
import test_vault
from dev_cluster import send
from guide import Shell, example
from harness import until
from servers import Cluster

TOKENS = {name: secrets.token_hex(32) for name in ("tofu", "vault", "patroni", "traefik")}


@pytest.fixture(scope="module")
def authority(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """Runs a secure cluster, and yields its CA file."""
    with Cluster(tmp_path_factory.mktemp("cluster")) as cluster:
        cluster.output("mkdir data; cd data; scatterctl auth new")
        with (cluster.directory / "data/security/auth.toml").open("a") as file:
            file.write(example("TLS and roles", "toml"))
            for name, token in TOKENS.items():
                digest = hashlib.sha256(token.encode()).hexdigest()
                file.write(f'[who.{name}]\nroles = ["{name}"]\ntokens = ["2099-01-01 sha256:{digest}"]\n')
        cluster.launch(SECURE="1")
        yield cluster.directory / "data/security/authority.pem"


@pytest.fixture
def login(authority: Path) -> str:
    return example("TLS and roles", "sh").replace("$PWD", str(authority.parents[2]))


def test_opentofu(shell: Shell, login: str) -> None:
    login += f"CONSUL_HTTP_TOKEN={TOKENS['tofu']}\n"
    shell.write("main.tf", example("OpenTofu", "hcl"))
    assert "1 added" in shell.output(f"{login}tofu init; tofu apply -auto-approve")
    assert "403" in shell.failure(f"{login}consul kv put vault/a b")
    assert "403" in shell.failure(f"{login}consul kv export")
    assert "403" in shell.failure(f"{login}CONSUL_HTTP_TOKEN= consul kv get tofu/demo")


def test_vault_is_unsealed(shell: Shell, authority: Path) -> None:
    settings = f'scheme = "https"\ntls_ca_file = "{authority}"\ntoken = "{TOKENS["vault"]}"\n'
    test_vault.start(shell, test_vault.FIRST, settings)
    test_vault.initialise(shell)


def test_patroni_elects_a_primary(shell: Shell, authority: Path) -> None:
    settings = f"consul:\n  scheme: https\n  cacert: {authority}\n  token: {TOKENS['patroni']}"
    test_patroni.start_patroni(shell, "first", {"consul:": settings})
    until(lambda: send(8008, "GET", "/primary")[0] == 200, "a primary")


def test_traefik_finds_a_route(shell: Shell, authority: Path, login: str) -> None:
    test_traefik.start(shell, f"    tls: {{ ca: {authority} }}\n    token: {TOKENS['traefik']}\n")
    shell.output(login + example("Traefik", "sh"))
    test_traefik.expect(readyz=200)
