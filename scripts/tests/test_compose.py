"""Properties of docker/compose.yaml that `make containers` cannot see, because it loads prebuilt images."""

from pathlib import Path

import yaml

SERVICES = yaml.safe_load((Path(__file__).resolve().parents[2] / "docker/compose.yaml").read_text())["services"]


def test_each_image_is_built_once() -> None:
    ours = [service for service in SERVICES.values() if service["image"].startswith("scatter")]
    built = [service["image"] for service in ours if "build" in service]
    assert sorted(built) == sorted({service["image"] for service in ours})
    assert all(service["pull_policy"] == "never" for service in ours if "build" not in service)


def test_each_node_has_a_memory_budget() -> None:
    nodes = [service for service in SERVICES.values() if service["image"].startswith("scatter-node")]
    assert nodes
    assert all("SCATTER_NODE__MEMORY_BYTES" in node["environment"] for node in nodes)
