"""The load of the nodes on the page."""

import subprocess
from collections.abc import Callable

import pytest

from conftest import Page, Real, eventually
from front import Front

Serve = Callable[[int], Front]


def filled(page: Page, row: int, css: str) -> float:
    """The width of a shape in a row of the load card, as a fraction of its strip."""
    script = "const shape = document.querySelector(arguments[0]); return shape ? shape.getBBox().width : 0"
    return page.run(script, f"#bars li:nth-child({row}) {css}")


@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_bars_follow_the_load_without_an_event(page: Page, made_up: Serve, scheme: str) -> None:
    front = made_up(12)
    page.look(front.address, scheme=scheme)
    page.see("#pulse", "Live")
    page.see("#load-sum", "highest 24 %, mean 24 %")
    first, second, third, *_ = front.cluster.nodes.values()
    first.load_permille, first.blocked = 930, "no other node is idle"
    second.load_permille, third.load_permille = 750, None
    page.see("#bars", "93 % CPU", "Saturated. No other node is idle", "75 % CPU", "unknown")
    page.see("#load-sum", "highest 93 %, mean 35 %")
    assert filled(page, 1, ".saturated") == pytest.approx(0.93)
    assert filled(page, 2, ".busy") == pytest.approx(0.75)
    assert filled(page, 3, ".bar path") == 0
    assert page.text("#state") == "All is well"
    page.picture(f"load-{scheme}")
    page.find("#bars a").click()
    page.see("#panel", "93 % of 2 cores")


def test_a_range_appears_at_the_node_that_it_moves_to(page: Page, made_up: Serve) -> None:
    front = made_up(10)
    nodes = list(front.cluster.nodes)
    for group in front.cluster.groups:
        group.members, group.leader = nodes[:3], nodes[0]
    page.look(front.address)
    page.see("#bars", "10 groups")
    assert filled(page, 4, ".follows") == 0
    front.cluster.groups[0].members, front.cluster.groups[0].leader = nodes[3:6], nodes[3]
    eventually(lambda: filled(page, 4, ".leads") > 0, "node 4 leads a range")
    assert filled(page, 5, ".follows") > 0
    assert filled(page, 5, ".leads") == 0


def test_only_the_busiest_of_many_nodes_get_a_bar(page: Page, made_up: Serve) -> None:
    front = made_up(1000)
    list(front.cluster.nodes.values())[-1].load_permille = 600
    page.look(front.address)
    page.see("#load", "The 12 busiest of 45 nodes", "node-45", "60 % CPU")
    assert len(page.all("#bars li")) == 12


def test_an_earlier_release_has_an_unknown_load(page: Page, made_up: Serve) -> None:
    front = made_up(1)
    for node in front.cluster.nodes.values():
        node.load_permille = None
    page.look(front.address)
    page.see("#load", "No node reports its load", "unknown")
    assert "%" not in page.text("#bars")


def test_added_nodes_appear_with_their_load(page: Page, three: Real) -> None:
    def add(count: int) -> subprocess.CompletedProcess[str]:
        command = [three.scatterctl, "dev", "--add", str(count), "--data", three.folder]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    page.look(three.front.address)
    added = add(2)
    assert added.returncode == 0, added.stderr
    assert "node-4 is ready" in added.stdout and "node-5 is ready" in added.stdout
    refused = add(98)
    assert refused.returncode == 1 and "has 5 nodes" in refused.stderr, refused.stderr
    eventually(lambda: page.text("#bars").count(" %") == 5, lambda: f"five loads in {page.text('#bars')}")
    page.picture("load-real")
