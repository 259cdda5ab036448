"""Tests of login and permissions against a real admin server with TLS and authentication."""

import hashlib
import itertools
import json
import os
import secrets
import signal
import ssl
from http.client import HTTPResponse
from urllib.error import HTTPError
from urllib.request import Request, urlopen

from selenium.common.exceptions import WebDriverException
from selenium.webdriver.common.keys import Keys

from conftest import RealCluster, eventually

# By default, the admin server itself may not read keys.
READING_SERVER = """
[role.page]
read = ["*"]
status = true
[who.page]
roles = ["page"]
certificate = "admin.scatter.scatter.internal"
"""
# An idle watch sends a few lines every 3 s, so its socket never times out.
MAX_WATCH_LINES = 60


def log_in(page, token: str):
    eventually(lambda: page.find("#token").is_displayed(), "the page asks for a token")
    page.run("window.isOld = true")
    page.find("#token").send_keys(token, Keys.ENTER)

    def is_new() -> bool:
        try:
            return page.run("return !window.isOld && document.readyState === 'complete'")
        except WebDriverException:
            return False

    eventually(is_new, "the page reloads")


def test_login_shows_permitted_operations_until_revoked(page, secure):
    file, token = secure.directory / "security" / "auth.toml", secrets.token_urlsafe(32)

    def rewrite(text: str):
        file.write_text(text)
        os.kill(int((secure.directory / "admin.pid").read_text()), signal.SIGHUP)

    usual = file.read_text()
    line = f"2999-01-01 sha256:{hashlib.sha256(token.encode()).hexdigest()}"
    role = "[role.splitter]\nstatus = true\norders = ['split']\n"
    rewrite(f"{usual}{role}[who.splitter]\nroles = ['splitter']\ntokens = ['{line}']\n")
    page.open(f"https://{secure.admin}/")
    log_in(page, "wrong")
    page.expect("#login", "The token is not known")
    page.screenshot("login")
    log_in(page, (secure.directory / "security" / "app.token").read_text().strip())
    page.expect("#login", "may not see the status")
    log_in(page, token)
    page.expect("header", "splitter", "Live", "Log out")
    page.find("#arcs > a").send_keys(Keys.ENTER)
    page.expect("#panel-actions", "Split")
    assert [form.get_attribute("data-action") for form in page.all("form[data-action]")] == ["split"]
    page.screenshot("logged-in")
    assert not page.driver.get_cookies()
    assert token not in page.driver.current_url + page.run("return JSON.stringify(localStorage)")

    rewrite(usual)
    page.expect("#login", "The token is not known")
    assert not page.find("main").is_displayed()
    page.find("#log-out").click()
    eventually(lambda: not page.find("#log-out").is_displayed(), "the user is logged out")
    assert page.run("return sessionStorage.length") == 0


def test_a_watch_ends_when_the_permission_is_revoked(secure: RealCluster) -> None:
    security, token = secure.directory / "security", secrets.token_urlsafe(32)
    usual = (security / "auth.toml").read_text() + READING_SERVER
    context = ssl.create_default_context(cafile=security / "authority.pem")

    def allow(prefix: str) -> None:
        line = f"2999-01-01 sha256:{hashlib.sha256(token.encode()).hexdigest()}"
        role = f"[role.reader]\nstatus = true\nread = ['{prefix}']\n"
        (security / "auth.new").write_text(f"{usual}{role}[who.reader]\nroles = ['reader']\ntokens = ['{line}']\n")
        (security / "auth.new").replace(security / "auth.toml")
        for file in (secure.directory / "admin.pid", *secure.directory.glob("node-*.pid")):
            os.kill(int(file.read_text()), signal.SIGHUP)

    def watch() -> HTTPResponse | None:
        """Returns a live watch, or None if a server has not yet reloaded the auth file."""
        headers = {"Authorization": f"Bearer {token}"}
        request = Request(f"https://{secure.admin}/v1/watch?prefix=config/", headers=headers)
        try:
            events: HTTPResponse = urlopen(request, timeout=30, context=context)
        except HTTPError:
            return None
        return events if b"event: live\n" in itertools.islice(events, MAX_WATCH_LINES) else None

    allow("config/")
    with eventually(watch, "the watch is live") as events:
        headers = {"Authorization": f"Bearer {(security / 'app.token').read_text().strip()}"}
        url = f"{secure.gateway.replace('http:', 'https:')}/v1/kv/config/mode"
        urlopen(Request(url, b"fast", headers, method="PUT"), timeout=30, context=context).close()
        assert any(b'"config/mode"' in line for line in itertools.islice(events, MAX_WATCH_LINES))
        allow("other/")
        assert b"event: closed\n" in itertools.islice(events, MAX_WATCH_LINES)
        problem = json.loads(events.read().partition(b"data: ")[2].splitlines()[0])
    assert (problem["status"], problem["retryable"]) == (403, False)
    assert "reader" in problem["detail"]
