"""Fixtures: a headless browser, fake clusters and real clusters."""

import base64
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from selenium import webdriver
from selenium.common.exceptions import StaleElementReferenceException
from selenium.webdriver.chrome.service import Service
from selenium.webdriver.common.by import By
from selenium.webdriver.remote.webelement import WebElement

from fake_cluster import Cluster
from page_server import PageServer

TOP = Path(__file__).resolve().parents[3]
SCREENSHOTS = TOP / os.environ.get("CARGO_TARGET_DIR", "target") / "browser"
TIMEOUT = 30


def eventually(condition: Callable, message: str | Callable, timeout: float = TIMEOUT):
    """Polls `condition` and returns its first truthy result. Fails with `message` on timeout."""
    end = time.monotonic() + timeout
    while True:
        try:
            if found := condition():
                return found
        except StaleElementReferenceException:
            pass
        assert time.monotonic() < end, message() if callable(message) else message
        time.sleep(0.05)


class Page:
    """The admin page in a browser window."""

    def __init__(self, driver: webdriver.Chrome):
        self.driver = driver

    def open(self, address: str, width: int = 1440, height: int = 1000, scheme: str = "light"):
        """Opens the page with the given viewport and colour scheme, and waits for the first API response."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600}
        self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
        media = [{"name": "prefers-color-scheme", "value": scheme}]
        self.driver.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": media})
        self.driver.get("about:blank")
        self.driver.get(address)
        eventually(lambda: "Loading" not in self.text("#state"), "the page did not load")

    def find(self, css: str) -> WebElement:
        return eventually(lambda: self.all(css), css)[0]

    def all(self, css: str) -> list[WebElement]:
        return self.driver.find_elements(By.CSS_SELECTOR, css)

    def text(self, css: str) -> str:
        return self.find(css).text

    def click(self, selector: str) -> None:
        """Clicks an element, and looks it up again if the page has redrawn it meanwhile."""

        def attempt() -> bool:
            self.find(selector).click()
            return True

        eventually(attempt, f"cannot click {selector}")

    def expect(self, css: str, *texts: str):
        """Waits until the element contains all of `texts`."""
        eventually(lambda: all(text in self.text(css) for text in texts), lambda: f"{texts} in {self.text(css)}")

    def run(self, script: str, *arguments):
        return self.driver.execute_script(script, *arguments)

    def screenshot(self, name: str, whole: bool = False):
        """Saves a screenshot."""
        SCREENSHOTS.mkdir(parents=True, exist_ok=True)
        shot = self.driver.execute_cdp_cmd("Page.captureScreenshot", {"captureBeyondViewport": whole})
        (SCREENSHOTS / f"{name}.png").write_bytes(base64.b64decode(shot["data"]))


@pytest.fixture(scope="session")
def driver() -> Iterator[webdriver.Chrome]:
    options = webdriver.ChromeOptions()
    options.binary_location = os.environ.get("CHROMIUM") or shutil.which("chromium")
    for argument in ("--headless=new", "--no-sandbox", "--disable-dev-shm-usage", "--hide-scrollbars"):
        options.add_argument(argument)
    # The secure cluster uses its own root CA.
    options.accept_insecure_certs = True
    options.set_capability("goog:loggingPrefs", {"browser": "ALL"})
    service = Service(os.environ.get("CHROMEDRIVER") or shutil.which("chromedriver"))
    driver = webdriver.Chrome(options=options, service=service)
    yield driver
    driver.quit()


@pytest.fixture
def page(driver: webdriver.Chrome) -> Iterator[Page]:
    """Yields a page, and fails the test on any script error or Content Security Policy violation."""
    driver.get_log("browser")
    yield Page(driver)
    errors = [entry["message"] for entry in driver.get_log("browser") if entry["source"] != "network"]
    driver.get("about:blank")
    assert not errors


@pytest.fixture
def fake() -> Iterator[Callable[[int], PageServer]]:
    """Yields a function that serves the page for a fake cluster with the given number of groups."""
    servers = []

    def serve(groups: int) -> PageServer:
        servers.append(PageServer(cluster=Cluster(groups)))
        return servers[-1]

    yield serve
    for server in servers:
        server.stop()


class RealCluster:
    """A `scatterctl dev` cluster, with a proxy that serves the admin page from the source tree."""

    def __init__(self, programs: Path, directory: Path, *flags: str):
        self.directory, self.scatterctl = directory, programs / "scatterctl"
        offset = int(subprocess.check_output([TOP / "scripts/free-offset.py"]))
        command = [self.scatterctl, "dev", "--data", directory, "--ports", str(offset), *flags]
        log = directory.parent / "dev.log"
        with log.open("w") as out:
            self.process = subprocess.Popen(command, stdout=out, stderr=out, start_new_session=True)
        self.admin, self.gateway = f"127.0.0.1:{8081 + offset}", f"http://127.0.0.1:{8080 + offset}"
        eventually(lambda: self.process.poll() is not None or "Scatter is ready" in log.read_text(), log.read_text, 150)
        assert self.process.poll() is None, log.read_text()
        self.server = PageServer(admin=self.admin)
        self.server.ui_url = f":{8080 + offset}/ui/"

    def kill(self, name: str):
        os.kill(int((self.directory / f"{name}.pid").read_text()), signal.SIGKILL)

    def stop(self):
        self.server.stop()
        self.process.send_signal(signal.SIGINT)
        self.process.wait(TIMEOUT)


def running(tmp_path_factory: pytest.TempPathFactory, *flags: str) -> Iterator[RealCluster]:
    programs = Path(os.environ.get("SCATTER_PROGRAMS", TOP / "target" / "debug"))
    assert (programs / "scatterctl").exists(), f"no executables in {programs}: `make browser` builds them"
    cluster = RealCluster(programs, tmp_path_factory.mktemp("cluster") / "data", *flags)
    yield cluster
    cluster.stop()


@pytest.fixture(scope="module")
def real(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealCluster]:
    yield from running(tmp_path_factory, "--nodes", "5")


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealCluster]:
    yield from running(tmp_path_factory, "--nodes", "5", "--secure")


@pytest.fixture
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealCluster]:
    yield from running(tmp_path_factory, "--nodes", "3")
