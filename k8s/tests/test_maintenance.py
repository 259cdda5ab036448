"""Tests the pod that runs a command on a node's volume."""

import kubernetes_validate
import pytest

from chart import RenderError, Values, objects
from test_chart import KUBERNETES, only

REVIVE = {"pod": "scatter-node-1", "command": ["scatter-node", "revive", "/var/lib/scatter/data", "--unsafe"]}


@pytest.mark.parametrize(("version", "image"), [("3", ""), ("4", "busybox")])
def test_the_pod_sees_the_volume_as_its_node_does(version: str, image: str) -> None:
    values = Values({"maintenance": {**REVIVE, "image": image}})
    (pod,) = objects(values, version, "--show-only", "templates/maintenance.yaml")
    for kubernetes in KUBERNETES:
        kubernetes_validate.validate(pod, kubernetes, strict=True)
    nodes = only(objects(Values()), "StatefulSet", "node")["spec"]
    node, (container,) = nodes["template"]["spec"], pod["spec"]["containers"]
    assert pod["spec"]["volumes"][0]["persistentVolumeClaim"] == {"claimName": "data-scatter-node-1"}
    assert pod["spec"]["securityContext"] == node["securityContext"]
    assert container["volumeMounts"] == node["containers"][0]["volumeMounts"][:1]
    assert (container["image"], container["command"]) == (image or node["containers"][0]["image"], REVIVE["command"])
    assert not nodes["selector"]["matchLabels"].items() <= pod["metadata"]["labels"].items()


def test_the_pod_has_the_merged_security_context_of_its_node() -> None:
    patch = {
        "securityContext": {"runAsUser": 1000, "fsGroup": None, "seLinuxOptions": {"level": "s0:c1,c2"}},
        "containers": [{"name": "node", "securityContext": {"runAsGroup": 2000}}],
    }
    merge = {"StatefulSet": {"spec": {"template": {"spec": patch}}}}
    found = objects(Values({"maintenance": REVIVE, "node": {"merge": merge}}))
    pod = only(found, "Pod", "maintenance")["spec"]
    node = only(found, "StatefulSet", "node")["spec"]["template"]["spec"]
    assert pod["securityContext"] == node["securityContext"]
    assert pod["containers"][0]["securityContext"] == node["containers"][0]["securityContext"]


def test_the_pod_needs_a_node_and_joins_no_release() -> None:
    assert "scatter-maintenance" not in str(objects(Values()))
    with pytest.raises(RenderError, match=r"needs maintenance\.pod"):
        objects(Values({"maintenance": {"command": ["ls"]}}))
    with pytest.raises(RenderError, match="helm template"):
        objects(Values({"maintenance": REVIVE}), "4", "--is-upgrade")
