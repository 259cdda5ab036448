"""Runs the EventSource recipe in Chromium, behind an nginx with default buffering."""

import json
import os
from collections.abc import Iterator

import pytest
from selenium import webdriver

from dev_cluster import send
from harness import TOP, Terminal, is_listening, until

# Records the resets and values that the page receives and each state that it shows, and counts its EventSources.
RECORDER = """
var received = [], shown = [], sources = 0;
new MutationObserver((records) => {
  const texts = records.flatMap((record) => Array.from(record.addedNodes, (node) => node.nodeValue));
  shown.push(...texts.filter((text) => text?.startsWith("{")));
}).observe(document, { childList: true, subtree: true });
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


def shown_states(browser: webdriver.Chrome) -> list[dict[str, str]]:
    return [json.loads(text) for text in browser.execute_script("return shown")]


def test_event_source_resumes_without_a_gap(terminal: Terminal, browser: webdriver.Chrome) -> None:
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
    # A resumed watch with `whole` may repeat changes, but the page must never go back to an older value.
    first_event, *changes = browser.execute_script("return received")
    assert (first_event, list(dict.fromkeys(changes))) == ("reset", [*"123456", "request"])
    modes = [state.get("config/mode", "deleted") for state in shown_states(browser)]
    assert modes == sorted(modes)


def test_a_transaction_is_never_shown_in_part(terminal: Terminal, browser: webdriver.Chrome) -> None:
    def state(digit: str) -> dict[str, str]:
        # The keys lie in two groups, and no two values fit into one event.
        return {f"config/{name}": digit * 40_000 for name in "abz"}

    def commit(digit: str) -> None:
        puts = [{"op": "put", "key": key, "value": value} for key, value in state(digit).items()]
        body = json.dumps({"then": puts}).encode()
        assert send(terminal.gateway_port, "POST", "/v1/txn", body, Content_Type="application/json")[0] == 200

    def expect(digit: str) -> None:
        until(lambda: state(digit) in shown_states(browser), f"transaction {digit}")

    port, primary, backup = terminal.spare_ports
    gateway = terminal.gateway(primary)
    start_nginx(terminal, port, primary, backup)
    commit("1")
    browser.get(f"http://127.0.0.1:{port}/")
    expect("1")
    commit("2")
    expect("2")

    # The next transaction arrives while the resumed watch catches up.
    gateway.kill()
    commit("3")
    terminal.gateway(primary)
    expect("3")
    digits = {"".join(value[0] for value in shown.values()) for shown in shown_states(browser)}
    assert digits == {"111", "222", "333"}
