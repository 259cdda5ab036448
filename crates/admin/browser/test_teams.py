"""Tests of teams, the banner, the plots, hot keys, copies and large partitions against a fake cluster."""

from collections.abc import Callable

from conftest import Page, eventually
from fake_cluster import now_ms
from page_server import PageServer

Fake = Callable[[int], PageServer]


def team(name: str, used: int | None, **more: object) -> dict[str, object]:
    limit = {"keys": None, "bytes": None if used is None else 1000 << 20}
    usage = {"keys": used, "bytes": used and used << 20, "used_permille": used, "limit": limit, "error": None}
    return {"team": name, "requests_per_second": 1200.4, "refusals_per_second": {}, **usage, **more}


def test_teams_are_listed_fullest_first(page: Page, fake: Fake) -> None:
    server = fake(20)
    assert server.cluster
    page.open(server.address)
    page.expect("#nodes", "node-01")
    assert not page.find("#teams").is_displayed()
    server.cluster.teams = [
        team("<b>operator</b>", None),
        team("ns-shop/", 850, error="a node is still counting"),
        team("search/", 1020, refusals_per_second={"storage_quota": 4100, "rate_limit": 0.7}),
        *(team(f"ns-{number}/", number) for number in range(150)),
    ]
    page.click("#refresh")
    page.expect("#teams tbody tr", "search/", "full", "102 %", "1020 MiB of 1000 MiB", "1,200")
    page.expect("#teams tbody tr", "4,100 quota, 0.7 rate")
    page.expect("#teams tbody tr:nth-child(2)", "ns-shop/", "nearly full, last known")
    page.expect("#teams .rest", "The first 100 of 153")
    page.click("#teams tbody tr")
    page.screenshot("teams")
    page.find("#teams input").send_keys("operator")
    page.expect("#teams tbody tr", "<b>operator</b>", "no quota")
    page.open(server.address, width=390, height=844)
    page.expect("#teams", "search/")
    assert page.run("return document.documentElement.scrollWidth") <= 390


def test_the_banner_warns_of_full_teams_and_an_overdue_restore_point(page: Page, fake: Fake) -> None:
    server = fake(1)
    assert server.cluster
    server.cluster.teams = [team("search/", 1020), team("<b>shop/", 1000), team("mail/", 999)]
    page.open(server.address)
    page.expect("#state", "All keys are available, but search/ and <b>shop/ are full")
    page.expect("#problems", "2 teams are full", "search/ and <b>shop/", "507")
    server.cluster.teams = []
    server.cluster.restore_point = {"time_ms": now_ms() - 7_200_000, "due_ms": now_ms() - 3_600_000}
    page.click("#refresh")
    page.expect("#summary.warn", "with warnings", "The restore point is overdue")
    server.cluster.restore_point["due_ms"] = now_ms() + 3_600_000
    page.click("#refresh")
    page.expect("#state", "The cluster is healthy")


def hour() -> list[dict[str, float | None]]:
    """Returns the samples of an hour with an outage, and with five minutes in which no server reported."""
    end = now_ms()
    return [
        {
            "at_ms": end - age * 10_000,
            "requests_per_second": 900 if 50 < age < 60 else 12_000 + age % 7 * 100,
            "errors_per_second": 340 if 50 < age < 60 else 0,
            "p99_ms": None if age == 0 else 2500 if 50 < age < 60 else 3.24,
        }
        for age in range(350, -1, -1)
        if not 200 < age < 230
    ]


def test_a_new_page_plots_the_last_hour(page: Page, fake: Fake) -> None:
    server = fake(1)
    assert server.cluster
    page.open(server.address)
    page.expect("#plots", "No server has reported")
    server.cluster.samples = hour()
    page.open(server.address)
    page.expect("#plots figure:nth-child(1)", "Requests/s", "12,000", "peak 12,600")
    page.expect("#plots figure:nth-child(2)", "Errors/s", "peak 340")
    page.expect("#plots figure:nth-child(3)", "p99", "peak 2,500 ms")
    lines = page.run("return [...document.querySelectorAll('#plots path')].map((path) => path.getAttribute('d'))")
    assert [line.count("M") for line in lines] == [2, 2, 2], "the missing samples leave a gap"


def test_nothing_is_broken_or_cut_off_beside_the_panel_of_a_laptop(page: Page, fake: Fake) -> None:
    server = fake(5)
    assert server.cluster
    refusals = {"storage_quota": 4100, "rate_limit": 1700}
    server.cluster.teams = [team("search/", 1020, refusals_per_second=refusals), team("ns-shop/", 850, error="late")]
    server.cluster.samples = hour()
    for number, node in enumerate(server.cluster.nodes.values()):
        node.host, node.resource, node.commit = f"192.168.100.10{number}", "disk_reads", "0123abcd4567"
    page.open(f"{server.address}#group/{server.cluster.groups[0].id}", width=1366, height=768)
    page.expect("#teams", "search/")
    page.screenshot("laptop", whole=True)
    overflowing = "return [...document.querySelectorAll(arguments[0])].filter((it) => it.scrollWidth > it.clientWidth)"
    assert not page.run(overflowing, ".scroll, #bars a")
    lines = """return [...document.querySelectorAll(arguments[0])].map((name) => {
      const text = new Range();
      text.selectNodeContents(name);
      return text.getClientRects().length;
    })"""
    assert set(page.run(lines, "#teams td code, #bars a, #nodes td :is(a, code)")) == {1}


def test_group_panel_names_hot_keys_and_the_progress_of_a_copy(page: Page, fake: Fake) -> None:
    server = fake(20)
    assert server.cluster
    group = server.cluster.groups[3]
    group.hot = {
        "partitions": [{"name": "search", "read_permille": 120, "write_permille": 930}],
        "keys": [{"name": "search/" + "long" * 40, "read_permille": 0, "write_permille": 800}],
        "contended": [{"name": "search/next-job", "false_conditions": 1212, "lock_waits": 37}],
    }
    group.copy = {"copied_bytes": 100 << 20, "total_bytes": 250 << 20}
    page.open(f"{server.address}#group/{group.id}")
    page.expect("#panel", "Hottest partitions", "search", "93 %", "Hottest keys", "search/longlong", "80 %")
    page.expect("#panel", "Contended keys", "search/next-job 1,212 37")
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
