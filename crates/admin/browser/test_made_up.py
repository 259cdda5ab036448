"""The page with one group and with thousands, on a screen and on a phone, in light and in dark."""

import json
import statistics

import pytest
from selenium.webdriver.common.keys import Keys

from conftest import PICTURES, eventually
from front import page as document

MOST_BYTES = 100 * 1024
# The limits allow for a busy host. docs/internals/performance.md has measurements from an idle host.
MOST_MS = {"first picture": 3000, "refresh": 250}

REFRESH = """
const [done] = arguments;
(async () => {
  const [ring, nodes] = await Promise.all(["/v1/ring", "/v1/nodes"].map(async (path) => (await fetch(path)).text()));
  const times = [];
  for (let round = 0; round < 20; round += 1) {
    // Every figure of every group has changed.
    const changed = ring.replace(/"keys":/g, '"keys":' + (round + 1));
    const before = performance.now();
    learn(JSON.parse(changed), JSON.parse(nodes).nodes);
    showAll();
    document.body.getBoundingClientRect();
    times.push(performance.now() - before);
    await new Promise((next) => setTimeout(next, 20));
  }
  done(times);
})();
"""


@pytest.mark.parametrize("groups", [1, 200, 2000])
def test_shows_few_and_many(page, made_up, groups):
    page.look(made_up(groups).address)
    assert page.text("#state") == "All is well"
    assert f"{groups:,} group" in page.text("#totals")
    assert 1 <= len(page.all("#arcs > a")) <= 360
    assert len(page.all("#groups tbody tr")) == min(groups, 100)
    assert page.run("return document.documentElement.scrollHeight") < 4000
    page.see("#line", "came into group")
    page.picture(f"groups-{groups}", whole=True)


def test_is_light_and_quick(page, made_up):
    page.look(made_up(2000).address)
    page.find("#groups tbody tr")
    first = page.run(
        "return performance.getEntriesByName('shown')[0].startTime + performance.getEntriesByName('shown')[0].duration"
    )
    page.driver.set_script_timeout(60)
    refresh = statistics.median(page.driver.execute_async_script(REFRESH))
    figures = {"bytes": len(document("0" * 32).encode()), "first picture": round(first), "refresh": round(refresh)}
    print(json.dumps(figures))
    (PICTURES / "figures.json").write_text(json.dumps(figures))
    assert figures["bytes"] <= MOST_BYTES
    assert all(figures[name] <= most for name, most in MOST_MS.items()), figures


@pytest.mark.parametrize("scheme", ["light", "dark"])
def test_tells_what_is_lost_where_and_what_to_do(page, made_up, scheme):
    front = made_up(2000)
    page.look(front.address, scheme=scheme)
    nodes = list(front.cluster.nodes)
    front.cluster.move(500)
    front.cluster.lose(nodes[0], nodes[4])
    page.see("#state", "Part of the keys cannot be served")
    page.see(
        "#troubles",
        "lost the majority",
        "node-01",
        "node-05",
        "zone b",
        "Since",
        "can be neither read nor written",
        "Start",
    )
    page.see("#line", "does not answer", "have other leaders")
    assert len(page.all("#line li")) < 15, "what came of the loss does not push it out of sight"
    assert page.all("#arcs > a.down") and page.all("#signs > .down") and page.all("#signs > .moving")
    assert "no majority" in page.text("#groups tbody tr")
    assert "does not answer" in page.text("#nodes tbody tr")
    page.picture(f"lost-{scheme}", whole=True)


def test_a_full_disk_is_found_without_an_event(page, made_up):
    front = made_up(1)
    page.look(front.address)
    page.see("#pulse", "Live")
    first, second, _ = front.cluster.nodes.values()
    first.is_full = True
    page.run("healthAt -= QUIET_MS")
    page.see("#troubles", "A disk is full", "node-01")
    page.see("#state", "All keys are served")
    second.is_full = True
    page.find("#again").click()
    page.see("#state", "Writes are refused")


def test_shows_a_gap(page, made_up):
    front = made_up(200)
    del front.cluster.groups[50:53]
    page.look(front.address)
    page.see("#troubles", "Nobody owns a part of the ring", "neither read nor written")
    assert page.all("#arcs > a.gap") and page.all("#signs > .gap")
    page.find("#troubles .title").click()
    page.see("#panel", "A gap", "Nobody owns")
    page.picture("gap")


def test_says_which_seeds_were_asked(page, made_up):
    front = made_up(1)
    front.cluster.groups, front.cluster.nodes = [], {}
    why = 'refused: the cluster here is named "scatter", not "other"'
    front.cluster.seeds = [("10.0.0.1:7000", why), ("10.0.0.2:7000", "connection refused")]
    page.look(front.address)
    page.see("#state", "No node of this cluster answers")
    page.see("#troubles", "10.0.0.1:7000", why, "10.0.0.2:7000", "connection refused")
    page.picture("seeds")


def test_fits_a_phone(page, made_up):
    front = made_up(200)
    front.cluster.lose(*list(front.cluster.nodes)[:2])
    page.look(front.address, width=390, height=844)
    page.picture("phone", whole=True)
    assert page.run("return document.documentElement.scrollWidth") <= 390
    page.find("#groups input").send_keys("well")
    page.find("#groups tbody a").click()
    page.see("#panel", "Members", "Orders", "Split")
    assert page.run("return document.documentElement.scrollWidth") <= 390
    page.picture("phone-group")


def test_goes_by_keys_alone(page, made_up):
    page.look(made_up(200).address)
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
    eventually(lambda: page.driver.switch_to.active_element == active, "the focus is where it was")


def test_refreshing_keeps_focus_selection_and_what_was_typed(page, made_up):
    front = made_up(200)
    page.look(front.address)
    page.find("#groups input").send_keys("node-03")
    row = page.find("#groups tbody tr:nth-child(5) a")
    page.run("arguments[0].focus(); getSelection().selectAllChildren(document.querySelector('#nodes tbody'))", row)
    chosen = page.run("return getSelection().toString()")
    front.cluster.split(3)
    eventually(lambda: page.text("#count") == "201", "the new group is drawn")
    assert page.driver.switch_to.active_element == row
    assert page.run("return getSelection().toString()") == chosen != ""
    assert page.find("#groups input").get_attribute("value") == "node-03"


def test_searches_and_sorts_over_all(page, made_up):
    front = made_up(2000)
    page.look(front.address)
    last = front.cluster.groups[-1].id
    page.find("#groups input").send_keys(last)
    eventually(lambda: len(page.all("#groups tbody tr")) == 1, "one is left")
    assert last[:8] in page.text("#groups tbody tr")
    page.find("#groups input").send_keys(Keys.CONTROL, "a", Keys.NULL, Keys.DELETE)
    page.find("button[name=groups-7]").click()
    most = max(group.operations for group in front.cluster.groups)
    eventually(lambda: page.text("#groups tbody tr td:last-child") == f"{most:,}", "the busiest comes first")


@pytest.mark.parametrize("view", ["load", "bytes", "leader", "zone"])
def test_is_coloured_by_what_is_asked_for(page, made_up, view):
    page.look(made_up(200).address)
    page.run("document.querySelector(`#views [value=${arguments[0]}]`).click()", view)
    assert page.text("#legend")
    assert page.all("#arcs > a:not(.well)")
    page.picture(f"ring-{view}")
