"""One installation of Scatter in its own namespace, and the commands that an operator runs on it."""

import base64
import contextlib
import json
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from cluster.bearer import Bearer
from cluster.commands import TIMEOUT, CommandError, run, until
from cluster.load import Load

K8S = Path(__file__).resolve().parents[2]
CHART = K8S / "chart"
# Selects the long-running programs.
SERVERS = "--selector=app.kubernetes.io/component notin (ctl,backup)"
VALUES = (
    # Several releases share one small host.
    *(f"{component}.resources.requests.cpu=30m" for component in ("node", "gateway", "admin", "ctl")),
    *(f"{component}.resources.requests.memory=64Mi" for component in ("node", "gateway")),
    # By default the policies wait for minutes before they move replicas, and merge idle groups.
    "node.config.policy.damping_ms=1000",
    "node.config.policy.cool_down_ms=1000",
    "node.config.policy.merge=false",
)


def settings(*values: str) -> list[str]:
    return [f"--set={value}" for value in values]


def is_rolled_out(workload: Any) -> bool:
    status = workload["status"]
    counts = {status.get(count, 0) for count in ("replicas", "readyReplicas", "updatedReplicas")}
    is_current: bool = status.get("observedGeneration") == workload["metadata"]["generation"]
    return is_current and counts == {workload["spec"]["replicas"]}


class Release:
    def __init__(self, namespace: str, programs: Path, work: Path) -> None:
        self.namespace, self.programs, self.work = namespace, programs, work
        self.folder = work / "credentials" / namespace
        self.folder.mkdir(parents=True)
        self.load: Load | None = None
        self.is_installed = self.has_credentials = False
        run("kubectl", "create", "namespace", namespace)
        run("kubectl", "label", "namespace", namespace, "pod-security.kubernetes.io/enforce=restricted")

    def say(self, text: str) -> None:
        print(f"pods: [{self.namespace}] {text}\n", end="", flush=True)

    def kubectl(self, *arguments: str | Path, stdin: str = "") -> str:
        return run("kubectl", "--namespace", self.namespace, *arguments, stdin=stdin)

    def get(self, *arguments: str) -> Any:
        return json.loads(self.kubectl("get", *arguments, "--output=json"))

    def helm(self, verb: str, *arguments: str | Path, program: str = "helm") -> str:
        return run(program, verb, "scatter", *arguments, "--namespace", self.namespace, f"--timeout={TIMEOUT}s")

    def scatterctl(self, *arguments: str) -> Any:
        return json.loads(self.scatterctl_text("-o", "json", *arguments))

    def scatterctl_text(self, *arguments: str) -> str:
        scheme = "https" if self.has_credentials else "http"
        options = [
            f"--{name}={scheme}://scatter-{name}.{self.namespace}.svc:{port}"
            for name, port in (("gateway", 8080), ("admin", 8081))
        ]
        if self.has_credentials:
            options += [f"--authority={self.folder}/ca.crt", f"--token-file={self.folder}/operator.token"]
        return run(self.programs / "scatterctl", *options, *arguments)

    def consul(self, path: str, *options: str) -> str:
        """Sends a request to the gateways' Consul port with curl, and returns the body."""
        url = f"https://scatter-gateway.{self.namespace}.svc:8500{path}"
        token = f"X-Consul-Token: {(self.folder / 'app.token').read_text()}"
        return run("curl", "-fsS", "-m10", "--cacert", self.folder / "ca.crt", "-H", "@-", *options, url, stdin=token)

    def health(self) -> Any:
        """The admin server's health report."""
        url = f"https://scatter-admin.{self.namespace}.svc:8081/v1/health"
        token = f"Authorization: Bearer {(self.folder / 'operator.token').read_text()}"
        return json.loads(run("curl", "-fsS", "-m10", "--cacert", self.folder / "ca.crt", "-H", "@-", url, stdin=token))

    def pods(self) -> dict[str, Any]:
        """The pods by name, without those of hooks and backups."""
        pods = self.get("pods", SERVERS)["items"]
        return {pod["metadata"]["name"]: pod for pod in pods}

    def containers(self) -> dict[str, str]:
        """The id of each pod's container, which changes with every restart."""
        return {name: pod["status"]["containerStatuses"][0]["containerID"] for name, pod in self.pods().items()}

    def delete_pods(self, *names: str, options: tuple[str, ...] = ()) -> None:
        """Deletes the pods and waits until they are gone.

        kubectl's own wait can hang when a StatefulSet reuses a pod's name (kubernetes/kubernetes#135562).
        """

        def uids() -> set[str]:
            return {pod["metadata"]["uid"] for name, pod in self.pods().items() if name in names}

        deleted = uids()
        self.kubectl("delete", "pods", *names, *options, "--wait=false")
        until("the deleted pods are gone", lambda: deleted.isdisjoint(uids()))

    def node_id(self, pod: str) -> str:
        nodes = self.scatterctl("nodes")["nodes"]
        return str(next(node["id"] for node in nodes if node["peer"].startswith(f"{pod}.")))

    def secret(self, name: str) -> dict[str, str]:
        return {key: base64.b64decode(value).decode() for key, value in self.get("secret", name)["data"].items()}

    def fetch_credentials(self) -> None:
        """Gives scatterctl and the load the current CA certificate and tokens."""
        files = {**self.secret("scatter-tokens"), "ca.crt": self.secret("scatter-node-tls")["ca.crt"]}
        for name, text in files.items():
            (self.folder / name).touch(0o600)
            (self.folder / name).write_text(text)
        self.has_credentials = True
        if self.load:
            self._secure(self.load.proxy)

    def create_credentials(self) -> None:
        """Creates the certificates and tokens that the plain manifests need, as in docs/how-to/kubernetes.md."""
        hosts = [f"--host=scatter-{name}.{self.namespace}.svc" for name in ("gateway", "admin")]
        run(self.programs / "scatterctl", "certs", "new", "--dir", self.folder, *hosts)
        run(self.programs / "scatterctl", "auth", "new", "--dir", self.folder)
        for name in ("node", "gateway", "admin"):
            files = {"tls.crt": f"{name}.pem", "tls.key": f"{name}.key", "ca.crt": "authority.pem"}
            options = [f"--from-file={key}={self.folder / file}" for key, file in files.items()]
            self.kubectl("create", "secret", "generic", f"scatter-{name}-cert", *options)
        self.kubectl("create", "configmap", "scatter-callers", f"--from-file={self.folder / 'auth.toml'}")
        (self.folder / "ca.crt").write_text((self.folder / "authority.pem").read_text())
        self.has_credentials = True

    def _secure(self, proxy: Bearer) -> None:
        root, token = ((self.folder / name).read_text() for name in ("ca.crt", "app.token"))
        proxy.secure(root, token, f"scatter-gateway.{self.namespace}.svc")

    def install(self, *values: str, chart: Path = CHART) -> None:
        """Installs the chart and starts the load, unless an earlier scenario has done so."""
        if self.is_installed:
            return
        with self.step("install"):
            self.helm("install", chart, *settings(*VALUES, *values))
            self.wait_ready()
        self.is_installed = True
        if "security.http=off" not in values:
            self.fetch_credentials()
        self.start_load()

    def upgrade(self, *values: str) -> None:
        self.helm("upgrade", CHART, "--reuse-values", "--force-conflicts", *settings(*values))

    def run_job(self, name: str, cron_job: str) -> None:
        """Runs a CronJob's job once. A failure includes the job's output."""
        self.kubectl("create", "job", name, f"--from=cronjob/{cron_job}")

        def outcomes() -> set[str]:
            # A job has interim conditions, such as SuccessCriteriaMet, before it ends.
            conditions = self.get("job", name)["status"].get("conditions", [])
            return {condition["type"] for condition in conditions} & {"Complete", "Failed"}

        until(f"the job {name} has ended", outcomes)
        if "Complete" not in outcomes():
            raise CommandError(self.kubectl("logs", f"job/{name}"))

    def wait_ready(self) -> None:
        """Waits until all pods are current and ready, and the old ones are gone."""

        def is_ready() -> bool:
            items = self.get("statefulsets,deployments,pods", SERVERS)["items"]
            workloads = [item for item in items if item["kind"] != "Pod"]
            pods = [item for item in items if item["kind"] == "Pod"]
            return (
                all(map(is_rolled_out, workloads))
                and len(pods) == sum(workload["spec"]["replicas"] for workload in workloads)
                and all(pod["status"].get("containerStatuses", [{}])[0].get("ready") for pod in pods)
            )

        until("all pods are ready", is_ready)

    def wait_healthy(self) -> None:
        """Waits until the ring has no problem and the node of every pod hosts replicas."""
        count = self.get("statefulset", "scatter-node")["spec"]["replicas"]

        def is_healthy() -> bool:
            self.scatterctl("ring", "--check")
            nodes = self.scatterctl("nodes")["nodes"]
            return bool(count == sum(1 for node in nodes if node["state"] == "alive" and node["replicas"]))

        until("the ring is healthy and uses every node", is_healthy)

    def start_load(self) -> None:
        self.wait_healthy()
        until("the service routes to the gateways", lambda: self.scatterctl("put", "probe", "1"))
        proxy = Bearer(f"{self.get('service', 'scatter-gateway')['spec']['clusterIP']}:8080")
        if self.has_credentials:
            self._secure(proxy)
        self.load = Load(self.programs / "scatter-churn", proxy)
        self.load.checkpoint()

    @contextlib.contextmanager
    def step(self, description: str, *, outage: bool = False) -> Iterator[None]:
        """Reports a step. No request of the load may fail during it, unless an outage is expected."""
        began = time.monotonic()
        yield
        report = f"{description}: {time.monotonic() - began:.0f} s"
        if self.load:
            succeeded, failed = self.load.checkpoint_after_outage() if outage else self.load.checkpoint()
            report += f", {failed} of {succeeded + failed} requests failed"
            assert outage or not failed, f"{report}; the last was {self.load.last_failure}"
        self.say(report)

    def save_diagnostics(self, folder: Path) -> None:
        commands = {
            "pods": ("describe", "pods"),
            "events": ("events",),
            "logs": ("logs", "--selector=app.kubernetes.io/name=scatter", "--prefix", "--tail=2000", "--ignore-errors"),
        }
        for name, command in commands.items():
            with contextlib.suppress(CommandError):
                (folder / f"{self.namespace}-{name}.txt").write_text(self.kubectl(*command))

    def remove(self) -> None:
        if self.load:
            self.load.kill()
        run("kubectl", "delete", "namespace", self.namespace, "--wait=false")
