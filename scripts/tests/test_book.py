"""Builds a small manual with the real mdBook."""

import re
import subprocess
from pathlib import Path

import pytest

FRONT_PAGE = """# Manual

## Start

| Page | Contents |
| --- | --- |
| [Guide](how-to/guide.md) | See also the [runbooks](runbooks.md) |

## Operate

- [Runbooks](runbooks.md)
- [Internals](internals/README.md)
"""
ALERT = "runbook_url: http://127.0.0.1:8900/runbooks.html#no-leader\n"


def write(name: str, text: str) -> None:
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(text)


def build(code: int = 0) -> str:
    done = subprocess.run(["python3", "-B", "scripts/book.py", "site"], capture_output=True, text=True, check=False)
    assert done.returncode == code, done.stderr
    return done.stderr


@pytest.fixture(autouse=True)
def pages(request: pytest.FixtureRequest) -> None:
    request.getfixturevalue("repository")
    write("LICENSE", "The licence.\n")
    write("docs/README.md", FRONT_PAGE)
    write("docs/how-to/guide.md", "# Guide\n")
    write("docs/runbooks.md", "# Runbooks\n\n## No leader\n")
    write("docs/internals/README.md", "# Internals\n\n## Protocols\n\n1. [Reads](reads.md)\n")
    write("docs/internals/reads.md", "# Reads\n")
    write("docs/unlisted.md", "# Unlisted\n")
    write("k8s/chart/alerts/rules.yaml", ALERT)


def test_the_contents_follow_both_indexes_and_omit_no_page() -> None:
    build()
    contents = Path("site/toc.html").read_text().split("<body")[1]
    assert " / ".join(re.findall(r">([A-Z][^<]*)<", contents)) == (
        "Introduction / Start / Guide / Operate / Runbooks / Internals / Overview / Internals: Protocols / Reads / "
        "Further pages / Unlisted / Licences of this manual"
    )


def test_links_into_the_source_tree_work_and_code_is_unchanged() -> None:
    write("crates/a/lib.rs", "fn main() {}\n")
    links = "[file](../../crates/a/lib.rs), [folder](../../crates/a), `[a](b)`\n\n```sh\n[c](d)\n```\n"
    write("docs/how-to/guide.md", f"# Guide\n\n{links}\n```mermaid\ngraph TD\n```\n")
    build()
    page = Path("site/how-to/guide.html").read_text()
    for text in ('href="../source/crates/a/lib.rs.txt"', "folder (<code>crates/a/</code>", "[a](b)", "[c](d)"):
        assert text in page
    assert '"language-text">graph TD' in page
    assert Path("site/source/crates/a/lib.rs.txt").read_text() == "fn main() {}\n"


@pytest.mark.parametrize(
    ("file", "text", "error"),
    [
        ("docs/unlisted.md", "[a](gone.md)", "gone.md: no such file"),
        ("docs/unlisted.md", "[a](runbooks.md#gone)", "#gone: no such page or heading"),
        ("docs/runbooks.md", "## Renamed", "#no-leader: no such page or heading"),
        ("k8s/chart/alerts/rules.yaml", "runbook_url: docs/runbooks.md#no-leader", "does not start with"),
    ],
)
def test_a_dead_link_fails_the_build(file: str, text: str, error: str) -> None:
    write(file, text)
    assert error in build(code=1)


def test_every_bundled_script_has_a_notice() -> None:
    build()
    own = {"book", "searcher", "searchindex", "toc"}
    bundled = {file.name.split("-")[0] for file in Path("site").glob("*.js")} - own
    assert bundled == set(re.findall(r"\| \[(\w+)\.js\]", Path("scripts/licences/manual.md").read_text()))
