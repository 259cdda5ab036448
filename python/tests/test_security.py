"""TLS, tokens, and what the client reveals."""

import logging
from pathlib import Path

import pytest

from blocking import Connect
from proxy import Proxy
from scatter_client import Client, RefusedError, UnavailableError
from scatter_client._servers import parse_servers, token_source
from secure_cluster import SecureCluster


def test_an_authority_is_needed_and_implies_https(
    cluster: SecureCluster, connect: Connect, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("SCATTER_AUTHORITY")
    monkeypatch.delenv("SCATTER_TOKEN_FILE")
    token = Path(cluster.file("app.token")).read_text()
    with pytest.raises(UnavailableError, match="not trusted"):
        connect(token=token).put("app/a", "")
    with pytest.raises(UnavailableError, match="not trusted"):
        next(connect(token=token).watch("app/"))
    client = connect(f"localhost:{cluster.gateway_port}", token=token, authority=cluster.file("authority.pem"))
    assert client.add("app/a") == 1


def test_the_authority_variable_keeps_the_scheme(cluster: SecureCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SCATTER_AUTHORITY", cluster.file("authority.pem"))
    assert [str(server) for server in parse_servers("localhost:1", None)] == ["http://localhost:1"]


@pytest.mark.parametrize("host", ["127.1.2.3", "[::1]", "[::ffff:127.0.0.1]", "0.0.0.0", "LocalHost"])
def test_a_local_host_gets_the_token_without_tls(host: str) -> None:
    assert token_source("secret", parse_servers(host, None), False)() == "secret"


@pytest.mark.parametrize(
    "host",
    ["192.0.2.1", "[::ffff:192.0.2.1]", "127.0.0.1.a", "localhost.a", "notlocalhost", "localhost.", "a.localhost"],
)
def test_another_host_gets_the_token_only_with_tls(host: str) -> None:
    assert token_source("secret", parse_servers(f"https://{host}", None), False)() == "secret"
    with pytest.raises(ValueError, match="allow_plaintext_token"):
        token_source("secret", parse_servers(host, None), False)()


def test_a_certificate_must_name_its_host(proxy: Proxy, connect: Connect) -> None:
    # This is another spelling of 127.0.0.1.
    with pytest.raises(UnavailableError, match="not trusted.*mismatch"):
        connect(f"https://127.1:{proxy.server_port}").get("app/a")


def test_the_token_file_is_read_again(
    cluster: SecureCluster, client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.put("app/a", "secret")
    monkeypatch.setenv("SCATTER_TOKEN_FILE", str(tmp_path / "token"))
    (tmp_path / "token").write_text("wrong")
    with pytest.raises(RefusedError, match="unauthenticated"):
        client.delete("app/a")
    with pytest.raises(RefusedError, match="unauthenticated"):
        next(client.watch("app/"))
    (tmp_path / "token").write_text(Path(cluster.file("app.token")).read_text())
    assert next(client.mirror("app/")) == {"a": b"secret"}


def test_keys_are_not_logged(client: Client, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.DEBUG)
    client.get("private")
    assert "private" not in caplog.text


def test_an_empty_token_file_is_an_error(client: Client, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("SCATTER_TOKEN_FILE", str(tmp_path / "token"))
    (tmp_path / "token").write_text("\n")
    with pytest.raises(ValueError, match="token is empty"):
        client.get("app/a")
