"""Uses the page in Chromium."""

from browser.conftest import Page

from chirp import Chirp, compose, shown
from harness import Terminal, until

CONVERSATION = [
    ("leslie", "The parliament has a quorum again. Two legislators are still at lunch."),
    ("barbara", "Split a group in the middle of my own posts. They all came back in order."),
    ("edsger", "140 characters are plenty, provided that one thinks first."),
    ("grace", "Killed a node to see what would happen. Nothing happened. Best demo ever."),
]

# Delivers each post to the server, but loses the replies while `isLossy` is set.
LOSE_REPLIES = """
const realFetch = fetch;
window.isLossy = true;
window.fetch = async (path, options) => {
  const reply = await realFetch(path, options);
  if (isLossy && options.method === "POST") throw new TypeError("lost");
  return reply;
};
"""


def expect_timeline(page: Page, texts: list[str]) -> None:
    until(lambda: shown(page) == texts, str(texts))


def test_sign_up_find_follow_post_and_unfollow(chirp: Chirp, terminal: Terminal, page: Page) -> None:
    # The users of other tests would fill the list of people.
    terminal.run("delete", "--prefix", "chirp/", "--yes")
    chirp.sign_up("barbara", "edsger", "leslie", "nancy", "radia")
    chirp.sign_in(page, "grace")
    chirp.follow("barbara", "grace")
    chirp.follow("radia", "grace")
    texts = [text for _, text in CONVERSATION]
    for author, text in CONVERSATION[:-1]:
        page.find(f"#follow-{author}").click()
        page.expect(f"#follow-{author}", "Unfollow")
        assert page.run("return document.activeElement.id") == f"follow-{author}"
        chirp.post(author, text)
        page.expect("#timeline", text)
    compose(page, texts[-1])
    expect_timeline(page, texts)

    for name, width, height, scheme in (("chirp-phone", 360, 800, "dark"), ("chirp", 1000, 720, "light")):
        page.open(chirp.url, width, height, scheme)
        page.expect("#people", "Follows you")
        assert shown(page) == texts
        assert page.run("return document.documentElement.scrollWidth") <= width
        page.screenshot(name)

    page.find("#search").send_keys("Le")
    until(lambda: len(page.all("#people li")) == 1, "one search result")
    page.find("#follow-leslie").click()
    expect_timeline(page, texts[1:])
    page.find("#leave").click()
    page.find("#welcome:not([hidden])")
    page.screenshot("chirp-welcome")


def test_a_late_post_is_shown_in_its_place(chirp: Chirp, terminal: Terminal, page: Page) -> None:
    server = Chirp(terminal.spare_ports[1])
    process = server.start(terminal)
    chirp.sign_up("away", "ping", "pong")
    chirp.follow("away", "ping", "pong")
    chirp.post("ping", "0")
    server.sign_in(page, "away")
    expect_timeline(page, ["0"])
    process.kill()
    for number, author in enumerate(["pong", "ping"] * 2, 1):
        chirp.post(author, str(number))
    server.start(terminal)
    expect_timeline(page, list("01234"))


def test_text_stays_text(chirp: Chirp, page: Page) -> None:
    texts = ["<img src=x onerror=alert(1)></p><b>&amp;", 'a\r\n\nevent: timeline\ndata: []\n\n"\\', "🐦" * 140]
    chirp.sign_up("markup", "reader")
    chirp.follow("reader", "markup")
    chirp.sign_in(page, "reader")
    for text in texts:
        chirp.post("markup", text)
    expect_timeline(page, texts)
    page.open(chirp.url)
    expect_timeline(page, texts)


def test_a_lost_reply_is_shown_and_the_retry_posts_once(chirp: Chirp, page: Page) -> None:
    chirp.sign_up("bystander")
    chirp.sign_in(page, "unsure")
    page.run(LOSE_REPLIES)
    compose(page, "once")
    page.expect("#notice", "not known yet")
    expect_timeline(page, ["once"])
    page.screenshot("chirp-unknown")
    page.run("isLossy = false")
    page.find("#notice:empty")
    assert chirp.texts("unsure") == ["once"]

    compose(page, "x" * 141)
    page.expect("#remaining", "1 too many")
    assert not page.find("#send").is_enabled()


def test_another_origin_cannot_post(chirp: Chirp, terminal: Terminal, page: Page) -> None:
    chirp.sign_up("target")
    page.driver.get(f"http://127.0.0.1:{terminal.gateway_port}/readyz")
    script = """
    const options = { method: "POST", body: "forged", headers: { "Idempotency-Key": "1" }, mode: arguments[1] };
    return fetch(arguments[0], options).then(() => "sent", () => "blocked");
    """
    outcomes = [page.run(script, f"{chirp.url}/users/target/posts", mode) for mode in ("no-cors", "cors")]
    assert outcomes == ["sent", "blocked"]
    assert "CORS" in str(page.driver.get_log("browser"))
    assert chirp.texts("target") == []
