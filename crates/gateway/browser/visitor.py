"""What a user does on the page for keys."""

from typing import Any
from urllib.parse import quote

from selenium.webdriver.common.keys import Keys

from browser.conftest import Page, eventually
from servers import Team


def log_in(page: Page, token: str) -> None:
    eventually(lambda: page.find("#token").is_displayed(), "the page asks for a token")
    page.find("#token").send_keys(token, Keys.ENTER)


def enter(page: Page, team: Team, fragment: str = "", **window: Any) -> None:
    """Opens the page, and logs in as the team."""
    page.open(f"{team.url}/ui/{fragment}", **window)
    log_in(page, team.token)
    page.expect("#user", "search")


def go(page: Page, kind: str, key: str | bytes) -> None:
    """Follows a link, and waits until its view is live."""
    page.run("document.querySelector('#view > *')?.remove(); location.hash = arguments[0]", f"#/{kind}/{quote(key)}")
    page.find("#view h1")
    expect_state(page, "Live")


def expect_state(page: Page, state: str) -> None:
    eventually(lambda: page.text("#state").startswith(state), lambda: f"{state} in {page.text('#state')}")


def names(page: Page) -> list[str]:
    return list(page.run("return [...document.querySelectorAll('#rows td:first-child')].map((c) => c.textContent)"))


def draft(page: Page) -> str:
    return str(page.find("#draft").get_property("value"))


def append(page: Page, text: str) -> None:
    """Begins an edit, and types at the end of the value."""
    page.click("[name=edit]")
    page.find("#draft").send_keys(Keys.CONTROL, Keys.END, Keys.NULL, text)


def review(page: Page, button: str = "[name=review]") -> None:
    page.click(button)
    page.find("#confirm[open]")


def save(page: Page, button: str = "[name=review]") -> None:
    review(page, button)
    page.click("#yes")


def expect_saved(page: Page) -> None:
    eventually(lambda: not page.all("#draft"), lambda: page.text("#view"))


def expect_no_overflow(page: Page) -> None:
    assert page.run("return document.documentElement.scrollWidth") <= 390
