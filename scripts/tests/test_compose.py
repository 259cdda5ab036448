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


def test_each_program_copies_its_audit_records_to_a_file_of_its_own() -> None:
    programs = [service for name, service in SERVICES.items() if name.startswith(("node", "gateway", "admin"))]
    files = [Path(program["environment"]["SCATTER_AUDIT_COPY"]) for program in programs]
    assert len(set(files)) == len(programs)
    prepared = {volume.split(":")[0] for volume in SERVICES["setup"]["volumes"] if ":/audit/" in volume}
    for program, file in zip(programs, files, strict=True):
        assert {f"{volume}:{file.parent}" for volume in prepared} & set(program["volumes"])
