"""The public items of scatter-client, read from rustdoc's pages, which include re-exported items."""

import html
import re
from collections.abc import Iterator
from pathlib import Path

# Rustdoc lists these traits, but stable Rust cannot name them.
UNSTABLE_TRAITS = re.compile(r"\b(Freeze|UnsafeUnpin|StructuralPartialEq) for")


def plain(markup: str) -> str:
    """Returns a declaration on one line, regardless of how rustdoc has wrapped or folded it."""
    markup = re.sub(r"<summary.*?</summary>|ⓘ", "", markup).replace("<div", " <div").replace("</div>", " ")
    text = " ".join(html.unescape(re.sub(r"<[^>]*>", "", markup)).split())
    # Rustdoc expands the alias `AtomicU64`, which is the name that callers use.
    text = text.replace("Atomic<u64>", "AtomicU64")
    return text.replace("( ", "(").replace(", )", ")").replace(", }", " }").rstrip(",")


def declaration_facts(text: str) -> Iterator[str]:
    if re.match(r"(pub )?(const |async )*fn ", text):
        # Callers do not see the names of parameters, and may ignore that a function is const.
        signature = re.sub(r"(\(|, )[a-z_]\w*: ", r"\1", text)
        yield from {signature, signature.replace("const fn", "fn")}
    elif text.startswith("pub const "):
        yield text.split(" = ")[0]
    elif "private fields" in text or text.startswith("#[non_exhaustive]"):
        yield re.split(r" \{|\(", text)[0]
    elif not UNSTABLE_TRAITS.search(text) and not re.match(r"impl\S* !", text):
        # The whole declaration is one fact: a new field or variant breaks struct literals and matches.
        yield text


def items(doc: Path) -> Iterator[str]:
    index = (doc / "all.html").read_text()
    for link, name in re.findall(r'<li><a href="([\w/]+\.\w+\.html)">([\w:]+)</a>', index):
        page = (doc / link).read_text().split('id="blanket-implementations"')[0]
        own, *traits = re.split(r'id="(?:deref-methods[^"]*|(?:trait|synthetic)-implementations)"', page)
        found = re.findall(r'<pre class="rust item-decl">(.*?)</pre>', own, re.DOTALL)
        found += re.findall(r'<span id="structfield\..*?<code>(.*?)</code>', own, re.DOTALL)
        found += re.findall(r'<h[34] class="code-header">(?!impl)(.*?)</h[34]>', own, re.DOTALL)
        found += re.findall(r'<h3 class="code-header">(.*?)</h3>', "".join(traits), re.DOTALL)
        for markup in found:
            yield from (f"{name}: {fact}" for fact in declaration_facts(plain(markup)))
    for name, target in re.findall(r'id="reexport\.(\w+)"><code>(.*?)</code>', (doc / "index.html").read_text()):
        yield f"{name}: {plain(target)}"
