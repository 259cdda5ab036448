"""Checks the chart and the manifests against a real API server and its controllers. Tests in `cluster` run pods."""

import contextlib
import itertools
import json
import os
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from api_server import ApiError, ApiServer, api_server, until
from chart import (
    CHART,
    EVERYTHING_OFF,
    EVERYTHING_ON,
    MANIFESTS,
    PERMISSIVE,
    PRODUCTION_VALUES,
    SECURED,
    SETS,
    UNPROTECTED,
    Values,
    merge_values,
    objects,
    of_kind,
)
from test_chart import OPERATORS

# All tests share one API server, so they must run on the same xdist worker.
pytestmark = pytest.mark.xdist_group("api-server")
APPS = "apis/apps/v1"
RESTRICTED = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
numbers = itertools.count()


def assert_eventually(observe: Callable[[], object], wanted: object) -> None:
    """Waits until `observe` returns `wanted`."""
    with contextlib.suppress(ApiError):
        until("expected value", lambda: observe() == wanted)
    assert observe() == wanted


@contextlib.contextmanager
def custom_resources(server: ApiServer, api: str, *kinds: str) -> Iterator[None]:
    """Registers custom resource definitions that accept any fields, for the duration of the block."""
    group, version = api.split("/")
    path = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    names = {f"{kind.lower()}s.{group}": {"kind": kind, "plural": f"{kind.lower()}s"} for kind in kinds}
    for name, crd_names in names.items():
        versions = [{"name": version, "served": True, "storage": True, "schema": schema}]
        spec = {"group": group, "scope": "Namespaced", "names": crd_names, "versions": versions}
        server.request("POST", path, {"metadata": {"name": name}, "spec": spec})

    def known() -> set[str]:
        return set(server.run("KUBECTL", "api-resources", "--api-group", group, "-o", "name").split())

    assert_eventually(known, names.keys())
    yield
    for name in names:
        server.request("DELETE", f"{path}/{name}")
    assert_eventually(known, set())


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ApiServer]:
    if "KUBE_APISERVER" not in os.environ:
        pytest.skip("there is no kube-apiserver")
    with contextlib.ExitStack() as stack:
        server = stack.enter_context(api_server(tmp_path_factory.mktemp("api-server")))
        for api, kinds in OPERATORS.items():
            stack.enter_context(custom_resources(server, api, *kinds))
        yield server


class Namespace:
    """A private namespace for one test, with helpers that run Helm and kubectl in it."""

    def __init__(self, server: ApiServer, helm: str = "HELM") -> None:
        self.server, self.program, self.name = server, helm, f"test-{next(numbers)}"
        metadata = {"name": self.name, "labels": RESTRICTED}
        server.request("POST", "/api/v1/namespaces", {"metadata": metadata})
        until("service account", lambda: self.get("serviceaccounts"))

    def kubectl(self, *arguments: str, stdin: str | None = None) -> str:
        return self.server.run("KUBECTL", "--namespace", self.name, *arguments, stdin=stdin)

    def helm(self, *arguments: str) -> str:
        return self.server.run(self.program, "--namespace", self.name, *arguments)

    def deploy(self, verb: str, values: dict, *extra: str, release: str = "scatter", chart: Path = CHART) -> None:
        """Installs or upgrades the chart. Hooks are skipped, because no kubelet would run their pods."""
        arguments = [verb, release, str(chart), "--no-hooks", "-f", "-", *extra]
        # With empty values, Helm would otherwise reuse those of the previous revision.
        arguments += ["--reset-values"] if verb == "upgrade" else []
        self.server.run(self.program, "--namespace", self.name, *arguments, stdin=json.dumps(values))

    def get(self, kind: str, api: str = "api/v1") -> list[dict]:
        return self.server.items(f"/{api}/namespaces/{self.name}/{kind}")

    def names(self, kind: str, api: str = "api/v1") -> set[str]:
        return {item["metadata"]["name"] for item in self.get(kind, api)}

    def pods(self) -> dict[str, str]:
        """Returns the UID of each pod, by name."""
        return {pod["metadata"]["name"]: pod["metadata"]["uid"] for pod in self.get("pods")}

    def mark_nodes_ready(self) -> None:
        """Reports three node pods as ready, as a kubelet would."""
        assert_eventually(lambda: self.sizes()["node"], 3)
        status = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
        for number in range(3):
            path = f"/api/v1/namespaces/{self.name}/pods/scatter-node-{number}/status"
            self.server.request("PATCH", path, {"status": status})
        assert_eventually(lambda: self.get("statefulsets", APPS)[0]["status"].get("readyReplicas"), 3)

    def sizes(self) -> dict[str, int]:
        """Returns the number of pods of each component."""
        return Counter(pod["metadata"]["labels"]["app.kubernetes.io/component"] for pod in self.get("pods"))


@pytest.mark.parametrize("name", SETS)
def test_install_creates_pods_claims_and_budgets(name: str, server: ApiServer) -> None:
    values, namespace = SETS[name], Namespace(server)
    with contextlib.ExitStack() as apis:
        for api in values.apis:
            apis.enter_context(custom_resources(server, api, "StandIn"))
        namespace.deploy("install", values.values, release=values.release)
    found = objects(values)

    hooks = [item for item in found if "helm.sh/hook" in item["metadata"].get("annotations", {})]
    for hook in hooks:
        del hook["metadata"]["namespace"]
        api = {"Pod": "api/v1", "Job": "apis/batch/v1"}[hook["kind"]]
        path = f"/{api}/namespaces/{namespace.name}/{hook['kind'].lower()}s"
        server.request("POST", f"{path}?dryRun=All&fieldValidation=Strict", hook)

    sizes = {}
    for item in of_kind(found, "StatefulSet") + of_kind(found, "Deployment"):
        sizes[item["metadata"]["labels"]["app.kubernetes.io/component"]] = item["spec"].get("replicas")
    for scaler in of_kind(found, "HorizontalPodAutoscaler"):
        sizes["gateway"] = scaler["spec"]["minReplicas"]
    claims = {item["metadata"]["name"] for item in of_kind(found, "PersistentVolumeClaim")}
    if claims:
        # One pod binds the backup volume.
        sizes["backup"] = 1
    assert_eventually(namespace.sizes, sizes)
    (nodes,) = (item["metadata"]["name"] for item in of_kind(found, "StatefulSet"))
    wanted = {f"{nodes}-{number}" for number in range(sizes["node"])}
    assert wanted <= namespace.pods().keys()
    assert namespace.names("persistentvolumeclaims") == claims | {f"data-{pod}" for pod in wanted}

    budgets = {item["metadata"]["name"]: item["metadata"]["labels"] for item in of_kind(found, "PodDisruptionBudget")}
    assert_eventually(
        lambda: {
            budget["metadata"]["name"]: budget.get("status", {}).get("expectedPods")
            for budget in namespace.get("poddisruptionbudgets", "apis/policy/v1")
        },
        {name: sizes[labels["app.kubernetes.io/component"]] for name, labels in budgets.items()},
    )


def test_server_rejects_invalid_objects(server: ApiServer) -> None:
    """The other tests rely on the server's validation being active."""
    pod = {"hostNetwork": True}
    for spec, words in (({"typo": 1}, "not declared"), ({"template": {"spec": pod}}, "would violate PodSecurity")):
        with pytest.raises(ApiError, match=words):
            Namespace(server).deploy("install", {"node": {"merge": {"StatefulSet": {"spec": spec}}}})


# Upgrades.


def released_chart(folder: Path, release: str, immutable_fields: dict) -> Path:
    """Writes a minimal copy of a released chart: a StatefulSet with its immutable fields, and the Service."""
    (nodes,) = of_kind(objects(Values(UNPROTECTED)), "StatefulSet")
    peers = next(item for item in of_kind(objects(Values(UNPROTECTED)), "Service") if item["spec"].get("clusterIP"))
    del peers["metadata"]["namespace"], peers["metadata"]["annotations"]
    (claim,) = immutable_fields["volumeClaimTemplates"]
    claim["spec"]["resources"] = nodes["spec"]["volumeClaimTemplates"][0]["spec"]["resources"]
    nodes["spec"] |= immutable_fields
    del nodes["metadata"]["namespace"]
    (folder / "templates").mkdir()
    (folder / "Chart.yaml").write_text(json.dumps({"apiVersion": "v2", "name": "scatter", "version": release}))
    (folder / "templates/nodes.yaml").write_text(json.dumps(nodes))
    (folder / "templates/peers.yaml").write_text(json.dumps(peers))
    return folder


@pytest.mark.parametrize("helm", ["HELM3", "HELM"])
def test_every_kind_of_upgrade(helm: str, server: ApiServer, tmp_path: Path) -> None:
    namespace = Namespace(server, helm)

    def replicas() -> dict[str, int]:
        found = namespace.get("statefulsets", APPS) + namespace.get("deployments", APPS)
        return {item["metadata"]["name"].removeprefix("scatter-"): item["spec"]["replicas"] for item in found}

    *_, (version, immutable_fields) = json.loads((Path(__file__).parent / "released.json").read_text()).items()
    namespace.deploy("install", {}, chart=released_chart(tmp_path, version, immutable_fields))
    assert_eventually(namespace.sizes, {"node": 3})
    claims = namespace.names("persistentvolumeclaims")
    namespace.deploy("upgrade", {"gateway": {"replicas": 6}})
    # Helm 3 cannot roll back to a revision with an object that it has kept, such as the chart's own backup claim.
    everything = merge_values(EVERYTHING_ON, {"backup": {"volume": {"existingClaim": "mine"}}})
    for cpu in (70, 80):
        # The autoscaler starts from the current number of gateways.
        namespace.deploy("upgrade", merge_values(everything, {"gateway": {"autoscaling": {"cpu": cpu}}}))
        assert replicas() == {"node": 3, "gateway": 6, "admin": 1}
    namespace.deploy("upgrade", EVERYTHING_OFF)
    assert_eventually(replicas, {"node": 3})
    namespace.helm("rollback", "scatter", "--no-hooks")
    assert replicas() == {"node": 3, "gateway": 6, "admin": 1}
    assert namespace.names("persistentvolumeclaims") == claims


@pytest.mark.parametrize("helm", ["HELM3", "HELM"])
def test_the_backup_claim_is_kept_and_reused(helm: str, server: ApiServer) -> None:
    namespace, ids = Namespace(server, helm), set()
    for verb, enabled in (("install", True), ("upgrade", False), ("upgrade", True)):
        namespace.deploy(verb, {"backup": {"enabled": enabled}})
        metadata = json.loads(namespace.kubectl("get", "pvc", "scatter-backup", "--output=json"))["metadata"]
        assert "deletionTimestamp" not in metadata
        ids.add(metadata["uid"])
    assert len(ids) == 1


@pytest.mark.parametrize("helm", ["HELM3", "HELM"])
def test_keys_installed_into_a_new_namespace_can_be_renewed(helm: str, server: ApiServer) -> None:
    name = f"test-{next(numbers)}"
    server.run(helm, "install", "scatter", str(CHART), "--namespace", name, "--create-namespace")
    assert {item.get("immutable") for item in server.items(f"/api/v1/namespaces/{name}/secrets")} == {None}


@pytest.mark.parametrize("helm", ["HELM3", "HELM"])
def test_upgrade_keeps_security_off_until_enabled(helm: str, server: ApiServer, tmp_path: Path) -> None:
    namespace = Namespace(server, helm)

    def peers() -> str:
        (nodes,) = namespace.get("statefulsets", APPS)
        settings = {one["name"]: one.get("value") for one in nodes["spec"]["template"]["spec"]["containers"][0]["env"]}
        return settings["SCATTER_TLS__PEERS"]

    def secrets() -> dict:
        found = namespace.get("secrets")
        return {one["metadata"]["name"]: one["data"] for one in found if not one["type"].startswith("helm")}

    immutable_fields = json.loads((Path(__file__).parent / "released.json").read_text())["0.1.0"]
    namespace.deploy("install", {}, chart=released_chart(tmp_path, "0.1.0", immutable_fields))
    assert "NOT PROTECTED" in namespace.helm("upgrade", "scatter", str(CHART), "--no-hooks", "--reuse-values")
    namespace.deploy("upgrade", {})
    assert (peers(), secrets()) == ("off", {})
    with pytest.raises(ApiError, match="Upgrade to allow first"):
        namespace.deploy("upgrade", SECURED)
    namespace.deploy("upgrade", PERMISSIVE)
    made = secrets()
    assert len(made) == 5
    for values, mode in ((SECURED, "require"), ({}, "require"), (PERMISSIVE, "allow"), (UNPROTECTED, "off")):
        namespace.deploy("upgrade", values)
        assert (peers(), secrets()) == (mode, made)
    namespace.helm("rollback", "scatter", "--no-hooks")
    assert (peers(), secrets()) == ("allow", made)


@pytest.mark.parametrize("helm", ["HELM3", "HELM"])
def test_pods_can_be_replaced_by_hand(helm: str, server: ApiServer) -> None:
    """Follows the steps for a broken cluster in docs/how-to/kubernetes.md."""
    namespace = Namespace(server, helm)
    namespace.deploy("install", PRODUCTION_VALUES)
    namespace.mark_nodes_ready()
    for strategy in ("OnDelete", "RollingUpdate"):
        option = f"--set=node.merge.StatefulSet.spec.updateStrategy.type={strategy}"
        namespace.deploy("upgrade", PRODUCTION_VALUES, option)
        assert namespace.get("statefulsets", APPS)[0]["spec"]["updateStrategy"]["type"] == strategy
    # This upgrade restarts no node. A job would time out, because no kubelet runs it.
    namespace.helm("upgrade", "scatter", str(CHART), "--reuse-values", "--timeout=30s")


@pytest.mark.parametrize("helm", ["HELM3", "HELM"])
def test_the_check_follows_the_state_of_the_rollout(helm: str, server: ApiServer) -> None:
    namespace = Namespace(server, helm)

    def upgrade(change: str, *options: str) -> str:
        value = f"--set=node.podAnnotations.change={change}"
        return namespace.helm("upgrade", "scatter", str(CHART), "--reuse-values", value, *options)

    namespace.deploy("install", PRODUCTION_VALUES)
    assert "name: scatter-ok-to-stop" not in upgrade("a", "--dry-run=server")
    namespace.mark_nodes_ready()
    plan = upgrade("a", "--dry-run=server")
    assert "name: scatter-ok-to-stop" in plan
    assert "--rollout-in-progress" not in plan
    upgrade("a", "--no-hooks")
    assert "--rollout-in-progress" in upgrade("b", "--dry-run=server")


def test_force_conflicts_overrides_manual_scaling(server: ApiServer) -> None:
    namespace = Namespace(server)
    namespace.deploy("install", {"gateway": {"replicas": 3}})
    namespace.kubectl("scale", "deployment", "scatter-gateway", "--replicas=5")
    with pytest.raises(ApiError, match=r"conflict .*\.spec\.replicas"):
        namespace.deploy("upgrade", {"gateway": {"replicas": 4}})
    namespace.deploy("upgrade", {"gateway": {"replicas": 4}}, "--force-conflicts")
    assert_eventually(lambda: namespace.sizes()["gateway"], 4)


def test_volumes_grow(server: ApiServer) -> None:
    """Follows the volume expansion steps in docs/how-to/kubernetes.md."""
    namespace, sizes = Namespace(server), ("10Gi", "50Gi")
    before, after = ({"node": {"storage": {"size": size, "class": namespace.name}}} for size in sizes)
    metadata = {"metadata": {"name": namespace.name}, "provisioner": "kubernetes.io/no-provisioner"}
    server.request("POST", "/apis/storage.k8s.io/v1/storageclasses", {**metadata, "allowVolumeExpansion": True})
    namespace.deploy("install", before)
    assert_eventually(namespace.sizes, {"node": 3, "gateway": 2, "admin": 1})
    claims = namespace.names("persistentvolumeclaims")
    for claim in claims:
        spec = {
            "accessModes": ["ReadWriteOnce"],
            "capacity": {"storage": sizes[1]},
            "claimRef": {"name": claim, "namespace": namespace.name},
            "hostPath": {"path": "/nowhere"},
            "storageClassName": namespace.name,
        }
        volume = {"metadata": {"name": f"{namespace.name}-{claim}"}, "spec": spec}
        server.request("POST", "/api/v1/persistentvolumes", volume)
    assert_eventually(
        lambda: {claim["status"]["phase"] for claim in namespace.get("persistentvolumeclaims")}, {"Bound"}
    )
    pods = namespace.pods()
    with pytest.raises(ApiError, match="updates to statefulset spec"):
        namespace.deploy("upgrade", after)

    for claim in claims:
        namespace.kubectl("patch", "pvc", claim, "-p", '{"spec":{"resources":{"requests":{"storage":"50Gi"}}}}')
    namespace.kubectl("delete", "statefulset", "scatter-node", "--cascade=orphan")
    namespace.deploy("upgrade", after)
    assert_eventually(lambda: namespace.get("statefulsets", APPS)[0]["status"].get("updatedReplicas"), 3)
    assert namespace.pods() == pods


# Without Helm.


@pytest.mark.parametrize("overlay", ["base", "small", "production"])
def test_manifests(overlay: str, server: ApiServer) -> None:
    nodes, gateways = {"base": (3, 2), "small": (3, 1), "production": (5, 3)}[overlay]
    for way in ("--server-side", "--server-side=false"):
        namespace = Namespace(server)
        namespace.kubectl("apply", way, "--validate=strict", "-k", str(MANIFESTS / overlay))
        assert_eventually(namespace.sizes, {"node": nodes, "gateway": gateways, "admin": 1})
