"""Tests of the page against a real cluster. The tests share the cluster and run in order, most destructive last."""

import itertools
import re
import subprocess
import urllib.request
from pathlib import Path

from selenium.webdriver.common.keys import Keys

from conftest import Page, RealCluster, eventually
from page_server import page as document

# Headers that vary with the connection, the time or the request.
VOLATILE_HEADERS = ("connection", "date", "server", "x-request-id")


def put(real, key: str):
    request = urllib.request.Request(f"{real.gateway}/v1/kv/{key}", b"x", method="PUT")
    urllib.request.urlopen(request, timeout=10).close()


def plan(page, name: str):
    """Submits an operation's form and waits for the plan from the dry run."""
    page.run("arguments[0].scrollIntoView()", page.find(f"form[data-action={name}]"))
    page.find(f"form[data-action={name}] button").click()
    page.expect("#plan", "Impact")


def test_page_server_matches_admin_server(real):
    def plain(reply) -> tuple[str, dict]:
        text, headers = reply.read().decode(), {name.lower(): value for name, value in reply.headers.items()}
        nonce = re.search(r"nonce-([0-9a-f]{32})", headers["content-security-policy"])[1]
        kept = {name: value.replace(nonce, "") for name, value in headers.items() if name not in VOLATILE_HEADERS}
        return text.replace(nonce, ""), kept

    own, proxied = (
        plain(urllib.request.urlopen(address)) for address in (f"http://{real.admin}/", real.server.address)
    )
    assert own == proxied
    assert own[0] == document("", real.server.ui_url)


def test_split_appears_live(page, real):
    for number in range(40):
        put(real, f"users/{number}")
    page.open(real.server.address)
    page.expect("#state", "The cluster is healthy")
    page.find("#arcs > a").send_keys(Keys.ENTER)
    page.expect("#panel", "the whole ring", "Members", "leader", "up to date")
    plan(page, "split")
    page.expect("#plan", "will be split at users/", "no request fails")
    assert page.driver.switch_to.active_element == page.find("#no"), "Cancel has the focus"
    page.screenshot("split")
    page.find("#yes").click()
    page.expect("#plan", "Done: the new group is")
    page.find("#no").click()
    eventually(lambda: page.text("#count") == "2", "two groups are drawn")
    page.expect("#line", "was split; the new group is", "manual")
    page.screenshot("after-split")


def test_the_last_backup_is_shown(page: Page, real: RealCluster, tmp_path: Path) -> None:
    page.open(real.server.address)
    page.expect("#backup", "No backup recorded")
    command = [real.scatterctl, "--gateway", real.gateway, "backup", "create", tmp_path]
    # A new cluster enables its newest features after a delay.
    eventually(lambda: subprocess.run(command, check=False).returncode == 0, "a backup succeeds", 90)
    # The admin server caches its report briefly.
    eventually(lambda: page.find("#refresh").click() or "Last" in page.text("#backup"), "the backup is shown")
    page.expect("#backup", "Last backup", "ago · 40 keys")
    record = ["curl", "-fsS", "-XPUT", f"{real.gateway}/v1/last-restore-point?age=2h&every=10s"]
    eventually(lambda: subprocess.run(record, check=False).returncode == 0, "a restore point is recorded", 90)
    eventually(lambda: page.find("#refresh").click() or "point" in page.text("#backup"), "the restore point is shown")
    page.expect("#backup", "Last restore point 2 h ago (overdue)", "40 keys")
    page.expect("#problems", "The restore point is overdue")
    page.screenshot("backup")
    # Later tests share the cluster, and expect it to be healthy.
    subprocess.run(["curl", "-fsS", "-XDELETE", f"{real.gateway}/v1/last-restore-point"], check=True)
    eventually(lambda: page.find("#refresh").click() or "overdue" not in page.text("#summary"), "the warning is gone")
    eventually(lambda: page.find("#refresh").click() or "peak" in page.text("#plots"), "the requests are plotted")


def test_a_key_is_found(page, real):
    page.open(real.server.address)
    page.find("#key").send_keys("users/7", Keys.ENTER)
    page.expect("#found", "users/7 belongs to group", "leader: 127.0.0.1:", "zone")
    assert page.all("#spot > *")


def test_the_page_for_keys_is_linked(page: Page, real: RealCluster) -> None:
    assert f"{real.gateway}/ui/" in (real.directory.parent / "dev.log").read_text()
    page.open(f"http://{real.admin}/")
    page.click("#keys")
    page.expect("#rows", "users/")
    assert page.driver.current_url == f"{real.gateway}/ui/"


def test_the_admin_server_scans_and_watches_keys(real: RealCluster) -> None:
    with urllib.request.urlopen(f"http://{real.admin}/v1/watch?prefix=watched/", timeout=30) as events:
        assert b"event: live\n" in events
        put(real, "watched/1")
        assert any(b'"watched/1"' in line for line in itertools.islice(events, 30))
    with urllib.request.urlopen(f"http://{real.admin}/v1/keys?prefix=watched/", timeout=30) as scan:
        assert b'"watched/1"' in scan.read()


def test_failed_dry_run_shows_reason(page, real):
    page.open(real.server.address)
    page.find("#groups tbody a").click()
    page.find("form[data-action=split] input").send_keys("hex:00ff00")
    page.find("form[data-action=split] input").clear()
    page.find("form[data-action=split] input").send_keys("hex:xyz")
    page.find("form[data-action=split] button").click()
    page.expect("#confirm", "The dry run failed", "hexadecimal", "Nothing was changed.")
    page.screenshot("refused")
    page.find("#no").click()


def test_stale_plan_is_rejected(page, real):
    page.open(real.server.address)
    page.find("#groups tbody a").click()
    plan(page, "split")
    group = page.run("return location.hash").split("/")[1]
    path = f"http://{real.admin}/v1/groups/{group}/split"
    urllib.request.urlopen(urllib.request.Request(path, b"{}", method="POST"), timeout=60).close()
    page.find("#yes").click()
    page.expect("#confirm", "The operation failed", "version", "Nothing was changed.")
    page.find("#no").click()
    eventually(lambda: page.text("#count") == "3", "the concurrent split is shown")


def test_drain_requires_confirmation(page, real):
    page.open(real.server.address)
    leader = "#groups tbody td:nth-child(3) a"
    page.find(leader).click()
    plan(page, "drain")
    page.expect("#plan", "will move to nodes", "shown as drained")
    page.screenshot("drain")
    page.find("#no").click()
    page.expect("#panel-top", "alive")
    plan(page, "drain")
    page.find("#yes").click()
    page.expect("#plan", "is draining")
    page.find("#no").click()
    # The drain of a zone's only node first waits for the damping time.
    eventually(lambda: "drained" in page.text("#panel-top"), "the node is drained", 120)
    page.expect("#line", "started draining")
    page.screenshot("drained")
    plan(page, "undrain")
    page.find("#yes").click()
    page.expect("#plan", "Done")
    page.find("#no").click()
    page.expect("#panel-top", "alive")


def test_reports_lost_quorum(page, real):
    page.open(real.server.address)
    for number in (1, 2, 3, 4):
        real.kill(f"node-{number}")
    page.expect("#state", "All keys are unavailable")
    page.expect("#problems", "lost quorum", "nodes are unreachable", "keys are unavailable", "Since")
    page.screenshot("majority-lost", whole=True)


def test_keeps_last_state_when_nodes_and_admin_server_fail(page, real):
    page.open(real.server.address)
    groups = page.text("#count")
    real.kill("node-5")
    page.expect("#state", "Lost contact with all nodes")
    page.expect("#problems", "These addresses are unreachable", "Connection refused")
    assert "groups that still have a majority" not in page.text("#problems")
    page.expect("#nodes tbody", "127.0.0.1:")
    assert not re.search(r"Resolved.*no majority", page.text("#line"))
    page.screenshot("all-gone")
    real.kill("admin")
    page.expect("#state", "The admin server is unreachable")
    page.expect("#pulse", "Unreachable since", "showing data from")
    assert page.text("#count") == groups
    page.screenshot("admin-gone")
