"""Builds the manual, a searchable site that works offline, and checks its links and those of the alerts.

    python3 scripts/book.py DIRECTORY    replaces the contents of the directory

The table of contents follows the tables and lists of docs/README.md and docs/internals/README.md. Markdown files that
are not listed there come last. Other linked files of the source tree are included as plain text, under source/.
"""

import html
import os
import re
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import unquote

DOCS = Path("docs")
FRONT_PAGE = DOCS / "README.md"
INTERNALS = DOCS / "internals/README.md"
NOTICES = Path("scripts/licences/manual.md")
ALERTS = Path("k8s/chart/alerts")
# The alerts link to this address, unless the chart replaces it.
DEFAULT_URL = "http://127.0.0.1:8900/"
IMAGES = (".png", ".svg")

FENCED_CODE = r"^[ ]*(?P<fence>`{3,})(?P<language>\w*).*?^[ ]*(?P=fence)"
INLINE_CODE = r"(?P<ticks>`+)[^`].*?(?P=ticks)"
LINK = r"\[(?P<text>(?:`[^`]*`|[^]\[`])*)\]\((?P<target>[^)\s]+)\)"
# Code is matched too, so that nothing inside it is taken for a link.
MARKUP = re.compile(f"{FENCED_CODE}|{INLINE_CODE}|{LINK}", re.MULTILINE | re.DOTALL)
CONTENTS_LINE = re.compile(r"^## (?P<part>.+)|^ *(?:[|*-]|\d+\.).*?\[(?P<title>[^]]+)\]\((?P<page>[^)#:]+\.md)\)", re.M)

SETTINGS = """\
[book]
title = "Scatter"
language = "en-GB"

[build]
create-missing = false
use-default-preprocessors = false

[output.html]
no-section-label = true
smart-punctuation = false
print.enable = false
playground.runnable = false
"""


def resolve(page: Path, link: str) -> Path:
    return Path(os.path.normpath(page.parent / unquote(link))) if link else page


def place(file: Path) -> Path:
    """Returns the file's path in the book. The suffix .txt makes browsers show a file instead of downloading it."""
    path = file.relative_to(DOCS) if file.is_relative_to(DOCS) else "source" / file
    if file.name == "README.md":
        return path.with_name("index.md")
    return path if file.suffix in (".md", *IMAGES) else path.with_name(f"{path.name}.txt")


def title(page: Path) -> str:
    heading = re.search(r"^# (.+)", page.read_text(), re.MULTILINE)
    return heading[1] if heading else str(page)


class Book:
    """The sources for mdBook."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.files: set[Path] = set()
        self.errors: list[str] = []

    def add(self, file: Path) -> None:
        """Copies the file, and all that it links to."""
        if file in self.files:
            return
        self.files.add(file)
        copy = self.folder / place(file)
        copy.parent.mkdir(parents=True, exist_ok=True)
        if file.suffix == ".md":
            copy.write_text(MARKUP.sub(lambda match: self.convert(file, match), file.read_text()))
        else:
            shutil.copyfile(file, copy)

    def convert(self, page: Path, match: re.Match[str]) -> str:
        if match["language"] == "mermaid":
            return "*This diagram is in Mermaid's text notation.*\n\n" + match[0].replace("mermaid", "text", 1)
        if not match["target"] or re.match(r"[a-z]+:", match["target"]):
            return match[0]
        link, mark, anchor = match["target"].partition("#")
        file, text = resolve(page, link), match["text"]
        if (file / "README.md").exists():
            file /= "README.md"
        if not file.exists() or ".." in file.parts or file.is_absolute():
            self.errors.append(f"{page}: {link}: no such file in the source tree")
            return text
        if file.is_dir():
            return text if str(file) in text else f"{text} (`{file}/` in the source tree)"
        self.add(file)
        return f"[{text}]({os.path.relpath(place(file), place(page).parent)}{mark}{anchor})"

    def contents(self) -> Iterator[str]:
        """Yields the lines of SUMMARY.md. mdBook renders only the pages that they list, and each only once."""
        parts: dict[str, dict[Path, str]] = {}
        listed = {FRONT_PAGE}

        def enter(part: str, page: Path, name: str) -> None:
            if page in self.files and page not in listed:
                listed.add(page)
                parts.setdefault(part, {})[page] = name

        for index in (FRONT_PAGE, INTERNALS):
            part = "Contents"
            if index == INTERNALS:
                part = "Internals"
                enter(part, index, "Overview")
            for line in CONTENTS_LINE.finditer(index.read_text() if index.exists() else ""):
                if line["part"]:
                    part = f"Internals: {line['part']}" if index == INTERNALS else line["part"]
                elif (page := resolve(index, line["page"])) != INTERNALS:
                    enter(part, page, line["title"])
        for page in sorted(file for file in self.files if file.suffix == ".md"):
            enter("Further pages", page, title(page))
        yield f"[Introduction]({place(FRONT_PAGE)})"
        for part, pages in parts.items():
            yield f"\n# {part}\n"
            yield from (f"- [{name}]({place(page)})" for page, name in pages.items())


def broken_links(site: Path) -> Iterator[str]:
    pages = {page: page.read_text() for page in site.rglob("*.html")}
    anchors = {page: set(re.findall(r'<[^<>]* id="([^"]+)"', text)) for page, text in pages.items()}

    def is_broken(page: Path, link: str) -> bool:
        path, _, anchor = link.partition("#")
        target = resolve(page, path)
        return not target.is_file() or bool(anchor and unquote(anchor) not in anchors.get(target, ()))

    for page, text in pages.items():
        for link in set(map(html.unescape, re.findall(r'<(?:a|img|link|script) [^<>]*(?:href|src)="([^"]*)"', text))):
            if not re.match(r"[a-z]+:", link) and is_broken(page, link):
                yield f"{page.relative_to(site)}: {link}: no such page or heading"
    for file in ALERTS.glob("*.yaml"):
        for url in re.findall(r"runbook_url: *(\S+)", file.read_text()):
            if not url.startswith(DEFAULT_URL):
                yield f"{file}: {url}: does not start with {DEFAULT_URL}"
            elif is_broken(site / "index.html", url.removeprefix(DEFAULT_URL)):
                yield f"{file}: {url}: no such page or heading"


def main(site: Path) -> None:
    os.chdir(Path(__file__).resolve().parents[1])
    mdbook = subprocess.check_output(["scripts/tools.sh", "mdbook"], text=True).strip()
    with tempfile.TemporaryDirectory() as work:
        book = Book(Path(work, "src"))
        for page in (*sorted(DOCS.rglob("*.md")), NOTICES):
            book.add(page)
        Path(work, "src/SUMMARY.md").write_text("\n".join(book.contents()) + "\n")
        Path(work, "book.toml").write_text(SETTINGS)
        subprocess.run([mdbook, "build", "--dest-dir", site, work], env={"MDBOOK_LOG": "warn"}, check=True)
    # These files serve only hosted sites, and the second works only at a server's root.
    for name in (".nojekyll", "404.html"):
        (site / name).unlink(missing_ok=True)
    if errors := [*book.errors, *sorted(broken_links(site))]:
        sys.exit("\n".join(f"book: {error}" for error in errors))
    print(f"book: wrote {site / 'index.html'}", file=sys.stderr)


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    main(Path(sys.argv[1]).resolve())
