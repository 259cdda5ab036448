"""TLS and tokens on a secured node."""

from pathlib import Path

import pytest

from dev_cluster import free_offset
from harness import TIMEOUT, Terminal
from scatter_client import Client, RefusedError, UnavailableError


def test_tls_and_tokens(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with Terminal(tmp_path, free_offset()) as terminal:
        cluster = terminal.start("scatterctl", "dev", "--secure", "--nodes", "1", "--ports", str(terminal.offset))
        terminal.callback(cluster.wait)
        terminal.callback(cluster.child.terminate)
        cluster.expect("Scatter is ready")
        url, files = f"https://127.0.0.1:{terminal.gateway_port}", tmp_path / "data/security"
        token = (files / "app.token").read_text()
        with Client(url, token=token) as client, pytest.raises(UnavailableError, match="not trusted"):
            client.put("app/a", "")
        with Client(url, token=token, authority=files / "authority.pem", timeout=TIMEOUT) as client:
            client.put("app/a", "secret")

        monkeypatch.setenv("SCATTER_AUTHORITY", str(files / "authority.pem"))
        monkeypatch.setenv("SCATTER_TOKEN_FILE", str(tmp_path / "token"))
        (tmp_path / "token").write_text("wrong")
        with Client(url, timeout=TIMEOUT) as client:
            with pytest.raises(RefusedError, match="unauthenticated"):
                client.delete("app/a")
            with pytest.raises(RefusedError, match="unauthenticated"):
                next(client.watch("app/"))
            (tmp_path / "token").write_text(token)
            assert next(client.mirror("app/")) == {"a": b"secret"}
