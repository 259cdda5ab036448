"""A real Kubernetes API server with its controllers. There are no hosts: pods are made and wait for one."""

import contextlib
import http.client
import json
import os
import secrets
import socket
import ssl
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

# Seconds that anything may take, on a machine that has much else to do.
PATIENCE = 60
# etcd listens on sockets in its folder.
STORE, PEERS = "unix://store:0", "unix://peers:0"

CERTIFICATE = "certificates/apiserver.crt"


class FailedError(Exception):
    """A command failed, or the server had something to object; their words."""


def until(what: str, found: Callable[[], Any]) -> Any:
    """Waits for a result that is something."""
    end = time.monotonic() + PATIENCE
    while not (result := found()):
        if time.monotonic() > end:
            raise FailedError(f"after {PATIENCE} s there is still no {what}")
        time.sleep(0.1)
    return result


class ApiServer:
    """How one asks the server. `folder` is the home of all who ask, so that nothing of the user's own is read."""

    def __init__(self, folder: Path, port: int) -> None:
        self.folder, self.port, self.token = folder, port, secrets.token_hex()

    def ask(self, program: str, *arguments: str, given: str | None = None) -> str:
        """What kubectl or Helm prints. A warning is a failure too."""
        done = subprocess.run(
            [os.environ[program], "--kubeconfig", self.folder / "kubeconfig", *arguments],
            input=given,
            capture_output=True,
            text=True,
            check=False,
            env={"HOME": str(self.folder), "PATH": os.environ["PATH"]},
        )
        if done.returncode or done.stderr:
            raise FailedError(f"{program.lower()} {' '.join(arguments)}: {done.stderr}{done.stdout}")
        return done.stdout

    def request(self, method: str, path: str, body: dict | None = None) -> bytes:
        """What the server itself answers. A warning is a failure here too, and a PATCH is merged."""
        context = ssl.create_default_context(cafile=self.folder / CERTIFICATE)
        connection = http.client.HTTPSConnection("127.0.0.1", self.port, context=context, timeout=PATIENCE)
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        with contextlib.closing(connection):
            connection.request(method, path, body and json.dumps(body), headers)
            reply = connection.getresponse()
            said = reply.read()
        if reply.status >= 400 or reply.getheader("Warning"):
            raise FailedError(f"{method} {path}: {reply.getheader('Warning')} {said.decode()}")
        return said

    def items(self, path: str) -> list[dict]:
        return json.loads(self.request("GET", path))["items"]

    def is_ready(self) -> bool:
        # There is no certificate at first, then nobody who listens.
        with contextlib.suppress(OSError, FailedError):
            return self.request("GET", "/readyz") == b"ok"
        return False


@contextlib.contextmanager
def running(program: str, folder: Path, *arguments: str) -> Iterator[subprocess.Popen]:
    """A program that ends with the block, and with whoever started it. Its log is in the folder."""
    command = ["setpriv", "--pdeathsig", "KILL", os.environ[program], *arguments]
    with (folder / f"{program.lower()}.log").open("w") as log:
        process = subprocess.Popen(command, cwd=folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


@contextlib.contextmanager
def own_port() -> Iterator[int]:
    """A free port of 127.0.0.1. It stays taken, so that only who shares it can listen there."""
    with socket.socket() as taken:
        taken.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        taken.bind(("127.0.0.1", 0))
        yield taken.getsockname()[1]


def write_credentials(server: ApiServer) -> None:
    """A key for the tokens of service accounts, and the only user, who may do everything."""
    folder = server.folder
    subprocess.run(["openssl", "genrsa", "-out", folder / "key.pem"], capture_output=True, check=True)
    (folder / "tokens.csv").write_text(f"{server.token},user,user,system:masters\n")
    cluster = {"server": f"https://127.0.0.1:{server.port}", "certificate-authority": str(folder / CERTIFICATE)}
    config = {
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{"name": "own", "cluster": cluster}],
        "users": [{"name": "own", "user": {"token": server.token}}],
        "contexts": [{"name": "own", "context": {"cluster": "own", "user": "own"}}],
        "current-context": "own",
    }
    (folder / "kubeconfig").write_text(json.dumps(config))


@contextlib.contextmanager
def api_server(folder: Path) -> Iterator[ApiServer]:
    """Starts the server, and ends it with the block."""
    with contextlib.ExitStack() as stack:
        server = ApiServer(folder, stack.enter_context(own_port()))
        write_credentials(server)
        store = ["--listen-client-urls", STORE, "--advertise-client-urls", STORE, "--listen-peer-urls", PEERS]
        peers = ["--initial-advertise-peer-urls", PEERS, "--initial-cluster", f"default={PEERS}"]
        stack.enter_context(running("ETCD", folder, "--data-dir=store", "--unsafe-no-fsync", *store, *peers))
        arguments = {
            "etcd-servers": STORE,
            "bind-address": "127.0.0.1",
            "advertise-address": "127.0.0.1",
            "endpoint-reconciler-type": "none",
            "secure-port": server.port,
            "permit-port-sharing": "true",
            # It makes a certificate there.
            "cert-dir": Path(CERTIFICATE).parent,
            "anonymous-auth": "false",
            "token-auth-file": "tokens.csv",
            "service-account-issuer": "https://kubernetes.default.svc",
            "service-account-key-file": "key.pem",
            "service-account-signing-key-file": "key.pem",
            "service-cluster-ip-range": "10.0.0.0/16",
        }
        api = stack.enter_context(
            running("KUBE_APISERVER", folder, *(f"--{name}={value}" for name, value in arguments.items()))
        )
        until("API server", lambda: api.poll() is not None or server.is_ready())
        if api.poll() is not None:
            raise FailedError((folder / "kube_apiserver.log").read_text()[-2000:])
        # No host reports, and none is missed. What they look for now and then they look for each second.
        controllers = ["--kubeconfig=kubeconfig", "--controllers=*,-node-lifecycle-controller"]
        controllers += ["--secure-port=0", "--leader-elect=false"]
        controllers += ["--horizontal-pod-autoscaler-sync-period=1s", "--pvclaimbinder-sync-period=1s"]
        controllers += ["--kube-api-qps=1000", "--kube-api-burst=1000"]
        stack.enter_context(running("KUBE_CONTROLLER_MANAGER", folder, *controllers))
        yield server
