"""The cluster of `make run SECURE=1`, which requires TLS and a token."""

import os
import ssl
import sys
from contextlib import suppress
from pathlib import Path

import httpx

from dev_cluster import run_script
from harness import TIMEOUT, TOP, Process, Terminal, until


def url(port: int) -> str:
    return f"https://127.0.0.1:{port}"


def sockets(process: int | str = "self") -> set[str]:
    """Returns the open sockets of a process."""
    found = set()
    for descriptor in Path(f"/proc/{process}/fd").iterdir():
        with suppress(FileNotFoundError):
            found.add(str(descriptor.readlink()))
    return {name for name in found if name.startswith("socket:")}


class SecureCluster(Terminal):
    def launch(self) -> None:
        # Locks must work although their wait exceeds this maximum.
        run_script(self, "run.sh", SECURE="1", SCATTER_API__MAXIMUM_TIMEOUT_MS="29000").expect("Scatter is ready")

    def file(self, name: str) -> str:
        return str(self.directory / "data/security" / name)

    def client_variables(self) -> dict[str, str]:
        return {
            "SCATTER_GATEWAY": url(self.gateway_port),
            "SCATTER_AUTHORITY": self.file("authority.pem"),
            "SCATTER_TOKEN_FILE": self.file("app.token"),
        }

    def http(self, port: int | None = None) -> httpx.Client:
        tls = ssl.create_default_context(cafile=self.file("authority.pem"))
        return httpx.Client(base_url=url(port or self.gateway_port), verify=tls, timeout=TIMEOUT, trust_env=False)

    def application(self, script: str, **variables: str) -> Process:
        """Starts a shell script in the repository, with the client and its credentials."""
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        python = {"PATH": path, "PYTHONPATH": "python", "PYTHONDONTWRITEBYTECODE": "1"}
        variables = python | self.client_variables() | variables
        return self.start("env", "--default-signal", "-C", TOP, "sh", "-ec", f"exec 2>&1; {script}", **variables)

    def scatterctl(self, *words: str) -> Process:
        variables = self.client_variables() | {"SCATTER_TOKEN_FILE": self.file("operator.token")}
        return self.start("scatterctl", "--admin", url(8081 + self.offset), *words, **variables)

    def gateway(self, port: int, **variables: str) -> Process:
        settings = {
            "http.listen": f"127.0.0.1:{port}",
            "cluster.seeds": f"127.0.0.1:{7001 + self.offset}",
            "tls.peers": "require",
            "tls.http": "require",
            "tls.certificate": self.file("gateway.pem"),
            "tls.key": self.file("gateway.key"),
            "tls.authority": self.file("authority.pem"),
            "auth.mode": "on",
            "auth.file": self.file("auth.toml"),
        }
        flags = (f"--set={name}={value}" for name, value in settings.items())
        process = self.start("scatter-gateway", *flags, **variables)
        until(lambda: self._is_ready(port), "the gateway")
        return process

    def restart_node(self, number: int) -> None:
        run_script(self, "run.sh", "node", str(number), SECURE="1")
        until(lambda: self._is_ready(7100 + number + self.offset), "the node's start")

    def _is_ready(self, port: int) -> bool:
        with suppress(httpx.TransportError), self.http(port) as http:
            return http.get("/readyz").is_success
        return False
