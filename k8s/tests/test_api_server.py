"""Checks the chart and the manifests against a real API server and its controllers. Tests in `cluster` run pods."""

import contextlib
import itertools
import json
import os
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from api_server import ApiServer, FailedError, api_server, until
from chart import (
    BETWEEN,
    CHART,
    CLOSED,
    EVERYTHING_OFF,
    EVERYTHING_ON,
    MANIFESTS,
    OPEN,
    SETS,
    Values,
    objects,
    of_kind,
    over,
)
from test_chart import OPERATORS

# All tests share one API server, so they must run on the same xdist worker.
pytestmark = pytest.mark.xdist_group("api-server")
APPS = "apis/apps/v1"
RESTRICTED = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
numbers = itertools.count()


def comes(look: Callable[[], object], wanted: object) -> None:
    """Waits until `look` returns `wanted`."""
    with contextlib.suppress(FailedError):
        until("expected value", lambda: look() == wanted)
    assert look() == wanted


@contextlib.contextmanager
def further_kinds(server: ApiServer, api: str, *kinds: str) -> Iterator[None]:
    """Registers custom resource definitions that accept any fields, for the duration of the block."""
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


class Namespace:
    """A private namespace for one test, with helpers that run Helm and kubectl in it."""

    def __init__(self, server: ApiServer, helm: str = "HELM") -> None:
        self.server, self.program, self.name = server, helm, f"test-{next(numbers)}"
        about = {"name": self.name, "labels": RESTRICTED}
        server.request("POST", "/api/v1/namespaces", {"metadata": about})
        until("service account", lambda: self.get("serviceaccounts"))

    def kubectl(self, *arguments: str, given: str | None = None) -> str:
        return self.server.ask("KUBECTL", "--namespace", self.name, *arguments, given=given)

    def helm(self, *arguments: str) -> str:
        return self.server.ask(self.program, "--namespace", self.name, *arguments)

    def bring(self, verb: str, values: dict, *further: str, release: str = "scatter", chart: Path = CHART) -> None:
        """Installs or upgrades the chart. Hooks are skipped, because no kubelet would run their pods."""
        arguments = [verb, release, str(chart), "--no-hooks", "-f", "-", *further]
        # With empty values, Helm would otherwise reuse those of the previous revision.
        arguments += ["--reset-values"] if verb == "upgrade" else []
        self.server.ask(self.program, "--namespace", self.name, *arguments, given=json.dumps(values))

    def get(self, kind: str, api: str = "api/v1") -> list[dict]:
        return self.server.items(f"/{api}/namespaces/{self.name}/{kind}")

    def names(self, kind: str, api: str = "api/v1") -> set[str]:
        return {item["metadata"]["name"] for item in self.get(kind, api)}

    def pods(self) -> dict[str, str]:
        """Returns the UID of each pod, by name."""
        return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in self.get("pods")}

    def sizes(self) -> dict[str, int]:
        """Returns the number of pods of each component."""
        return Counter(pod["metadata"]["labels"]["app.kubernetes.io/component"] for pod in self.get("pods"))


@pytest.mark.parametrize("name", SETS)
def test_install_creates_pods_claims_and_budgets(name: str, server: ApiServer) -> None:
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


def test_server_rejects_invalid_objects(server: ApiServer) -> None:
    """The other tests rely on the server's validation being active."""
    pod = {"hostNetwork": True}
    for spec, words in (({"typo": 1}, "not declared"), ({"template": {"spec": pod}}, "would violate PodSecurity")):
        with pytest.raises(FailedError, match=words):
            Namespace(server).bring("install", {"node": {"merge": {"StatefulSet": {"spec": spec}}}})


# Upgrades.


def released_chart(folder: Path, release: str, for_life: dict) -> Path:
    """Writes a minimal copy of a released chart: a StatefulSet with its immutable fields, and the Service."""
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


@pytest.mark.parametrize("helm", ["HELM3", "HELM"])
def test_every_kind_of_upgrade(helm: str, server: ApiServer, tmp_path: Path) -> None:
    there = Namespace(server, helm)

    def replicas() -> dict[str, int]:
        found = there.get("statefulsets", APPS) + there.get("deployments", APPS)
        return {item["metadata"]["name"].removeprefix("scatter-"): item["spec"]["replicas"] for item in found}

    *_, (version, for_life) = json.loads((Path(__file__).parent / "released.json").read_text()).items()
    there.bring("install", {}, chart=released_chart(tmp_path, version, for_life))
    comes(there.sizes, {"node": 3})
    claims = there.names("persistentvolumeclaims")
    there.bring("upgrade", {"gateway": {"replicas": 6}})
    for cpu in (70, 80):
        # The autoscaler starts from the current number of gateways.
        there.bring("upgrade", over(EVERYTHING_ON, {"gateway": {"autoscaling": {"cpu": cpu}}}))
        assert replicas() == {"node": 3, "gateway": 6, "admin": 1}
    there.bring("upgrade", EVERYTHING_OFF)
    comes(replicas, {"node": 3})
    there.helm("rollback", "scatter", "--no-hooks")
    assert replicas() == {"node": 3, "gateway": 6, "admin": 1}
    assert there.names("persistentvolumeclaims") == claims


@pytest.mark.parametrize("helm", ["HELM3", "HELM"])
def test_keys_installed_into_a_new_namespace_can_be_renewed(helm: str, server: ApiServer) -> None:
    name = f"test-{next(numbers)}"
    server.ask(helm, "install", "scatter", str(CHART), "--namespace", name, "--create-namespace")
    assert {item.get("immutable") for item in server.items(f"/api/v1/namespaces/{name}/secrets")} == {None}


@pytest.mark.parametrize("helm", ["HELM3", "HELM"])
def test_upgrade_keeps_security_off_until_enabled(helm: str, server: ApiServer, tmp_path: Path) -> None:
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


def test_force_conflicts_overrides_manual_scaling(server: ApiServer) -> None:
    there = Namespace(server)
    there.bring("install", {"gateway": {"replicas": 3}})
    there.kubectl("scale", "deployment", "scatter-gateway", "--replicas=5")
    with pytest.raises(FailedError, match=r"conflict .*\.spec\.replicas"):
        there.bring("upgrade", {"gateway": {"replicas": 4}})
    there.bring("upgrade", {"gateway": {"replicas": 4}}, "--force-conflicts")
    comes(lambda: there.sizes()["gateway"], 4)


def test_volumes_grow(server: ApiServer) -> None:
    """Follows the volume expansion steps in docs/how-to/kubernetes.md."""
    there, sizes = Namespace(server), ("10Gi", "50Gi")
    before, after = ({"node": {"storage": {"size": size, "class": there.name}}} for size in sizes)
    about = {"metadata": {"name": there.name}, "provisioner": "kubernetes.io/no-provisioner"}
    server.request("POST", "/apis/storage.k8s.io/v1/storageclasses", {**about, "allowVolumeExpansion": True})
    there.bring("install", before)
    comes(there.sizes, {"node": 3, "gateway": 2, "admin": 1})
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
    there.bring("upgrade", after)
    comes(lambda: there.get("statefulsets", APPS)[0]["status"].get("updatedReplicas"), 3)
    assert there.pods() == pods


# Without Helm.


@pytest.mark.parametrize("overlay", ["base", "small", "production"])
def test_manifests(overlay: str, server: ApiServer) -> None:
    nodes, gateways = {"base": (3, 2), "small": (3, 1), "production": (5, 3)}[overlay]
    for way in ("--server-side", "--server-side=false"):
        there = Namespace(server)
        there.kubectl("apply", way, "--validate=strict", "-k", str(MANIFESTS / overlay))
        comes(there.sizes, {"node": nodes, "gateway": gateways, "admin": 1})
