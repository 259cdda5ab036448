"""The page of a cluster with all security on, as the program itself serves it."""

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

    eventually(is_new, "the page is loaded anew")


def test_a_caller_logs_in_sees_its_own_orders_and_is_logged_out(page, secure):
    file, token = secure.folder / "security" / "auth.toml", secrets.token_urlsafe(32)

    def rewrite(text: str):
        file.write_text(text)
        os.kill(int((secure.folder / "admin.pid").read_text()), signal.SIGHUP)

    usual = file.read_text()
    line = f"2999-01-01 sha256:{hashlib.sha256(token.encode()).hexdigest()}"
    role = "[role.splitter]\nstatus = true\norders = ['split']\n"
    rewrite(f"{usual}{role}[who.splitter]\nroles = ['splitter']\ntokens = ['{line}']\n")
    page.look(f"https://{secure.admin}/")
    log_in(page, "wrong")
    page.see("#login", "The token is not known")
    page.picture("login")
    log_in(page, (secure.folder / "security" / "app.token").read_text().strip())
    page.see("#login", "may not see the status")
    log_in(page, token)
    page.see("header", "splitter", "Live", "Log out")
    page.find("#arcs > a").send_keys(Keys.ENTER)
    page.see("#panel-orders", "Split")
    assert [form.get_attribute("data-order") for form in page.all("form[data-order]")] == ["split"]
    page.picture("logged-in")
    assert not page.driver.get_cookies()
    assert token not in page.driver.current_url + page.run("return JSON.stringify(localStorage)")

    rewrite(usual)
    page.see("#login", "The token is not known")
    assert not page.find("main").is_displayed()
    page.find("#log-out").click()
    eventually(lambda: not page.find("#log-out").is_displayed(), "nobody is logged in")
    assert page.run("return sessionStorage.length") == 0
