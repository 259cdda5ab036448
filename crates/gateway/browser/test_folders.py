"""Tests the previews, sizes and order of a listing, and the deletion of a folder."""

from browser.conftest import Page, eventually
from servers import Gateway, Proxy, Team
from visitor import enter, expect_state, go, names, review, save


def column(page: Page, number: int) -> list[str]:
    cells = f"[...document.querySelectorAll('#rows td:nth-child({number})')]"
    return list(page.run(f"return {cells}.map((cell) => cell.textContent)"))


def test_a_listing_previews_short_values_and_measures_folders(page: Page, other: Gateway, proxy: Proxy) -> None:
    other.fill(["shown/inner/1", "shown/inner/2"])
    values = {"binary": b"\0", "large": b"x" * 500_000, "long": b"y" * 101, "markup": b"<b id=planted>\n  bold"}
    for name, value in values.items():
        other.put(f"shown/{name}", value)
    page.open(f"{proxy.url}/ui/#/list/shown/")
    expected = ["2 keys", "Binary data", "", "y" * 100 + "\u2026", "<b id=planted> bold"]
    eventually(lambda: column(page, 2) == expected, lambda: column(page, 2))
    assert column(page, 4)[0].endswith(" B")
    assert not page.all("#planted")
    page.screenshot("keys-previews")
    other.put("shown/markup", b"changed")
    page.expect("#rows", "changed")
    assert proxy.api_bytes < 100_000, "the large value is not read"


def test_a_folder_is_listed_in_reverse(page: Page, other: Gateway) -> None:
    jobs = [f"{number:02}" for number in range(60)]
    other.fill([f"reversed/{job}" for job in jobs])
    page.open(f"{other.url}/ui/#/list/reversed/")
    page.click("[name=reverse]")
    eventually(lambda: names(page) == jobs[:9:-1], lambda: names(page))
    page.click("[name=next]")
    eventually(lambda: names(page) == jobs[9::-1], lambda: names(page))
    page.click("[name=previous]")
    eventually(lambda: names(page) == jobs[:9:-1], lambda: names(page))
    page.click("[name=reverse]")
    eventually(lambda: names(page) == jobs[:50], lambda: names(page))


def test_a_folder_is_deleted_after_confirmation(page: Page, team: Team) -> None:
    team.fill(["search/old/1", "search/old/inner/2", "search/older"])
    enter(page, team, "#/list/search/old/")
    page.expect(".usage", "2 keys")
    expect_state(page, "Live")
    review(page, "[name=delete-folder]")
    page.expect("#confirm", "search/old/", "2 keys", "cannot undo")
    page.screenshot("keys-delete-folder")
    page.click("#no")
    assert team.get("search/old/1") == b"x"
    save(page, "[name=delete-folder]")
    page.expect("#paging", "No key begins with")
    assert [team.get(f"search/{name}") for name in ("old/1", "old/inner/2", "older")] == [None, None, b"x"]

    # Neither a filtered listing nor a read-only folder offers the button.
    for prefix in ("search/old", "catalogue/"):
        go(page, "list", prefix)
        assert not page.all("[name=delete-folder]")
