"""Tests the page without authentication behind a proxy, its load on the gateway, and its setting."""

import time
from contextlib import closing

import pytest
from selenium.webdriver.common.keys import Keys

from browser.conftest import Page, RealCluster, eventually
from servers import Gateway, Proxy, Team, open_gateway
from visitor import append, draft, enter, expect_saved, expect_state, go, names, save


def test_a_proxy_with_a_path_prefix_and_an_outage(page: Page, other: Gateway, proxy: Proxy) -> None:
    other.put("proxied/mode", b"slow")
    page.open(f"{proxy.url}/ui#/list/")
    page.click("#rows a[href='#/list/proxied/']")
    page.click("#rows a[href='#/key/proxied/mode']")
    page.expect("#value", "slow")
    expect_state(page, "Live")
    assert not page.find("#log-out").is_displayed()
    proxy.go_down()
    expect_state(page, "Disconnected")
    page.screenshot("keys-disconnected")
    other.put("proxied/mode", b"fast")
    proxy.is_down = False
    page.expect("#value", "fast")
    expect_state(page, "Live")
    assert all(path.startswith(Proxy.PREFIX) for path in proxy.requests)


def test_a_proxy_that_replaces_the_host(page: Page, other: Gateway, proxy: Proxy) -> None:
    other.put("rehosted/key", b"a")
    proxy.hides_origin = True
    page.open(f"{proxy.url}/ui/#/key/rehosted/key")
    append(page, "b")
    save(page)
    expect_saved(page)
    assert other.get("rehosted/key") == b"ab"
    plain = "return fetch('../v1/txn', { method: 'POST', body: '{}' }).then((reply) => reply.status)"
    assert page.run(plain) == 403, "without the page's header, the request could be from another site"


@pytest.mark.parametrize("status", [413, 429])
def test_a_view_works_without_its_watch(page: Page, other: Gateway, proxy: Proxy, status: int) -> None:
    other.put("unwatched/key", b"")
    proxy.watch_refusal = status
    page.open(f"{proxy.url}/ui/#/list/unwatched/")
    expect_state(page, "Not live")
    assert names(page) == ["key"]


def test_a_view_works_while_all_watches_are_taken(page: Page, cluster: RealCluster) -> None:
    with open_gateway(cluster, 9090, "api.maximum_watchers=1") as gateway, closing(gateway.connect()) as rival:
        gateway.put("crowded/key", b"")
        rival.request("GET", "/v1/watch?prefix=crowded/")
        events = rival.getresponse()
        assert b"event: live\n" in events
        page.open(f"{gateway.url}/ui/#/list/crowded/")
        expect_state(page, "Not live")
        assert names(page) == ["key"]


def test_a_late_reply_does_not_leave_the_open_view(page: Page, other: Gateway) -> None:
    page.open(f"{other.url}/ui/#/new/late/first")
    page.run("""
        const send = fetch, released = new Promise((resolve) => (window.release = resolve));
        window.fetch = async (url, init) => {
            const reply = await send(url, init);
            if (!url.endsWith("/v1/txn") || "Idempotency-Key" in init.headers) return reply;
            window.isReading = true;
            return released.then(() => reply);
        };
    """)
    save(page)
    eventually(lambda: page.run("return window.isReading"), "the page reads the new key")
    go(page, "list", "late/")
    page.run("release()")
    other.put("late/second", b"")
    eventually(lambda: names(page) == ["first", "second"], lambda: page.run("return location.hash"))


def test_leaving_an_edit_needs_consent(page: Page, other: Gateway) -> None:
    other.put("unsaved/key", b"a")
    page.open(f"{other.url}/ui/#/key/unsaved/key")
    append(page, "b")
    page.run("window.asked = 0; window.confirm = () => ++asked > 1")
    page.click("#trail a")
    eventually(lambda: page.run("return asked") == 1, "the page asks")
    assert (draft(page), page.run("return location.hash")) == ("ab", "#/key/unsaved/key")
    page.click("#trail a")
    page.expect("#rows", "unsaved/")

    page.run("asked = 0; location.hash = '#/new/unsaved/'")
    page.find("#new-key").send_keys("a-name-without-a-value")
    page.click("#trail a")
    eventually(lambda: page.run("return asked") == 1, "the page asks before it discards a new key")


def test_an_unknown_outcome_is_explained_and_safe_to_retry(page: Page, other: Gateway, proxy: Proxy) -> None:
    other.put("doubt/key", b"a")
    page.open(f"{proxy.url}/ui/#/key/doubt/key")
    append(page, "b")
    # The write is applied, but its reply is lost, and the retry is refused.
    proxy.write_faults = [(True, 502), (False, 400)]
    save(page)
    page.expect("#write-problem", "The outcome is unknown")
    assert (draft(page), other.get("doubt/key")) == ("ab", b"ab")
    version = other.row("doubt/key")["version"]
    save(page)
    expect_saved(page)
    assert other.row("doubt/key")["version"] == version


def test_a_creation_with_an_unknown_outcome_is_not_blamed_on_others(page: Page, proxy: Proxy) -> None:
    page.open(f"{proxy.url}/ui/#/new/doubt/new")
    proxy.write_faults = [(True, 502), (False, 400)]
    save(page)
    page.expect("#write-problem", "The outcome is unknown")
    save(page)
    page.expect("#write-problem", "The key already exists", "Your earlier attempt may have created it")


def test_a_folder_of_100000_keys_loads_only_what_it_shows(page: Page, team: Team, other: Gateway, proxy: Proxy) -> None:
    other.fill([f"big/many/{number:06}" for number in range(100_000)])
    other.put("big/other", b"")
    team.set_roles('[role.search]\nown = ["big/"]\n')
    enter(page, team, "#/list/big/many/")
    page.expect("#view", "100,000 keys", "Page 1: 50 keys")
    page.run("sessionStorage.clear()")

    # The proxy counts the requests and their bytes.
    page.open(f"{proxy.url}/ui/")
    go(page, "list", "big/")
    assert names(page) == ["many/", "other"]
    go(page, "list", "big/many/")
    assert names(page) == [f"{number:06}" for number in range(50)]
    page.click("[name=next]")
    eventually(lambda: names(page) == [f"{number:06}" for number in range(50, 100)], lambda: names(page))
    page.click("#rows a")
    page.expect("#facts", "1 B")
    page.driver.back()
    page.expect("#paging", "Page 2")
    page.click("[name=previous]")
    page.expect("#rows", "000000")
    page.screenshot("keys-many")
    page.find("#filter").send_keys("09999", Keys.ENTER)
    eventually(lambda: names(page) == [f"{number:06}" for number in range(99_990, 100_000)], lambda: names(page))
    assert proxy.api_bytes < 200_000, "a listing of all keys has 10 MB"

    go(page, "list", "big/many/")
    proxy.requests.clear()
    started = time.monotonic()
    for number in reversed(range(100)):
        other.put(f"big/many/!{number:02}", b"")
    page.expect("#rows", "!00")
    scans = [path for path in proxy.requests if "/v1/kv?" in path]
    assert len(scans) <= time.monotonic() - started + 2, "a busy folder is loaded at most once a second"
    assert len(names(page)) == 50


def test_the_files_need_no_token_and_have_a_strict_policy(secured_gateway: Team) -> None:
    browser = {"Host": "kv.example.com", "Sec-Fetch-Site": "none"}
    for path, status in (("/ui/", 200), ("/ui/javascript/src/index.js", 200), ("/ui/biome.json", 401), ("/uix", 403)):
        with closing(secured_gateway.connect()) as connection:
            connection.request("GET", path, headers=browser)
            reply = connection.getresponse()
        assert reply.status == status, path
        if status == 200:
            policy = reply.headers["Content-Security-Policy"].split("; ")
            assert {"default-src 'none'", "script-src 'self'", "frame-ancestors 'none'"} <= set(policy)
            assert "require-trusted-types-for 'script'" in policy
            assert reply.headers["X-Content-Type-Options"] == "nosniff"


def test_the_page_can_be_turned_off(page: Page, cluster: RealCluster) -> None:
    with open_gateway(cluster, 9090, "ui.enabled=false") as gateway:
        page.driver.get(f"{gateway.url}/ui")
        page.expect("body", "turned off", "ui.enabled")
        for path in ("/ui/", "/ui/main.js", "/ui/javascript/src/index.js"):
            assert gateway.send("GET", path)[0] == 404
        gateway.put("off/key", b"the API still works")
