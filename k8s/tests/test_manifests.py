"""Tests the generated manifests and their kustomize overlays."""

import math
import os
import re
import shutil
import subprocess
from pathlib import Path

import kubernetes_validate
import pytest
import yaml

from chart import LOADER, MANIFESTS, TOP, UNPROTECTED, of_kind, pod_template
from test_chart import KUBERNETES, OPERATORS, environment
from write import files, manifest, without_hooks

overlays = pytest.mark.parametrize("overlay", ["base", "small", "production"])


def built(overlay: str | Path) -> list[dict]:
    done = subprocess.run(
        [os.environ["KUBECTL"], "kustomize", str(MANIFESTS / overlay)], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr
    assert not done.stderr, "kustomize warns"
    return list(yaml.load_all(done.stdout, LOADER))


def test_generated_files_are_up_to_date() -> None:
    for path, wanted in files().items():
        assert path.read_text() == wanted, f"{path.relative_to(TOP)} differs from the chart; run `make manifests`"


@overlays
def test_objects_match_kubernetes_schemas(overlay: str) -> None:
    for item in built(overlay):
        if item["apiVersion"] not in OPERATORS:
            for version in KUBERNETES:
                kubernetes_validate.validate(item, version, strict=True)


@overlays
def test_manifests_have_no_helm_metadata(overlay: str) -> None:
    for item in built(overlay):
        assert "namespace" not in item["metadata"]
        assert "helm" not in str(item["metadata"]).lower()


def test_overlays_apply_their_patches() -> None:
    for overlay, nodes, size, memory in (("small", 3, "1Gi", "512Mi"), ("production", 5, "500Gi", "8Gi")):
        (item,) = of_kind(built(overlay), "StatefulSet")
        (container,) = pod_template(item)["spec"]["containers"]
        (claim,) = item["spec"]["volumeClaimTemplates"]
        assert item["spec"]["replicas"] == nodes
        assert claim["spec"]["resources"]["requests"]["storage"] == size
        assert container["resources"]["limits"]["memory"] == memory
        assert {"SCATTER_PEER__ADVERTISE", "SCATTER_NODE__ZONE"} <= {variable["name"] for variable in container["env"]}
    assert len(of_kind(built("production"), "ServiceMonitor")) == 3


def test_production_can_drain_one_of_the_hosts_that_it_asks_for() -> None:
    (asked,) = re.findall(r"at least (\w+) hosts", (MANIFESTS / "production/kustomization.yaml").read_text())
    (item,) = of_kind(built("production"), "StatefulSet")
    nodes, spread = item["spec"]["replicas"], pod_template(item)["spec"]["topologySpreadConstraints"][0]
    # Below `minDomains`, each host takes one pod. A pending pod would use up the disruption budget.
    assert {"three": 3, "four": 4, "five": 5}[asked] - 1 >= spread["minDomains"]
    assert (spread["maxSkew"], spread["nodeTaintsPolicy"]) == (1, "Honor")
    assert math.ceil(nodes / spread["minDomains"]) < nodes / 2, "a host can get a majority"


@overlays
def test_manifests_are_secure_and_contain_no_secret(overlay: str) -> None:
    found = built(overlay)
    assert not of_kind(found, "Secret")
    issued = {item["spec"]["secretName"] for item in of_kind(built("production"), "Certificate")}
    for item in of_kind(found, "StatefulSet") + of_kind(found, "Deployment"):
        pod = pod_template(item)["spec"]
        settings = environment(pod["containers"][0], {})
        modes = [settings[f"SCATTER_{name}"] for name in ("TLS__PEERS", "TLS__HTTP", "AUTH__MODE")]
        assert modes == ["require", "require", "on"]
        (volume,) = (volume for volume in pod["volumes"] if "emptyDir" not in volume)
        assert {source["secret"]["name"] for source in volume["projected"]["sources"] if "secret" in source} <= issued


def test_component_gives_the_objects_of_an_unprotected_release(tmp_path: Path) -> None:
    def comparable(found: list[dict]) -> dict[str, dict]:
        for pod in (template["spec"] for item in found if (template := pod_template(item))):
            (container,) = pod["containers"]
            container["env"] = environment(container, {})
            container.setdefault("volumeMounts", [])
            pod.setdefault("volumes", [])
        for service in of_kind(found, "Service"):
            service["spec"]["ports"].sort(key=lambda port: port["name"])
        return {f"{item['kind']}/{item['metadata']['name']}": item for item in found if item["kind"] != "ConfigMap"}

    shutil.copytree(MANIFESTS, tmp_path, dirs_exist_ok=True)
    with (tmp_path / "base/kustomization.yaml").open("a") as file:
        file.write("components: [../unprotected]\n")
    wanted = list(yaml.load_all(manifest(without_hooks(UNPROTECTED)), LOADER))
    assert comparable(built(tmp_path / "base")) == comparable(wanted)
