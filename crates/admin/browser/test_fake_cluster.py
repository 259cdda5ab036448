"""Tests of the page against fake clusters of up to 2,000 groups, in several viewports and colour schemes."""

import json
import statistics

import pytest
from selenium.webdriver.common.keys import Keys

from conftest import SCREENSHOTS, eventually
from page_server import page as document

MAX_BYTES = 108 * 1024
# The limits allow for a busy host. docs/internals/performance.md has measurements from an idle host.
MAX_MS = {"first render": 3000, "refresh": 250}

REFRESH = """
const [done] = arguments;
(async () => {
  const [ring, nodes] = await Promise.all(["/v1/ring", "/v1/nodes"].map(async (path) => (await fetch(path)).text()));
  const times = [];
  for (let round = 0; round < 20; round += 1) {
    // Change the key count of every group.
    const changed = ring.replace(/"keys":/g, '"keys":' + (round + 1));
    const before = performance.now();
    updateModel(JSON.parse(changed), JSON.parse(nodes).nodes);
    showAll();
    document.body.getBoundingClientRect();
    times.push(performance.now() - before);
    await new Promise((next) => setTimeout(next, 20));
  }
  done(times);
})();
"""


@pytest.mark.parametrize("groups", [1, 200, 2000])
def test_renders_small_and_large_clusters(page, fake, groups):
    page.open(fake(groups).address)
    assert page.text("#state") == "The cluster is healthy"
    assert f"{groups:,} group" in page.text("#totals")
    assert 1 <= len(page.all("#arcs > a")) <= 360
    assert len(page.all("#groups tbody tr")) == min(groups, 100)
    assert page.run("return document.documentElement.scrollHeight") < 4000
    page.expect("#line", "joined group")
    page.screenshot(f"groups-{groups}", whole=True)


def test_page_is_small_and_renders_quickly(page, fake):
    page.open(fake(2000).address)
    page.find("#groups tbody tr")
    first = page.run(
        "return performance.getEntriesByName('shown')[0].startTime + performance.getEntriesByName('shown')[0].duration"
    )
    page.driver.set_script_timeout(60)
    refresh = statistics.median(page.driver.execute_async_script(REFRESH))
    figures = {"bytes": len(document("0" * 32).encode()), "first render": round(first), "refresh": round(refresh)}
    print(json.dumps(figures))
    (SCREENSHOTS / "figures.json").write_text(json.dumps(figures))
    assert figures["bytes"] <= MAX_BYTES
    assert all(figures[name] <= most for name, most in MAX_MS.items()), figures


@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_lost_quorum_shows_location_impact_and_action(page, fake, scheme):
    server = fake(2000)
    page.open(server.address, scheme=scheme)
    nodes = list(server.cluster.nodes)
    server.cluster.move(500)
    server.cluster.fail_nodes(nodes[0], nodes[4])
    page.expect("#state", "Some keys are unavailable")
    page.expect(
        "#problems",
        "lost quorum",
        "node-01",
        "node-05",
        "zone b",
        "Since",
        "keys are unavailable",
        "Start",
    )
    page.expect("#line", "is unreachable", "have new leaders")
    assert len(page.all("#line li")) < 15, "follow-up events are combined, so the node failure stays visible"
    assert page.all("#arcs > a.down") and page.all("#signs > .down") and page.all("#signs > .moving")
    assert "no majority" in page.text("#groups tbody tr")
    assert "unreachable" in page.text("#nodes tbody tr")
    page.screenshot(f"lost-{scheme}", whole=True)


def test_a_full_disk_is_found_without_an_event(page, fake):
    server = fake(1)
    page.open(server.address)
    page.expect("#pulse", "Live")
    first, second, third = server.cluster.nodes.values()
    first.is_full = True
    page.run("healthAt -= IDLE_MS")
    page.expect("#problems", "A disk is full", "node-01")
    page.expect("#state", "All keys are available")
    second.is_full = True
    page.find("#refresh").click()
    page.expect("#state", "Writes are rejected")
    page.expect("#problems", "drain the node")
    third.is_full = True
    page.find("#refresh").click()
    page.expect("#problems", "Delete keys, enlarge the disks, or add nodes.", "scatterctl usage")


def test_shows_a_gap(page, fake):
    server = fake(200)
    del server.cluster.groups[50:53]
    page.open(server.address)
    page.expect("#problems", "1 key range has no owner", "keys are unavailable")
    assert page.all("#arcs > a.gap") and page.all("#signs > .gap")
    page.click("#problems .title")
    page.expect("#panel", "Gap", "No group owns")
    page.screenshot("gap")


def test_lists_unreachable_seeds(page, fake):
    server = fake(1)
    server.cluster.groups, server.cluster.nodes = [], {}
    why = 'refused: the cluster here is named "scatter", not "other"'
    server.cluster.seeds = [("10.0.0.1:7000", why), ("10.0.0.2:7000", "connection refused")]
    page.open(server.address)
    page.expect("#state", "No node of this cluster is reachable")
    page.expect("#problems", "10.0.0.1:7000", why, "10.0.0.2:7000", "connection refused")
    page.screenshot("seeds")


def test_fits_a_phone(page, fake):
    server = fake(200)
    server.cluster.fail_nodes(*list(server.cluster.nodes)[:2])
    page.open(server.address, width=390, height=844)
    page.screenshot("phone", whole=True)
    assert page.run("return document.documentElement.scrollWidth") <= 390
    page.find("#groups input").send_keys("healthy")
    page.find("#groups tbody a").click()
    page.expect("#panel", "Members", "Operations", "Split")
    assert page.run("return document.documentElement.scrollWidth") <= 390
    page.screenshot("phone-group")


def test_keyboard_navigation(page, fake):
    page.open(fake(200).address)
    first = page.find("#arcs > a")
    page.run("arguments[0].focus()", first)
    first.send_keys(Keys.ARROW_RIGHT)
    active = page.driver.switch_to.active_element
    assert active != first
    active.send_keys(Keys.ENTER)
    eventually(
        lambda: page.driver.switch_to.active_element.get_attribute("id") == "panel-title", "the panel has the focus"
    )
    page.driver.switch_to.active_element.send_keys(Keys.ESCAPE)
    eventually(lambda: page.driver.switch_to.active_element == active, "the focus is restored")


def test_refresh_keeps_focus_selection_and_input(page, fake):
    server = fake(200)
    page.open(server.address)
    page.find("#groups input").send_keys("node-03")
    row = page.find("#groups tbody tr:nth-child(5) a")
    page.run("arguments[0].focus(); getSelection().selectAllChildren(document.querySelector('#nodes tbody'))", row)
    chosen = page.run("return getSelection().toString()")
    server.cluster.split(3)
    eventually(lambda: page.text("#count") == "201", "the new group is drawn")
    assert page.driver.switch_to.active_element == row
    assert page.run("return getSelection().toString()") == chosen != ""
    assert page.find("#groups input").get_attribute("value") == "node-03"


def test_search_and_sort_cover_all_rows(page, fake):
    server = fake(2000)
    page.open(server.address)
    last = server.cluster.groups[-1].id
    page.find("#groups input").send_keys(last)
    eventually(lambda: len(page.all("#groups tbody tr")) == 1, "one row matches")
    assert last[:8] in page.text("#groups tbody tr")
    page.find("#groups input").send_keys(Keys.CONTROL, "a", Keys.NULL, Keys.DELETE)
    page.find("button[name=groups-7]").click()
    most = max(group.operations for group in server.cluster.groups)
    eventually(lambda: page.text("#groups tbody tr td:last-child") == f"{most:,}", "the busiest group is first")


@pytest.mark.parametrize("view", ["load", "bytes", "leader", "zone"])
def test_ring_is_coloured_by_selected_view(page, fake, view):
    page.open(fake(200).address)
    page.run("document.querySelector(`#views [value=${arguments[0]}]`).click()", view)
    assert page.text("#legend")
    assert page.all("#arcs > a:not(.ok)")
    page.screenshot(f"ring-{view}")
