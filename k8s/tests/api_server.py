"""Runs a real Kubernetes API server and its controllers. There are no kubelets, so pods stay pending."""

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

# Seconds to wait for any one step, enough for a busy host.
TIMEOUT = 60
# etcd listens on Unix sockets in its working directory.
STORE, PEERS = "unix://store:0", "unix://peers:0"

CERTIFICATE = "certificates/apiserver.crt"


class ApiError(Exception):
    """A command failed, or the server returned an error or warning. The message includes the output."""


def until(what: str, found: Callable[[], Any]) -> Any:
    """Polls until `found` returns a truthy value, and returns that value."""
    end = time.monotonic() + TIMEOUT
    while not (result := found()):
        if time.monotonic() > end:
            raise ApiError(f"timed out after {TIMEOUT} s waiting for: {what}")
        time.sleep(0.1)
    return result


class ApiServer:
    """A client of the API server. Tools run with `folder` as HOME, so they never read the user's configuration."""

    def __init__(self, folder: Path, port: int) -> None:
        self.folder, self.port, self.token = folder, port, secrets.token_hex()

    def run(self, program: str, *arguments: str, stdin: str | None = None) -> str:
        """Runs kubectl or Helm and returns its output. A warning counts as a failure."""
        done = subprocess.run(
            [os.environ[program], "--kubeconfig", self.folder / "kubeconfig", *arguments],
            input=stdin,
            capture_output=True,
            text=True,
            check=False,
            env={"HOME": str(self.folder), "PATH": os.environ["PATH"]},
        )
        if done.returncode or done.stderr:
            raise ApiError(f"{program.lower()} {' '.join(arguments)}: {done.stderr}{done.stdout}")
        return done.stdout

    def request(self, method: str, path: str, body: dict | None = None) -> bytes:
        """Sends a request and returns the response body. A warning counts as a failure. PATCH is a merge patch."""
        context = ssl.create_default_context(cafile=self.folder / CERTIFICATE)
        connection = http.client.HTTPSConnection("127.0.0.1", self.port, context=context, timeout=TIMEOUT)
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": kind}
        with contextlib.closing(connection):
            connection.request(method, path, body and json.dumps(body), headers)
            reply = connection.getresponse()
            output = reply.read()
        if reply.status >= 400 or reply.getheader("Warning"):
            raise ApiError(f"{method} {path}: {reply.getheader('Warning')} {output.decode()}")
        return output

    def items(self, path: str) -> list[dict]:
        return json.loads(self.request("GET", path))["items"]

    def is_ready(self) -> bool:
        # During startup the certificate may be missing, or the port may still be closed.
        with contextlib.suppress(OSError, ApiError):
            return self.request("GET", "/readyz") == b"ok"
        return False


@contextlib.contextmanager
def running(program: str, folder: Path, *arguments: str) -> Iterator[subprocess.Popen]:
    """Runs a program, logging to `folder`. The program is killed when the block ends or its parent dies."""
    command = ["setpriv", "--pdeathsig", "KILL", os.environ[program], *arguments]
    with (folder / f"{program.lower()}.log").open("w") as log:
        process = subprocess.Popen(command, cwd=folder, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


@contextlib.contextmanager
def reserved_port() -> Iterator[int]:
    """Reserves a free port on 127.0.0.1. Only a process that sets SO_REUSEPORT can listen on it."""
    with socket.socket() as taken:
        taken.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        taken.bind(("127.0.0.1", 0))
        yield taken.getsockname()[1]


def write_credentials(server: ApiServer) -> None:
    """Writes the service account signing key, and the credentials of a single admin user."""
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
    """Runs the API server for the duration of the block."""
    with contextlib.ExitStack() as stack:
        server = ApiServer(folder, stack.enter_context(reserved_port()))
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
            # The server generates its certificate in this directory.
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
            raise ApiError((folder / "kube_apiserver.log").read_text()[-2000:])
        # Disable the node lifecycle controller, since there are no kubelets. Run periodic syncs every second.
        controllers = ["--kubeconfig=kubeconfig", "--controllers=*,-node-lifecycle-controller"]
        controllers += ["--secure-port=0", "--leader-elect=false"]
        controllers += ["--horizontal-pod-autoscaler-sync-period=1s", "--pvclaimbinder-sync-period=1s"]
        controllers += ["--kube-api-qps=1000", "--kube-api-burst=1000"]
        stack.enter_context(running("KUBE_CONTROLLER_MANAGER", folder, *controllers))
        yield server
