"""A browser, and clusters for it to look at."""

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

from front import Front
from made_up import Cluster

TOP = Path(__file__).parents[3]
PICTURES = TOP / os.environ.get("CARGO_TARGET_DIR", "target") / "browser"
PATIENCE = 30


def eventually(what: Callable, why: str | Callable, patience: float = PATIENCE):
    """Waits until it is true, and returns what it is then; `why` is what is missing if that does not come about."""
    end = time.monotonic() + patience
    while True:
        try:
            if found := what():
                return found
        except StaleElementReferenceException:
            pass
        assert time.monotonic() < end, why() if callable(why) else why
        time.sleep(0.05)


class Page:
    """The page in a browser window."""

    def __init__(self, driver: webdriver.Chrome):
        self.driver = driver

    def look(self, address: str, width: int = 1440, height: int = 1000, scheme: str = "light"):
        """Opens the page as somebody with such a window sees it, and waits for the first answer."""
        size = {"width": width, "height": height, "deviceScaleFactor": 1, "mobile": width < 600}
        self.driver.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
        media = [{"name": "prefers-color-scheme", "value": scheme}]
        self.driver.execute_cdp_cmd("Emulation.setEmulatedMedia", {"features": media})
        self.driver.get("about:blank")
        self.driver.get(address)
        eventually(lambda: "Asking" not in self.text("#state"), "an answer")

    def find(self, css: str) -> WebElement:
        return eventually(lambda: self.all(css), css)[0]

    def all(self, css: str) -> list[WebElement]:
        return self.driver.find_elements(By.CSS_SELECTOR, css)

    def text(self, css: str) -> str:
        return self.find(css).text

    def see(self, css: str, *texts: str):
        """Waits until all of this is to be read there."""
        eventually(lambda: all(text in self.text(css) for text in texts), lambda: f"{texts} in {self.text(css)}")

    def run(self, script: str, *arguments):
        return self.driver.execute_script(script, *arguments)

    def picture(self, name: str, whole: bool = False):
        """Keeps what is to be seen."""
        PICTURES.mkdir(parents=True, exist_ok=True)
        shot = self.driver.execute_cdp_cmd("Page.captureScreenshot", {"captureBeyondViewport": whole})
        (PICTURES / f"{name}.png").write_bytes(base64.b64decode(shot["data"]))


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
    """A page whose scripts make no mistake, and that its own policy allows all it does."""
    driver.get_log("browser")
    yield Page(driver)
    said = [entry["message"] for entry in driver.get_log("browser") if entry["source"] != "network"]
    driver.get("about:blank")
    assert not said


@pytest.fixture
def made_up() -> Iterator[Callable[[int], Front]]:
    """Serves the page with as many groups as are asked for."""
    fronts = []

    def serve(groups: int) -> Front:
        fronts.append(Front(cluster=Cluster(groups)))
        return fronts[-1]

    yield serve
    for front in fronts:
        front.stop()


class Real:
    """Some nodes, a gateway and the admin program, and the page of this source tree in front of it."""

    def __init__(self, programs: Path, folder: Path, *flags: str):
        self.folder, self.scatterctl = folder, programs / "scatterctl"
        offset = int(subprocess.check_output([TOP / "scripts/free-offset.py"]))
        command = [self.scatterctl, "dev", "--data", folder, "--ports", str(offset), *flags]
        log = folder.parent / "dev.log"
        with log.open("w") as out:
            self.process = subprocess.Popen(command, stdout=out, stderr=out, start_new_session=True)
        self.admin, self.gateway = f"127.0.0.1:{8081 + offset}", f"http://127.0.0.1:{8080 + offset}"
        eventually(lambda: self.process.poll() is not None or "Scatter is ready" in log.read_text(), log.read_text, 150)
        assert self.process.poll() is None, log.read_text()
        self.front = Front(admin=self.admin)

    def kill(self, name: str):
        os.kill(int((self.folder / f"{name}.pid").read_text()), signal.SIGKILL)

    def stop(self):
        self.front.stop()
        self.process.send_signal(signal.SIGINT)
        self.process.wait(PATIENCE)


def running(tmp_path_factory: pytest.TempPathFactory, *flags: str) -> Iterator[Real]:
    programs = Path(os.environ.get("SCATTER_PROGRAMS", TOP / "target" / "debug"))
    assert (programs / "scatterctl").exists(), f"there are no programs in {programs}: `make browser` builds them"
    cluster = Real(programs, tmp_path_factory.mktemp("cluster") / "data", *flags)
    yield cluster
    cluster.stop()


@pytest.fixture(scope="module")
def real(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Real]:
    yield from running(tmp_path_factory, "--nodes", "5")


@pytest.fixture(scope="module")
def secure(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Real]:
    yield from running(tmp_path_factory, "--nodes", "5", "--secure")


@pytest.fixture
def three(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Real]:
    yield from running(tmp_path_factory, "--nodes", "3")
