"""Tests the page with a team's token on a secured cluster."""

import json

from selenium.webdriver.common.keys import Keys

from browser.conftest import Page, RealCluster, eventually
from servers import TEAM, Gateway, Team
from visitor import (
    append,
    draft,
    enter,
    expect_no_overflow,
    expect_saved,
    expect_state,
    go,
    log_in,
    names,
    review,
    save,
)

CONFIG = b'{\n  "index": "products",\n  "shards": 12,\n  "replicas": 2,\n  "refresh": "30s"\n}\n'


def test_a_team_browses_its_keys(page: Page, team: Team, other: Gateway, cluster: RealCluster) -> None:
    session = json.loads(team.call("POST", "/v1/sessions?ttl=1h"))["id"]
    team.put("search/web/leader", b"indexer-2", f"&session={session}")
    team.put("search/web/config.json", CONFIG, "&meta=application/json")
    team.put("search/web/maintenance", b"on", "&ttl=1h")
    team.fill(["search/web/synonyms/de", "search/web/synonyms/en", "search/web/jobs/1"])
    other.put("catalogue/1", b"tea")
    other.put("billing/secret", b"hidden")

    page.open(f"{team.url}/ui")
    log_in(page, "x" * 43)
    page.expect("#login", "Your token is not accepted")
    page.screenshot("keys-login")
    log_in(page, team.token)
    page.expect("#prefixes", "catalogue/", "Read only", "search/", "of 1 GiB", "of 2 keys")
    assert "billing" not in page.text("body")
    page.screenshot("keys-start")
    page.find("a[href='#/list/search/']").send_keys(Keys.ENTER)
    page.find("#rows a[href='#/list/search/web/']").send_keys(Keys.ENTER)
    page.expect("#view", "Held by indexer-2", "Expires in", "6 keys")
    assert names(page) == ["jobs/", "synonyms/", "config.json", "leader", "maintenance"]
    expect_state(page, "Live")
    page.screenshot("keys-folder")

    team.put("search/web/new", b"")
    team.call("DELETE", "/v1/kv/search/web/maintenance")
    eventually(lambda: names(page)[2:] == ["config.json", "leader", "new"], lambda: names(page))
    go(page, "key", "search/web/leader")
    page.expect("#facts", session, "User search")
    page.screenshot("keys-lock")
    team.call("DELETE", f"/v1/sessions/{session}")
    page.expect("#value", "This key does not exist")

    go(page, "key", "catalogue/1")
    page.expect("#value", "tea")
    assert not page.all("[name=edit], [name=delete]")
    page.find("#jump-to").send_keys("billing/secret", Keys.ENTER)
    page.expect("#problem", "You lack the permission")

    urls = page.run("return performance.getEntries().map((entry) => entry.name).join() + location.href")
    logs = "".join(log.read_text() for log in cluster.directory.glob("*.log"))
    assert team.token not in urls + logs + page.run("return JSON.stringify(localStorage) + document.cookie")
    page.click("#log-out")
    eventually(lambda: page.find("#token").is_displayed(), "the page asks for a token")
    assert page.run("return sessionStorage.length") == 0


def test_an_operator_sees_who_holds_a_lock(page: Page, team: Team) -> None:
    session = json.loads(team.call("POST", "/v1/sessions?ttl=1h"))["id"]
    team.put("search/lock", b"", f"&session={session}")
    page.open(f"{team.url}/ui/#/key/search/lock")
    log_in(page, team.operator_token)
    page.expect("#facts", session, "User search")


def test_writing_the_key_of_a_lock_needs_a_warning(page: Page, team: Team) -> None:
    session = json.loads(team.call("POST", "/v1/sessions?ttl=1h"))["id"]
    team.put("search/edited-lock", b"worker", f"&session={session}")
    enter(page, team, "#/key/search/edited-lock")
    append(page, "-2")
    review(page)
    page.expect("#confirm .notice", "its holder loses it", "nobody else can take it")
    page.click("#no")
    team.call("DELETE", f"/v1/sessions/{session}")
    review(page, "[name=override]")
    page.expect("#confirm .notice", "nobody can take it until you delete the key")


def test_create_and_delete_by_keyboard_on_a_phone(page: Page, team: Team) -> None:
    team.put("search/phone/" + "long-name-" * 8, CONFIG, "&ttl=1h")
    enter(page, team, "#/list/search/phone/", width=390, height=760, scheme="dark")
    page.expect("#rows", "long-name")
    expect_no_overflow(page)
    page.screenshot("keys-phone-folder")
    page.find("a[href^='#/new/']").send_keys(Keys.ENTER)
    page.find("#new-key")
    typing = ["flag", Keys.TAB, "soon", Keys.TAB, "text/plain", Keys.TAB, "on", Keys.CONTROL, Keys.ENTER]
    page.driver.switch_to.active_element.send_keys(*typing)
    page.expect("#write-problem", "time to live")
    expect_no_overflow(page)
    page.screenshot("keys-phone-new")
    page.find("#new-ttl").send_keys(Keys.BACKSPACE * 4, "2h", Keys.ENTER)
    page.expect("#confirm", "search/phone/flag", "expires after 2 h")
    page.screenshot("keys-phone-review")
    page.driver.switch_to.active_element.send_keys(Keys.TAB, Keys.ENTER)
    page.expect("#facts", "text/plain", "Expires in")
    assert team.get("search/phone/flag") == b"on"
    expect_no_overflow(page)
    page.screenshot("keys-phone-key")

    review(page, "[name=delete]")
    team.put("search/phone/flag", b"changed")
    page.click("#yes")
    page.expect("#view", "Nothing was deleted", "Does not expire")
    assert team.get("search/phone/flag") == b"changed"
    save(page, "[name=delete]")
    page.expect("#rows", "long-name")
    assert team.get("search/phone/flag") is None


def test_saving_keeps_metadata_expiry_and_session(page: Page, team: Team) -> None:
    session = json.loads(team.call("POST", "/v1/sessions?ttl=1h"))["id"]
    team.put("search/kept/bound", b"a", f"&session={session}&on_end=keep&meta=%FF")
    team.put("search/kept/expiring", b"a", "&ttl=1h&meta=text/plain")
    enter(page, team)
    go(page, "key", "search/kept/expiring")
    append(page, "b")
    review(page)
    page.expect("#confirm", "keeps its metadata and expiry")
    before = team.row("search/kept/expiring")
    page.click("#yes")
    expect_saved(page)
    after = team.row("search/kept/expiring")
    assert (after["bytes"], after["meta"]) == (2, "text/plain")
    assert 3_000_000 < after["ttl_ms"] <= before["ttl_ms"]

    go(page, "key", "search/kept/bound")
    append(page, "b")
    save(page)
    expect_saved(page)
    after = team.row("search/kept/bound")
    assert (after["bytes"], after["meta_base64"], after["session"]) == (2, "/w==", session)
    team.call("DELETE", f"/v1/sessions/{session}")
    assert team.get("search/kept/bound") == b"ab"


def test_a_conflicting_edit_overwrites_nothing(page: Page, team: Team) -> None:
    key, theirs = "search/conflict/config.json", CONFIG.replace(b"12", b"24")
    team.put(key, CONFIG, "&meta=application/json")
    enter(page, team, f"#/key/{key}")
    page.expect("#value", "products")
    page.screenshot("keys-key")
    page.click("[name=edit]")
    mine = CONFIG.decode().replace("30s", "5s")
    page.find("#draft").send_keys(Keys.CONTROL, "a", Keys.NULL, mine)
    review(page)
    assert [page.text(f"#confirm {part}").strip() for part in ("del", "ins mark")] == ['"refresh": "30s"', "5"]
    page.screenshot("keys-review")
    team.put(key, theirs)
    page.click("#yes")
    page.expect("#write-problem", "Nothing was saved")
    page.expect("#conflict ins", '"shards": 24')
    assert (team.get(key), draft(page)) == (theirs, mine)
    page.screenshot("keys-conflict")

    # Saving again is no consent to replace the other change.
    save(page)
    page.expect("#write-problem", "Nothing was saved")
    assert team.get(key) == theirs
    team.call("DELETE", f"/v1/kv/{key}")
    page.expect("#conflict", "no longer exists")
    team.put(key, theirs)
    page.expect("#conflict", "has changed")
    review(page, "[name=override]")
    page.expect("#confirm", "This replaces the other change", '"shards": 24')
    page.click("#yes")
    expect_saved(page)
    assert team.get(key) == mine.encode()

    page.run("location.hash = arguments[0]", f"#/new/{key}")
    save(page)
    page.expect("#write-problem", "The key already exists")
    assert team.get(key) == mine.encode()


def test_refusals_are_explained_and_keep_the_edit(page: Page, team: Team, other: Gateway) -> None:
    other.fill(["search-cache/1", "search-cache/2"])
    eventually(lambda: team.send("PUT", "/v1/kv/search-cache/1", b"x")[0] == 507, "the quota is measured")
    enter(page, team)
    page.expect("#prefixes", "The quota is reached")
    page.screenshot("keys-quota")
    go(page, "key", "search-cache/1")
    append(page, "y")
    save(page)
    page.expect("#write-problem", "search-cache/ has reached its storage quota", "quota is 2 keys", "Nothing was saved")

    team.set_roles('[role.search]\nread = ["search-cache/"]\n')
    save(page)
    page.expect("#write-problem", "You lack the permission", "the first copy may have been applied")
    page.screenshot("keys-forbidden")

    team.issue_token(TEAM.replace("keys = 2\nbytes = 30", "keys = 20"))
    page.expect("#login", "Log in again to continue your edit")
    assert not page.find("main").is_displayed()
    page.click("#brand")
    log_in(page, team.token)
    eventually(lambda: page.find("#draft").is_displayed(), "the edit is back")
    assert page.run("return location.hash") == "#/key/search-cache/1"
    save(page)
    expect_saved(page)
    assert team.get("search-cache/1") == b"xy"


def test_a_token_needs_consent_without_tls(page: Page, team: Team) -> None:
    page.open(f"{team.url}/ui/")
    page.run("""
        Object.defineProperty(window, "isSecureContext", { value: false });
        window.asked = 0;
        window.confirm = () => ++asked > 1;
    """)
    log_in(page, team.token)
    assert page.run("return [asked, sessionStorage.length]") == [1, 0]
    log_in(page, team.token)
    page.expect("#user", "search")
