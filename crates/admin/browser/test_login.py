"""Tests of login and permissions against a real admin server with TLS and authentication."""

import hashlib
import os
import secrets
import signal

from selenium.common.exceptions import WebDriverException
from selenium.webdriver.common.keys import Keys

from conftest import eventually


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
