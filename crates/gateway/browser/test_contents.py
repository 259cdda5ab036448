"""Tests that unusual keys and values are shown as text, and are saved exactly."""

from pathlib import Path

from selenium.webdriver.common.keys import Keys

from browser.conftest import Page, eventually
from servers import Gateway, Team
from visitor import append, draft, enter, expect_saved, go, names, review, save

MARKUP = "<img src=x onerror=alert(1)><b id=planted>"


def test_markup_and_bytes_in_keys_stay_text(page: Page, team: Team, other: Gateway) -> None:
    shown = {
        b" %41+#?&": r"\x20%41+#?&",
        b"..": "..",
        MARKUP.encode(): MARKUP,
        b"\\xff": r"\\xff",
        "a\n\u202eb".encode(): r"a\n\xe2\x80\xaeb",
        b"\xff\x00": r"\xff\x00",
    }
    for name in shown:
        other.put(b"odd/" + name, b"value of " + name.hex().encode())
    other.put(f"odd/{MARKUP}/inner", MARKUP.encode(), "&meta=%3Cb%20id%3Dplanted%3E")
    team.set_roles('[role.search]\nown = ["odd/"]\n')
    enter(page, team)
    for row, (name, text) in enumerate(shown.items(), 2):
        go(page, "list", "odd/")
        assert names(page) == [f"{MARKUP}/", *shown.values()]
        assert not page.all("img, #planted")
        page.click(f"#rows tr:nth-child({row}) a")
        page.expect("#value", f"value of {name.hex()}")
        assert page.find("h1:has(.name)").get_property("textContent") == f"odd/{text}"
    page.find("#jump-to").send_keys(r"odd/\\xff", Keys.ENTER)
    page.expect("#value", "value of " + b"\\xff".hex())

    go(page, "key", f"odd/{MARKUP}/inner")
    page.expect("main", f"{MARKUP}/inner", "<b id=planted>")
    append(page, "<img>")
    review(page)
    page.expect("#confirm ins", f"{MARKUP}<img>")
    assert not page.all("img, #planted")
    page.click("#yes")
    expect_saved(page)


def test_a_stray_blank_in_a_name_is_visible(page: Page, other: Gateway) -> None:
    other.fill(["blank/a b", "blank/mode", "blank/mode\u00a0"])
    page.open(f"{other.url}/ui/#/new/blank/")
    page.find("#new-key").send_keys("mode ")
    review(page)
    page.expect("#confirm", r"blank/mode\x20", "The name has a stray blank")
    page.click("#yes")
    page.expect("#value", "The value is empty")
    go(page, "list", "blank/")
    assert names(page) == ["a b", "mode", r"mode\x20", r"mode\xc2\xa0"]


def test_formatting_json_changes_only_white_space(page: Page, other: Gateway) -> None:
    stored = r'{"b":12345678901234567890,"1":[1.0,{ }],"b":"\u0041\", [ ]"}'
    lines = ["{", '  "b": 12345678901234567890,', '  "1": [', "    1.0,", "    {}", "  ],", r'  "b": "\u0041\", [ ]"']
    formatted = "\n".join([*lines, "}"])
    other.put("json/compact", stored.encode())
    page.open(f"{other.url}/ui/#/key/json/compact")
    page.expect("#value", "formatted for display")
    assert page.run("return document.querySelector('#value pre').textContent") == formatted
    page.click("[name=raw]")
    page.expect("#value", stored)
    page.click("[name=edit]")
    assert draft(page) == stored
    page.click("[name=format]")
    save(page)
    expect_saved(page)
    assert other.get("json/compact") == formatted.encode()


def test_breaking_json_needs_consent(page: Page, other: Gateway) -> None:
    other.put("json/valid", b'{"refresh":"30s"}')
    page.open(f"{other.url}/ui/#/key/json/valid")
    append(page, " ")
    page.expect("#validity", "Valid JSON")
    review(page)
    assert page.text("#yes") == "Save"
    page.click("#no")
    eventually(lambda: not page.find("#draft").get_property("readOnly"), "the review ends")
    page.find("#draft").send_keys(Keys.CONTROL, Keys.END, Keys.NULL, "oops")
    page.expect("#validity", "Not valid JSON")
    review(page)
    page.expect("#confirm", "This replaces valid JSON with invalid JSON", "Save invalid JSON")
    page.screenshot("keys-invalid-json")
    page.click("#yes")
    expect_saved(page)
    assert other.get("json/valid") == b'{"refresh":"30s"} oops'


def test_an_edit_changes_only_what_was_typed(page: Page, other: Gateway) -> None:
    values = {
        b"crlf": (b"a\r\nb\r\n", b"z\r\n"),
        b"bom": (b"\xef\xbb\xbf\xef\xbb\xbfa\\x41\n", b"z\n"),
        b"mixed": (b"\na\r\nb\nc\rd\\r", b"z\n"),
        b"binary\xfe": (bytes(range(256)) + "\u00e9\U0001f600\ufffd".encode() + b"\xed\xa0\x80\xc3", b"z\n"),
    }
    page.open(f"{other.url}/ui/")
    for name, (value, added) in values.items():
        key = b"exact/" + name
        other.put(key, value)
        go(page, "key", key)
        if name.startswith(b"binary"):
            page.expect("#value", "0000  00 01 02", "Binary data")
            page.screenshot("keys-binary")
        append(page, "")
        page.click("[name=review]")
        page.expect("#write-problem", "There is nothing to save")
        page.find("#draft").send_keys(Keys.CONTROL, Keys.END, Keys.NULL, "z\n")
        save(page)
        expect_saved(page)
        assert other.get(key) == value + added


def test_a_change_in_a_very_long_line_is_visible(page: Page, other: Gateway) -> None:
    value = b"0123456 " * ((1 << 17) - 1)
    other.put("large/line", value)
    page.open(f"{other.url}/ui/#/key/large/line")
    append(page, "!")
    review(page)
    assert page.text("#confirm ins mark") == "!"
    assert len(page.text("#confirm")) < 1000
    page.click("#yes")
    expect_saved(page)
    assert other.get("large/line") == value + b"!"


def test_the_largest_value_is_previewed_and_downloaded(page: Page, other: Gateway, tmp_path: Path) -> None:
    value = bytes(range(256)) * (1 << 15)
    other.put("large/blob", value, "&ttl=1h")
    page.open(f"{other.url}/ui/#/key/large/blob")
    page.expect("#facts", "8 MiB", "Expires in")
    page.click("[name=preview]")
    page.expect("#value figcaption", "The first 4 KiB of 8 MiB", "Too large to edit")
    assert not page.all("[name=edit]")
    page.driver.execute_cdp_cmd("Browser.setDownloadBehavior", {"behavior": "allow", "downloadPath": str(tmp_path)})
    page.click("[name=download]")
    eventually(lambda: [file.stat().st_size for file in tmp_path.glob("blob")] == [len(value)], "the download")
    assert (tmp_path / "blob").read_bytes() == value
