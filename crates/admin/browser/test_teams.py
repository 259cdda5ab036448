"""Tests of the team table, hot keys, copies and large partitions against a fake cluster."""

from collections.abc import Callable

from conftest import Page, eventually
from page_server import PageServer

Fake = Callable[[int], PageServer]


def team(name: str, used: int | None, **more: object) -> dict[str, object]:
    limit = {"keys": None, "bytes": None if used is None else 1000 << 20}
    usage = {"keys": used, "bytes": used and used << 20, "used_permille": used, "limit": limit, "error": None}
    return {"team": name, "requests": 1200, "refusals": {}, **usage, **more}


def test_teams_are_listed_fullest_first(page: Page, fake: Fake) -> None:
    server = fake(20)
    assert server.cluster
    page.open(server.address)
    page.expect("#nodes", "node-01")
    assert not page.find("#teams").is_displayed()
    server.cluster.teams = [
        team("<b>operator</b>", None),
        team("ns-shop/", 850, error="a node is still counting"),
        team("search/", 1020, refusals={"storage_quota": 4100, "rate_limit": 7}),
        *(team(f"ns-{number}/", number) for number in range(150)),
    ]
    page.click("#refresh")
    page.expect("#teams tbody tr", "search/", "full", "102 %", "1020 MiB of 1000 MiB", "1,200", "4,100 quota, 7 rate")
    page.expect("#teams tbody tr:nth-child(2)", "ns-shop/", "nearly full, last known")
    page.expect("#teams .rest", "The first 100 of 153")
    page.click("#teams tbody tr")
    page.screenshot("teams")
    page.find("#teams input").send_keys("operator")
    page.expect("#teams tbody tr", "<b>operator</b>", "no quota")
    page.open(server.address, width=390, height=844)
    page.expect("#teams", "search/")
    assert page.run("return document.documentElement.scrollWidth") <= 390


def test_group_panel_names_hot_keys_and_the_progress_of_a_copy(page: Page, fake: Fake) -> None:
    server = fake(20)
    assert server.cluster
    group = server.cluster.groups[3]
    group.hot = {
        "partitions": [{"name": "search", "read_permille": 120, "write_permille": 930}],
        "keys": [{"name": "search/" + "long" * 40, "read_permille": 0, "write_permille": 800}],
    }
    group.copy = {"copied_bytes": 100 << 20, "total_bytes": 250 << 20}
    page.open(f"{server.address}#group/{group.id}")
    page.expect("#panel", "Hottest partitions", "search", "93 %", "Hottest keys", "search/longlong", "80 %")
    page.expect("#panel", "copying", "40 % copied: 100 MiB of 250 MiB")
    assert len(page.all("#signs > .moving")) == 1
    assert page.run("const panel = document.getElementById('panel'); return panel.scrollWidth <= panel.clientWidth")
    page.screenshot("hot-group")
    group.hot = group.copy = None
    eventually(lambda: "Hottest" not in page.text("#panel") and not page.all("#signs > .moving"), "the marks are gone")


def test_a_narrow_group_with_most_data_is_easy_to_see(page: Page, fake: Fake) -> None:
    server = fake(38)
    assert server.cluster
    large, following = server.cluster.groups[5:7]
    large.keys, large.end = 10**8, large.start + 2**40
    following.start = large.end
    server.cluster.fail_nodes(next(iter(server.cluster.nodes)), state="dead")
    page.open(server.address)
    page.expect("#widened", "drawn wider")
    page.expect("#problems", "take over their replicas automatically, after 5 min")
    degrees = page.run("const arc = arcs().find((one) => one.parts[0].index === 5); return arc.until - arc.from")
    assert 60 <= degrees <= 80
    assert page.run("return arcs().reduce((sum, arc) => sum + arc.until - arc.from, 0)") == 360
    inside = f"{large.start + 2**39:016x}"
    spot = page.run("return spotOf({ position: arguments[0] }) * 360", inside)
    assert page.run("return arcs().find((arc) => arc.until > arguments[0]).parts[0].id", spot) == large.id
    page.click("#arcs > a")
    page.screenshot("large-partition", whole=True)
    lines = page.run(
        "return [...document.querySelectorAll('#groups td a code')].map((id) => id.getClientRects().length)"
    )
    assert set(lines) == {1}, "no group ID wraps"
