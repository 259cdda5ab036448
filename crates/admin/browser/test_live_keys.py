"""Tests that the key browser follows changes, against real clusters."""

import hashlib
import os
import secrets
import signal
import ssl
import subprocess
import time
import urllib.request

from selenium.webdriver.common.keys import Keys

from conftest import Page, RealCluster, eventually
from test_login import log_in
from test_real import put

# By default, the admin server itself may not read keys.
READING_SERVER = """
[role.page]
read = ["*"]
status = true
[who.page]
roles = ["page"]
certificate = "admin.scatter.scatter.internal"
"""


def browse(page: Page, prefix: str) -> None:
    """Lists the prefix, again if a server has not yet reloaded the auth file."""

    def is_live() -> bool:
        page.find("#keys input").send_keys(Keys.ENTER)
        eventually(lambda: page.text("#watch").startswith(("Live", "Not live")), "the watch is answered")
        return page.text("#watch") == "Live"

    page.find("#keys input").send_keys(prefix)
    eventually(is_live, lambda: page.text("#watch"))


def scatterctl(cluster: RealCluster, *words: str) -> None:
    subprocess.run([cluster.scatterctl, "--gateway", cluster.gateway, *words], check=True)


def test_keys_follow_changes_and_an_outage(page: Page, three: RealCluster) -> None:
    page.open(f"http://{three.admin}/")
    browse(page, "config")
    scatterctl(three, "put", "config/mode", "slow")
    page.find("#keys tbody button").click()
    page.expect("#keys tbody", "slow")
    scatterctl(three, "put", "config/mode", "fast")
    scatterctl(three, "put", "config/colour", "red", "--ttl", "1h")
    page.expect("#keys tbody", "fast", "config/colour")
    page.run("by('keys').scrollIntoView()")
    page.screenshot("keys-live")

    admin = int((three.directory / "admin.pid").read_text())
    os.kill(admin, signal.SIGSTOP)
    try:
        scatterctl(three, "delete", "config/colour")
        eventually(lambda: "Reconnecting" in page.text("#watch"), "the silence is noticed", 90)
    finally:
        os.kill(admin, signal.SIGCONT)
    page.expect("#keys", "Live", "Keys 1 to 1 of")

    started = time.monotonic()
    page.run("window.loads = 0; const load = loadKeys; loadKeys = () => (loads++, load())")
    for number in reversed(range(200)):
        put(three, f"config/{number:03}")
    page.expect("#keys", "config/000", "Keys 1 to 50 of")
    assert len(page.all("#keys tbody tr")) == 50
    assert page.run("return loads") <= 2 * (time.monotonic() - started) + 2, "reloads are rate-limited"


def test_watch_uses_the_token_and_ends_with_the_right(page: Page, secure: RealCluster) -> None:
    security = secure.directory / "security"
    usual, token = (security / "auth.toml").read_text() + READING_SERVER, secrets.token_urlsafe(32)

    def allow(pattern: str) -> None:
        line = f"2999-01-01 sha256:{hashlib.sha256(token.encode()).hexdigest()}"
        role = f"[role.reader]\nstatus = true\nread = ['{pattern}']\n"
        (security / "auth.toml").write_text(f"{usual}{role}[who.reader]\nroles = ['reader']\ntokens = ['{line}']\n")
        for file in (secure.directory / "admin.pid", *secure.directory.glob("node-*.pid")):
            os.kill(int(file.read_text()), signal.SIGHUP)

    allow("config/")
    page.open(f"https://{secure.admin}/", width=420, height=700)
    log_in(page, token)
    browse(page, "config")
    url = f"{secure.gateway.replace('http:', 'https:')}/v1/kv/config/mode"
    headers = {"Authorization": f"Bearer {(security / 'app.token').read_text().strip()}"}
    context = ssl.create_default_context(cafile=security / "authority.pem")
    urllib.request.urlopen(urllib.request.Request(url, b"fast", headers, method="PUT"), context=context).close()
    page.expect("#keys tbody", "config/mode")
    allow("other/")
    page.expect("#watch", "Not live", "may not")
    page.run("by('keys').scrollIntoView()")
    page.screenshot("keys-forbidden")
