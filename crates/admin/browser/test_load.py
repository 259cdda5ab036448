"""Tests of the load card."""

import subprocess
from collections.abc import Callable

import pytest

from conftest import Page, RealCluster, eventually
from page_server import PageServer

Serve = Callable[[int], PageServer]


def filled(page: Page, row: int, css: str) -> float:
    """Returns the width of a shape in a row of the load card, as a fraction of its strip."""
    script = "const shape = document.querySelector(arguments[0]); return shape ? shape.getBBox().width : 0"
    return page.run(script, f"#bars li:nth-child({row}) {css}")


@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_bars_follow_the_load_without_an_event(page: Page, fake: Serve, scheme: str) -> None:
    server = fake(12)
    page.open(server.address, scheme=scheme)
    page.expect("#pulse", "Live")
    page.expect("#load-sum", "highest 24 %, mean 24 %")
    first, second, third, *_ = server.cluster.nodes.values()
    first.load_permille, first.blocked = 930, "no other node is idle"
    second.load_permille, third.load_permille = 750, None
    page.expect("#bars", "93 % CPU", "Saturated. No other node is idle", "75 % CPU", "unknown")
    page.expect("#load-sum", "highest 93 %, mean 35 %")
    assert filled(page, 1, ".saturated") == pytest.approx(0.93)
    assert filled(page, 2, ".busy") == pytest.approx(0.75)
    assert filled(page, 3, ".bar path") == 0
    assert page.text("#state") == "The cluster is healthy"
    page.screenshot(f"load-{scheme}")
    page.find("#bars a").click()
    page.expect("#panel", "93 % of 2 cores")


def test_balancing_shows_what_is_left(page: Page, fake: Serve) -> None:
    server = fake(12)
    page.open(server.address)
    page.expect("#load-sum", "highest")
    assert page.text("#balancing") == ""
    first, second, *_ = server.cluster.nodes.values()
    first.balancing = {"replicas": 602, "bytes": 3 << 30, "leaderships": 0}
    second.balancing = {"replicas": 590, "bytes": 0, "leaderships": 1}
    page.expect("#balancing", "Balancing is under way", "602 replicas", "GiB", "1 leadership.")
    page.screenshot("load-balancing")


def test_waiting_is_shown_with_advice(page: Page, fake: Serve) -> None:
    server = fake(1)
    for node, resource in zip(server.cluster.nodes.values(), ("cpu_wait", "disk_reads"), strict=False):
        node.load_permille, node.resource = 900, resource
    page.open(server.address)
    page.expect("#bars", "90 % CPU wait", "raise the CPU request", "90 % disk reads", "faster volume")
    page.screenshot("load-waiting")


def test_the_node_table_follows_an_upgrade(page: Page, fake: Serve) -> None:
    server = fake(3)
    _, node, _ = server.cluster.nodes.values()
    node.version, node.commit = "0.1.0", None
    page.open(server.address)
    page.expect("#nodes", "0.1.0", "0.2.0 0123abcd")
    node.version, node.commit = "0.2.0", "4567cdef"
    page.expect("#nodes", "0.2.0 4567cdef")


def test_a_degraded_node_is_a_warning_until_it_recovers(page: Page, fake: Serve) -> None:
    server = fake(3)
    page.open(server.address)
    page.expect("#state", "The cluster is healthy")
    _, node, _ = server.cluster.nodes.values()
    node.degraded = {"resource": "disk_reads", "latency_ms": 20.5, "peers_latency_ms": 0.3141}
    page.expect("#state", "All keys are available, with warnings")
    page.expect("#problems", "1 node is degraded", "node-02", "slow disk reads (20.5 ms; its peers: 0.31 ms)")
    page.expect("#nodes", "degraded")
    page.screenshot("degraded", whole=True)
    page.click("#problems .title")
    page.expect("#panel", "slow disk reads")
    node.degraded = None
    page.expect("#state", "The cluster is healthy")
    assert "degraded" not in page.text("#nodes")


def test_a_range_appears_at_the_node_that_it_moves_to(page: Page, fake: Serve) -> None:
    server = fake(10)
    nodes = list(server.cluster.nodes)
    for group in server.cluster.groups:
        group.members, group.leader = nodes[:3], nodes[0]
    page.open(server.address)
    page.expect("#bars", "10 groups")
    assert filled(page, 4, ".follows") == 0
    server.cluster.groups[0].members, server.cluster.groups[0].leader = nodes[3:6], nodes[3]
    eventually(lambda: filled(page, 4, ".leads") > 0, "node 4 leads a range")
    assert filled(page, 5, ".follows") > 0
    assert filled(page, 5, ".leads") == 0


def test_only_the_busiest_of_many_nodes_get_a_bar(page: Page, fake: Serve) -> None:
    server = fake(1000)
    list(server.cluster.nodes.values())[-1].load_permille = 600
    page.open(server.address)
    page.expect("#load", "The 12 busiest of 45 nodes", "node-45", "60 % CPU")
    assert len(page.all("#bars li")) == 12


def test_an_earlier_release_has_an_unknown_load(page: Page, fake: Serve) -> None:
    server = fake(1)
    for node in server.cluster.nodes.values():
        node.load_permille = None
    page.open(server.address)
    page.expect("#load", "No node reports its load", "unknown")
    assert "%" not in page.text("#bars")


def test_added_nodes_appear_with_their_load(page: Page, three: RealCluster) -> None:
    def add(count: int) -> subprocess.CompletedProcess[str]:
        command = [three.scatterctl, "dev", "--add", str(count), "--data", three.directory]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    page.open(three.server.address)
    added = add(2)
    assert added.returncode == 0, added.stderr
    assert "node-4 is ready" in added.stdout and "node-5 is ready" in added.stdout
    refused = add(98)
    assert refused.returncode == 1 and "has 5 nodes" in refused.stderr, refused.stderr
    eventually(lambda: page.text("#bars").count(" %") == 5, lambda: f"five loads in {page.text('#bars')}")
    page.screenshot("load-real")
