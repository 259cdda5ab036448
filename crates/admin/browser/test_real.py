"""The page as an operator uses it with a real cluster. The tests build on each other, the most harmful last."""

import re
import urllib.request

from selenium.webdriver.common.keys import Keys

from conftest import eventually
from front import page as document

# Headers that vary with the connection, the time or the request.
PASSING = ("connection", "date", "server", "x-request-id")


def put(real, key: str):
    request = urllib.request.Request(f"{real.gateway}/v1/kv/{key}", b"x", method="PUT")
    urllib.request.urlopen(request, timeout=10).close()


def order(page, name: str):
    """Asks for an order, and waits for its plan."""
    page.run("arguments[0].scrollIntoView()", page.find(f"form[data-order={name}]"))
    page.find(f"form[data-order={name}] button").click()
    page.see("#plan", "Users notice")


def test_the_program_serves_this_page(real):
    def plain(reply) -> tuple[str, dict]:
        text, headers = reply.read().decode(), {name.lower(): value for name, value in reply.headers.items()}
        nonce = re.search(r"nonce-([0-9a-f]{32})", headers["content-security-policy"])[1]
        kept = {name: value.replace(nonce, "") for name, value in headers.items() if name not in PASSING}
        return text.replace(nonce, ""), kept

    own, fronts = (plain(urllib.request.urlopen(address)) for address in (f"http://{real.admin}/", real.front.address))
    assert own == fronts
    assert own[0] == document("")


def test_a_split_is_seen_as_it_happens(page, real):
    for number in range(40):
        put(real, f"users/{number}")
    page.look(real.front.address)
    page.see("#state", "All is well")
    page.find("#arcs > a").send_keys(Keys.ENTER)
    page.see("#panel", "the whole ring", "Members", "leader", "up to date")
    order(page, "split")
    page.see("#plan", "is split at users/", "no request fails")
    assert page.driver.switch_to.active_element == page.find("#no"), "Enter does no harm"
    page.picture("split")
    page.find("#yes").click()
    page.see("#plan", "Done: the new group is")
    page.find("#no").click()
    eventually(lambda: page.text("#count") == "2", "two groups are drawn")
    page.see("#line", "was split; the new one is", "ordered")
    page.picture("after-split")


def test_a_key_is_found(page, real):
    page.look(real.front.address)
    page.find("#key").send_keys("users/7", Keys.ENTER)
    page.see("#found", "users/7 lies in group", "led by 127.0.0.1:", "zone")
    assert page.all("#spot > *")


def test_the_keys_of_a_partition_are_browsed(page, real):
    for key in [*(f"users/{number}" for number in range(40, 60)), "users/%3Cb%3E%FF", "users/a+b%20c", "usersx"]:
        put(real, key)
    page.look(real.front.address)
    page.find("#keys input").send_keys("users", Keys.ENTER)
    page.see("#keys .rest", "Keys 1 to 50 of users/")
    assert page.text("#keys tbody td") == "users/0"
    page.find("#keys [name=on]").click()
    page.see("#keys .rest", "Keys 51 to 62 of users/, the last")
    page.see("#keys tbody", r"users/<b>\xff", "users/a+b c")
    for row in (11, 12):
        page.find(f"#keys tbody tr:nth-child({row}) button").click()
        eventually(lambda row=row: page.text(f"#keys tbody tr:nth-child({row}) td:last-child") == "x", "its value")
    page.picture("keys")
    page.find("#keys [name=back]").click()
    page.see("#keys .rest", "Keys 1 to 50")
    page.find("#keys input").send_keys("/none", Keys.ENTER)
    page.see("#keys .rest", "No key begins with users/none")


def test_what_does_not_go_is_refused_in_words(page, real):
    page.look(real.front.address)
    page.find("#groups tbody a").click()
    page.find("form[data-order=split] input").send_keys("hex:00ff00")
    page.find("form[data-order=split] input").clear()
    page.find("form[data-order=split] input").send_keys("hex:xyz")
    page.find("form[data-order=split] button").click()
    page.see("#confirm", "This is not possible", "hexadecimal", "Nothing was changed.")
    page.picture("refused")
    page.find("#no").click()


def test_another_operator_was_faster(page, real):
    page.look(real.front.address)
    page.find("#groups tbody a").click()
    order(page, "split")
    group = page.run("return location.hash").split("/")[1]
    path = f"http://{real.admin}/v1/groups/{group}/split"
    urllib.request.urlopen(urllib.request.Request(path, b"{}", method="POST"), timeout=60).close()
    page.find("#yes").click()
    page.see("#confirm", "This was not carried out", "version", "Nothing was changed.")
    page.find("#no").click()
    eventually(lambda: page.text("#count") == "3", "what the other one did is seen")


def test_a_node_is_drained_once_that_is_confirmed(page, real):
    page.look(real.front.address)
    leader = "#groups tbody td:nth-child(3) a"
    page.find(leader).click()
    order(page, "drain")
    page.see("#plan", "other nodes", "shown as drained")
    page.picture("drain")
    page.find("#no").click()
    page.see("#panel-top", "alive")
    order(page, "drain")
    page.find("#yes").click()
    page.see("#plan", "is being emptied")
    page.find("#no").click()
    page.see("#panel-top", "drained")
    page.see("#line", "is to be emptied")
    page.picture("drained")
    order(page, "undrain")
    page.find("#yes").click()
    page.see("#plan", "Done")
    page.find("#no").click()
    page.see("#panel-top", "alive")


def test_a_lost_majority_is_told(page, real):
    page.look(real.front.address)
    for number in (1, 2, 3, 4):
        real.kill(f"node-{number}")
    page.see("#state", "No key can be served")
    page.see("#troubles", "lost the majority", "do not answer", "neither read nor written", "Since")
    page.picture("majority-lost", whole=True)


def test_what_was_known_last_stays_when_all_nodes_and_then_the_admin_program_are_gone(page, real):
    page.look(real.front.address)
    groups = page.text("#count")
    real.kill("node-5")
    page.see("#state", "No node answers any more")
    page.see("#troubles", "These addresses were asked", "Connection refused")
    assert "where a majority of each group is left" not in page.text("#troubles")
    page.see("#nodes tbody", "127.0.0.1:")
    assert not re.search(r"Over.*no majority", page.text("#line"))
    page.picture("all-gone")
    real.kill("admin")
    page.see("#state", "The admin program does not answer")
    page.see("#pulse", "No answer since", "shown is what was known at")
    assert page.text("#count") == groups
    page.picture("admin-gone")
