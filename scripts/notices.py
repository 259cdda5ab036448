"""Prints the third-party notices of the given packages of the Cargo workspace in the current directory.

    python3 scripts/notices.py [PACKAGE...]    (default: those of the four programs)

The texts come from the crates' sources and the Rust toolchain. A crate without a licence text is an error, unless it
offers Apache-2.0, whose text names no copyright holder. scripts/licences/CRATE.txt supplies a missing text.
"""

import html
import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import TypedDict

SUPPLIED = Path("scripts/licences")
LICENCE_FILE = re.compile(r"(un)?licen[cs]e|copying", re.IGNORECASE)
NOTICE_FILE = re.compile(r"notice|copyright|authors|patents", re.IGNORECASE)
# Some bundled C and C++ files state their own BSD or MIT licence in a comment.
COMMENT = re.compile(r"/\*.*?\*/|(?:^//[^\n]*\n)+", re.DOTALL | re.MULTILINE)
GRANT = re.compile("Redistribution and use|Permission is hereby granted")
# Sources that are not compiled, and the GPL texts of libraries that Scatter uses under their other licence.
UNUSED = {
    "librocksdb-sys": r"snappy/|rocksdb/(COPYING|third-party/gtest|.*/range_tree/)",
    "lz4-sys": r"liblz4/(?!lib/)",
    "zstd-sys": r"zstd/COPYING",
}
INTRODUCTION = """\
Third-party notices for Scatter

Scatter's programs contain the unmodified software below. Each entry says where its source code is available. Where a
component offers a choice between the GPL and another licence, Scatter uses the other licence.

The container images also contain Debian's system libraries, whose notices are in /usr/share/doc/*/copyright, and
Mozilla's root certificates (Debian's package ca-certificates, MPL-2.0). https://snapshot.debian.org has their source
code."""


class Crate(TypedDict):
    """A package in the output of `cargo metadata`."""

    name: str
    version: str
    license: str | None
    manifest_path: str


class Notices:
    """Prints components, and each distinct text once."""

    def __init__(self) -> None:
        self.numbers: dict[str, int] = {}

    def heading(self, name: str, licence: str, source: str) -> None:
        print(f"\n{'=' * 80}\n{name}\nLicence: {licence}\nSource code: {source}")

    def text(self, label: str, text: str) -> None:
        words = " ".join(text.split())
        if words in self.numbers:
            print(f"\n--- {label}: see [text {self.numbers[words]}] above")
        else:
            self.numbers[words] = len(self.numbers) + 1
            print(f"\n--- {label} [text {self.numbers[words]}]\n\n{text.rstrip()}")


def output(*command: str) -> str:
    return subprocess.check_output(command, encoding="utf-8").strip()


def read(path: Path) -> str:
    return path.read_text(encoding="utf-8", errors="replace")


def linked_crates(packages: list[str]) -> list[Crate]:
    """Asks `cargo tree`, because `cargo metadata` resolves the features of the whole workspace."""
    selection = [f"--package={package}" for package in packages]
    tree = output("cargo", "tree", "--locked", "--edges=normal,no-proc-macro", "--prefix=none", *selection)
    linked = set(re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE))
    host = output("rustc", "--print=host-tuple")
    metadata = json.loads(output("cargo", "metadata", "--locked", "--format-version=1", f"--filter-platform={host}"))
    others = [crate for crate in metadata["packages"] if crate["id"] not in metadata["workspace_members"]]
    return [crate for crate in others if (crate["name"], crate["version"]) in linked]


def packaged_texts(crate: Crate) -> Iterator[tuple[str, str]]:
    """Yields the path and text of each notice in a crate, including those of bundled libraries."""
    root, unused = Path(crate["manifest_path"]).parent, UNUSED.get(crate["name"])
    for file in sorted(root.rglob("*")):
        path = str(file.relative_to(root))
        if file.suffix == ".rs" or not file.is_file() or (unused and re.match(unused, path)):
            continue
        if file.suffix in (".c", ".cc", ".h"):
            if GRANT.search(source := read(file)):
                yield from ((path, comment) for comment in COMMENT.findall(source) if GRANT.search(comment))
        elif (LICENCE_FILE.match(file.name) or NOTICE_FILE.match(file.name)) and read(file).strip():
            yield path, read(file)


def missing_licence(crate: Crate, documents: Path) -> str:
    supplied, licence = SUPPLIED / f"{crate['name']}.txt", crate["license"] or ""
    if supplied.exists():
        return read(supplied)
    if " AND " not in licence and "Apache-2.0" in re.split("/| OR ", licence):
        return read(documents / "licenses/Apache-2.0.txt")
    sys.exit(f"notices: {crate['name']} {crate['version']} has no licence text; save its repository's as {supplied}")


def print_crate(notices: Notices, crate: Crate, documents: Path) -> None:
    name, version, texts = crate["name"], crate["version"], list(packaged_texts(crate))
    # The licence of a bundled library does not cover the crate itself.
    if not any(LICENCE_FILE.match(path) for path, _ in texts):
        texts.insert(0, ("Licence", missing_licence(crate, documents)))
    notices.heading(f"{name} {version}", crate["license"] or "see below", f"https://crates.io/crates/{name}/{version}")
    for path, text in texts:
        notices.text(path, text)


def print_runtimes(notices: Notices, documents: Path) -> None:
    name = f"The Rust standard library of {output('rustc', '--version')}"
    notices.heading(name, "Apache-2.0 OR MIT, except as stated below", "https://github.com/rust-lang/rust")
    # The page alternates between descriptions and preformatted licence texts.
    for index, part in enumerate(re.split("</?pre>", read(documents / "COPYRIGHT-library.html"))):
        if index % 2:
            notices.text("Licence", html.unescape(part))
        else:
            lines = html.unescape(re.sub("<[^>]*>", "", part)).splitlines()
            print("", *filter(None, map(str.strip, lines)), sep="\n")
    for licence in ("Apache-2.0", "LLVM-exception", "MIT", "Unicode-3.0"):
        notices.text(licence, read(documents / f"licenses/{licence}.txt"))
    licences = ("GPL-3.0-or-later", "GCC-exception-3.1")
    notices.heading("GCC's runtime libraries, including libstdc++", " WITH ".join(licences), "https://gcc.gnu.org")
    for licence in licences:
        notices.text(licence, read(documents / f"licenses/{licence}.txt"))


def main(packages: list[str]) -> None:
    documents = Path(output("rustc", "--print=sysroot"), "share/doc/rust")
    if not (documents / "COPYRIGHT-library.html").exists():
        sys.exit(f"notices: {documents} lacks the standard library's notices; use a toolchain from rustup")
    print(INTRODUCTION)
    notices = Notices()
    for crate in linked_crates(packages):
        print_crate(notices, crate, documents)
    print_runtimes(notices, documents)


if __name__ == "__main__":
    main(sys.argv[1:] or ["scatter-node", "scatter-gateway", "scatter-admin", "scatterctl"])
