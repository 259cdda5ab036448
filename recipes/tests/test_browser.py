"""Runs the EventSource recipe in Chromium, behind an nginx with default buffering."""

import os
from collections.abc import Iterator

import pytest
from selenium import webdriver

from harness import TOP, Terminal, is_listening, until

# Records the resets and values that the page receives, and counts its EventSource objects.
RECORDER = """
var received = [], sources = 0;
EventSource = class extends EventSource {
  constructor(url) {
    super(url);
    sources += 1;
    this.addEventListener("reset", () => received.push("reset"));
    this.addEventListener("changes", (event) => {
      received.push(...JSON.parse(event.data).changes.map((change) => change.deleted ?? change.value));
    });
  }
};
"""


@pytest.fixture
def browser() -> Iterator[webdriver.Chrome]:
    options = webdriver.ChromeOptions()
    options.binary_location = os.environ["CHROMIUM"]
    options.arguments.extend(["--headless=new", "--no-sandbox", "--disable-dev-shm-usage"])
    with webdriver.Chrome(options, webdriver.ChromeService(os.environ["CHROMEDRIVER"])) as driver:
        driver.execute_cdp_cmd("Page.addScriptToEvaluateOnNewDocument", {"source": RECORDER})
        yield driver


def start_nginx(terminal: Terminal, port: int, primary: int, backup: int) -> None:
    site = (TOP / "recipes/browser/nginx.conf").read_text().replace("/srv/scatter", str(TOP))
    for documented, real in ((8000, port), (8080, primary), (7101, backup)):
        site = site.replace(f":{documented}", f":{real}")
    paths = "".join(f"{kind}_temp_path {kind};" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    (terminal.directory / "nginx.conf").write_text(
        "daemon off; master_process off; pid nginx.pid; error_log stderr; events {}"
        f"http {{ access_log access.log; types {{ text/html html; text/javascript js; }} {paths} {site} }}"
    )
    terminal.start(os.environ["NGINX"], "-p", terminal.directory, "-c", "nginx.conf", "-e", "stderr")
    until(lambda: is_listening(port), "nginx")


def test_event_source_resumes_without_a_gap_or_a_duplicate(terminal: Terminal, browser: webdriver.Chrome) -> None:
    def expect(text: str) -> None:
        until(lambda: browser.execute_script("return document.body.textContent") == text, text)

    def write(*values: str) -> None:
        for value in values:
            terminal.run("put", "config/mode", value)

    port, primary, backup = terminal.spare_ports
    first, second = terminal.gateway(primary), terminal.gateway(backup)
    start_nginx(terminal, port, primary, backup)
    write("1")
    browser.get(f"http://127.0.0.1:{port}/")
    expect('{"config/mode":"1"}')
    write("2")
    expect('{"config/mode":"2"}')

    first.kill()
    write("3", "4")
    expect('{"config/mode":"4"}')
    assert browser.execute_script("return sources") == 1, "the browser itself resumes, at the other gateway"

    second.child.terminate()
    second.wait()
    until(lambda: '" 502 ' in (terminal.directory / "access.log").read_text(), "a failed reconnection")
    expect("Reconnecting")
    write("5", "6")
    terminal.gateway(primary)
    expect('{"config/mode":"6"}')
    terminal.run("delete", "config/mode")
    expect("{}")
    assert browser.execute_script("return received") == ["reset", *"123456", "request"]
