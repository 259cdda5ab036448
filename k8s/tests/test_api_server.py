"""What a real API server and its controllers make of the chart and the manifests."""

import contextlib
import itertools
import json
import os
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from api_server import ApiServer, FailedError, api_server, until
from chart import BETWEEN, CHART, CLOSED, EVERYTHING_OFF, EVERYTHING_ON, MANIFESTS, OPEN, SETS, Values, objects, of_kind
from host import Host
from played.release import over
from test_chart import OPERATORS

# One server, and so one worker, for all.
pytestmark = pytest.mark.xdist_group("api-server")
APPS = "apis/apps/v1"
RESTRICTED = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
numbers = itertools.count()


def comes(look: Callable[[], object], wanted: object) -> None:
    """Waits until something is as it should be."""
    with contextlib.suppress(FailedError):
        until("such thing", lambda: look() == wanted)
    assert look() == wanted


@contextlib.contextmanager
def further_kinds(server: ApiServer, api: str, *kinds: str) -> Iterator[None]:
    """Has the API know kinds of a further group, with whatever fields."""
    group, version = api.split("/")
    path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    names = {f"{kind.lower()}s.{group}": {"kind": kind, "plural": f"{kind.lower()}s"} for kind in kinds}
    for name, its_names in names.items():
        versions = [{"name": version, "served": True, "storage": True, "schema": schema}]
        spec = {"group": group, "scope": "Namespaced", "names": its_names, "versions": versions}
        server.request("POST", path, {"metadata": {"name": name}, "spec": spec})

    def known() -> set[str]:
        return set(server.ask("KUBECTL", "api-resources", "--api-group", group, "-o", "name").split())

    comes(known, names.keys())
    yield
    for name in names:
        server.request("DELETE", f"{path}/{name}")
    comes(known, set())


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiServer]:
    if "KUBE_APISERVER" not in os.environ:
        pytest.skip("there is no kube-apiserver")
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(api_server(tmp_path_factory.mktemp("api-server")))
        for api, kinds in OPERATORS.items():
            stack.enter_context(further_kinds(server, api, *kinds))
        yield server


@pytest.fixture(scope="module")
def host(server: ApiServer) -> Host:
    return Host(server)


class Namespace:
    """A namespace of its own for a test, and what its user does there."""

    def __init__(self, server: ApiServer, helm: str = "HELM") -> None:
        self.server, self.program, self.name = server, helm, f"test-{next(numbers)}"
        about = {"name": self.name, "labels": RESTRICTED}
        server.request("POST", "/api/v1/namespaces", {"metadata": about})
        until("service account", lambda: self.get("serviceaccounts"))

    def kubectl(self, *arguments: str, given: str | None = None) -> str:
        return self.server.ask("KUBECTL", "--namespace", self.name, *arguments, given=given)

    def helm(self, *arguments: str) -> str:
        return self.server.ask(self.program, "--namespace", self.name, *arguments)

    def bring(self, order: str, values: dict, *further: str, release: str = "scatter", chart: Path = CHART) -> None:
        """Installs or upgrades. Nobody runs the hooks' pods."""
        arguments = [order, release, str(chart), "--no-hooks", "-f", "-", *further]
        # Without any values Helm would take those of the last time.
        arguments += ["--reset-values"] if order == "upgrade" else []
        self.server.ask(self.program, "--namespace", self.name, *arguments, given=json.dumps(values))

    def get(self, kind: str, api: str = "api/v1") -> list[dict]:
        return self.server.items(f"/{api}/namespaces/{self.name}/{kind}")

    def names(self, kind: str, api: str = "api/v1") -> set[str]:
        return {item["metadata"]["name"] for item in self.get(kind, api)}

    def pods(self) -> dict[str, str]:
        """The pods' names, and what tells each from another of the same name."""
        return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in self.get("pods")}

    def sizes(self) -> dict[str, int]:
        """How many pods there are of each component."""
        return Counter(pod["metadata"]["labels"]["app.kubernetes.io/component"] for pod in self.get("pods"))


@pytest.mark.parametrize("name", SETS)
def test_an_installation(name: str, server: ApiServer) -> None:
    values, there = SETS[name], Namespace(server)
    with contextlib.ExitStack() as apis:
        for api in values.apis:
            apis.enter_context(further_kinds(server, api, "StandIn"))
        there.bring("install", values.values, release=values.release)
    found = objects(values)

    hooks = [item for item in found if "helm.sh/hook" in item["metadata"].get("annotations", {})]
    for hook in hooks:
        del hook["metadata"]["namespace"]
        api = {"Pod": "api/v1", "Job": "apis/batch/v1"}[hook["kind"]]
        path = f"/{api}/namespaces/{there.name}/{hook['kind'].lower()}s"
        server.request("POST", f"{path}?dryRun=All&fieldValidation=Strict", hook)

    sizes = {}
    for item in of_kind(found, "StatefulSet") + of_kind(found, "Deployment"):
        sizes[item["metadata"]["labels"]["app.kubernetes.io/component"]] = item["spec"].get("replicas")
    for scaler in of_kind(found, "HorizontalPodAutoscaler"):
        sizes["gateway"] = scaler["spec"]["minReplicas"]
    comes(there.sizes, sizes)
    (nodes,) = (item["metadata"]["name"] for item in of_kind(found, "StatefulSet"))
    wanted = {f"{nodes}-{number}" for number in range(sizes["node"])}
    assert wanted <= there.pods().keys()
    assert there.names("persistentvolumeclaims") == {f"data-{pod}" for pod in wanted}

    budgets = {item["metadata"]["name"]: item["metadata"]["labels"] for item in of_kind(found, "PodDisruptionBudget")}
    comes(
        lambda: {
            budget["metadata"]["name"]: budget.get("status", {}).get("expectedPods")
            for budget in there.get("poddisruptionbudgets", "apis/policy/v1")
        },
        {name: sizes[labels["app.kubernetes.io/component"]] for name, labels in budgets.items()},
    )


def test_volumes_outlast_their_release(server: ApiServer) -> None:
    there = Namespace(server)
    there.bring("install", {})
    comes(there.sizes, {"node": 3, "gateway": 2, "admin": 1})
    there.helm("uninstall", "scatter")
    comes(there.pods, {})
    assert there.names("persistentvolumeclaims") == {f"data-scatter-node-{number}" for number in range(3)}


def test_the_server_tells_what_it_does_not_like(server: ApiServer) -> None:
    """Or else the others would prove nothing."""
    pod = {"hostNetwork": True}
    for spec, words in (({"typo": 1}, "not declared"), ({"template": {"spec": pod}}, "would violate PodSecurity")):
        with pytest.raises(FailedError, match=words):
            Namespace(server).bring("install", {"node": {"merge": {"StatefulSet": {"spec": spec}}}})


# Upgrades.


def released_chart(folder: Path, release: str, for_life: dict) -> Path:
    """A chart of what is known of a released one: a StatefulSet with the fields nobody can change, and its service."""
    (nodes,) = of_kind(objects(Values(OPEN)), "StatefulSet")
    peers = next(item for item in of_kind(objects(Values(OPEN)), "Service") if item["spec"].get("clusterIP"))
    del peers["metadata"]["namespace"], peers["metadata"]["annotations"]
    (claim,) = for_life["volumeClaimTemplates"]
    claim["spec"]["resources"] = nodes["spec"]["volumeClaimTemplates"][0]["spec"]["resources"]
    nodes["spec"] |= for_life
    del nodes["metadata"]["namespace"]
    (folder / "templates").mkdir()
    (folder / "Chart.yaml").write_text(json.dumps({"apiVersion": "v2", "name": "scatter", "version": release}))
    (folder / "templates/nodes.yaml").write_text(json.dumps(nodes))
    (folder / "templates/peers.yaml").write_text(json.dumps(peers))
    return folder


def is_done(item: dict) -> bool:
    """Whether all pods of a StatefulSet or Deployment are ready, and as it says."""
    status, wanted = item["status"], item["spec"]["replicas"]
    counts = {status.get(count, 0) for count in ("replicas", "readyReplicas", "updatedReplicas")}
    return status.get("observedGeneration") == item["metadata"]["generation"] and counts == {wanted}


class Running:
    """A release whose pods run, as far as the API can tell."""

    def __init__(self, server: ApiServer, host: Host, helm: str = "HELM") -> None:
        self.there, self.host = Namespace(server, helm), host

    def work(self, starts: Callable[[dict], bool] = lambda _: True) -> list[tuple[str, str]]:
        return self.host.work(self.there.name, starts)

    def finish(self) -> list[tuple[str, str]]:
        """Waits until every pod is ready as it is to be, and no other is left. Returns what became of pods."""
        done = []

        def finished() -> bool:
            done.extend(self.work())
            owners = [item for kind in ("statefulsets", "deployments") for item in self.there.get(kind, APPS)]
            # No status counts pods that are ending, nor those whose owner is gone.
            wanted = sum(item["spec"]["replicas"] for item in owners)
            return all(map(is_done, owners)) and len(self.there.pods()) == wanted

        until("end of the rollout", finished)
        return done

    def bring(self, order: str, values: dict, chart: Path = CHART) -> list[tuple[str, str]]:
        self.there.bring(order, values, chart=chart)
        return self.finish()


@pytest.mark.parametrize("helm", ["HELM3", "HELM"])
def test_every_kind_of_upgrade(helm: str, server: ApiServer, host: Host, tmp_path: Path) -> None:
    release = Running(server, host, helm)
    *_, (version, for_life) = json.loads((Path(__file__).parent / "released.json").read_text()).items()
    release.bring("install", {}, released_chart(tmp_path, version, for_life))
    claims = release.there.names("persistentvolumeclaims")
    release.bring("upgrade", {"gateway": {"replicas": 6}})
    for cpu in (70, 80):
        # The autoscaler begins with the gateways that there are.
        release.bring("upgrade", over(EVERYTHING_ON, {"gateway": {"autoscaling": {"cpu": cpu}}}))
        assert release.there.sizes() == {"node": 3, "gateway": 6, "admin": 1}
    release.bring("upgrade", EVERYTHING_OFF)
    assert release.there.sizes() == {"node": 3}
    release.there.helm("rollback", "scatter", "--no-hooks")
    release.finish()
    assert release.there.sizes() == {"node": 3, "gateway": 6, "admin": 1}
    assert release.there.names("persistentvolumeclaims") == claims


@pytest.mark.parametrize("helm", ["HELM3", "HELM"])
def test_a_release_from_before_security_stays_open_until_told(helm: str, server: ApiServer, tmp_path: Path) -> None:
    there = Namespace(server, helm)

    def peers() -> str:
        (nodes,) = there.get("statefulsets", APPS)
        settings = {one["name"]: one.get("value") for one in nodes["spec"]["template"]["spec"]["containers"][0]["env"]}
        return settings.get("SCATTER_TLS__PEERS", "off")

    def secrets() -> dict:
        found = there.get("secrets")
        return {one["metadata"]["name"]: one["data"] for one in found if not one["type"].startswith("helm")}

    for_life = json.loads((Path(__file__).parent / "released.json").read_text())["0.1.0"]
    there.bring("install", {}, chart=released_chart(tmp_path, "0.1.0", for_life))
    assert "NOT PROTECTED" in there.helm("upgrade", "scatter", str(CHART), "--no-hooks", "--reuse-values")
    there.bring("upgrade", {})
    assert (peers(), secrets()) == ("off", {})
    with pytest.raises(FailedError, match="Upgrade to allow first"):
        there.bring("upgrade", CLOSED)
    there.bring("upgrade", BETWEEN)
    made = secrets()
    assert len(made) == 5
    for values, mode in ((CLOSED, "require"), ({}, "require"), (BETWEEN, "allow"), (OPEN, "off")):
        there.bring("upgrade", values)
        assert (peers(), secrets()) == (mode, made)
    there.helm("rollback", "scatter", "--no-hooks")
    assert (peers(), secrets()) == ("allow", made)


def test_nodes_are_replaced_one_at_a_time(server: ApiServer, host: Host) -> None:
    release = Running(server, host)
    release.bring("install", {})
    nodes = [event for event in release.bring("upgrade", {"image": {"tag": "new"}}) if "-node-" in event[1]]
    assert nodes == [(what, f"scatter-node-{number}") for number in (2, 1, 0) for what in ("ended", "ready")]


def test_a_rollout_that_stands_still_is_taken_back(server: ApiServer, host: Host) -> None:
    release = Running(server, host)
    release.bring("install", {})
    before = release.there.pods()
    release.there.bring("upgrade", {"image": {"tag": "broken"}})

    def is_sound(pod: dict) -> bool:
        return not pod["spec"]["containers"][0]["image"].endswith(":broken")

    def broken() -> set[str]:
        release.work(is_sound)
        return {pod["metadata"]["name"] for pod in release.there.get("pods") if not is_sound(pod)}

    until("broken pod of each program", lambda: len(broken()) == 3)
    release.there.helm("rollback", "scatter", "--no-hooks")
    release.finish()
    after = release.there.pods()
    assert {name for name in before if before[name] != after.get(name)} == {"scatter-node-2"}


def test_scaling_replaces_nobody(server: ApiServer, host: Host) -> None:
    release = Running(server, host)
    release.bring("install", {})
    before = release.there.pods()
    release.bring("upgrade", {"node": {"replicas": 5}, "gateway": {"replicas": 3}})
    after = release.there.pods()
    assert before.items() <= after.items()
    assert {"scatter-node-3", "scatter-node-4"} <= after.keys()
    release.bring("upgrade", {"node": {"replicas": 3}})
    assert release.there.sizes() == {"node": 3, "gateway": 2, "admin": 1}
    assert release.there.pods().items() <= after.items()
    assert "data-scatter-node-4" in release.there.names("persistentvolumeclaims"), "a volume went with its node"


def test_helm_takes_numbers_back_by_force(server: ApiServer) -> None:
    there = Namespace(server)
    there.bring("install", {"gateway": {"replicas": 3}})
    there.kubectl("scale", "deployment", "scatter-gateway", "--replicas=5")
    with pytest.raises(FailedError, match=r"conflict .*\.spec\.replicas"):
        there.bring("upgrade", {"gateway": {"replicas": 4}})
    there.bring("upgrade", {"gateway": {"replicas": 4}}, "--force-conflicts")
    comes(lambda: there.sizes()["gateway"], 4)


def test_volumes_grow(server: ApiServer, host: Host) -> None:
    """As docs/kubernetes.md says."""
    release = Running(server, host)
    there, sizes = release.there, ("10Gi", "50Gi")
    before, after = ({"node": {"storage": {"size": size, "class": there.name}}} for size in sizes)
    about = {"metadata": {"name": there.name}, "provisioner": "kubernetes.io/no-provisioner"}
    server.request("POST", "/apis/storage.k8s.io/v1/storageclasses", {**about, "allowVolumeExpansion": True})
    release.bring("install", before)
    claims = there.names("persistentvolumeclaims")
    for claim in claims:
        spec = {
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": sizes[1]},
            "claimRef": {"name": claim, "namespace": there.name},
            "hostPath": {"path": "/nowhere"},
            "storageClassName": there.name,
        }
        volume = {"metadata": {"name": f"{there.name}-{claim}"}, "spec": spec}
        server.request("POST", "/api/v1/persistentvolumes", volume)
    comes(lambda: {claim["status"]["phase"] for claim in there.get("persistentvolumeclaims")}, {"Bound"})
    pods = there.pods()
    with pytest.raises(FailedError, match="updates to statefulset spec"):
        there.bring("upgrade", after)

    for claim in claims:
        there.kubectl("patch", "pvc", claim, "-p", '{"spec":{"resources":{"requests":{"storage":"50Gi"}}}}')
    there.kubectl("delete", "statefulset", "scatter-node", "--cascade=orphan")
    release.bring("upgrade", after)
    assert there.pods() == pods


def test_services_lead_to_their_pods(server: ApiServer, host: Host) -> None:
    release = Running(server, host)
    release.bring("install", {})

    def found() -> dict[str, set[str]]:
        return {
            part["metadata"]["labels"]["kubernetes.io/service-name"]: {
                one["targetRef"]["name"] for one in part["endpoints"] or [] if one["conditions"]["ready"]
            }
            for part in release.there.get("endpointslices", "apis/discovery.k8s.io/v1")
        }

    pods = release.there.pods()
    services = {"scatter-peers": "node", "scatter-gateway": "gateway", "scatter-admin": "admin"}
    comes(found, {name: {pod for pod in pods if f"-{part}-" in pod} for name, part in services.items()})


# Without Helm.


@pytest.mark.parametrize("overlay", ["base", "small", "production"])
def test_manifests(overlay: str, server: ApiServer) -> None:
    nodes, gateways = {"base": (3, 2), "small": (3, 1), "production": (5, 3)}[overlay]
    for way in ("--server-side", "--server-side=false"):
        there = Namespace(server)
        there.kubectl("apply", way, "--validate=strict", "-k", str(MANIFESTS / overlay))
        comes(there.sizes, {"node": nodes, "gateway": gateways, "admin": 1})
