"""The addresses of servers, and the credentials for them."""

import os
import re
import ssl
from collections.abc import Callable, Iterable
from contextlib import suppress
from ipaddress import IPv6Address, ip_address
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote, urlsplit

DEFAULT_PORTS = {"http": 80, "https": 443}


class Server(NamedTuple):
    host: str
    port: int
    host_header: str
    base_path: str
    tls: ssl.SSLContext | None

    def __str__(self) -> str:
        return f"{'https' if self.tls else 'http'}://{self.host_header}{self.base_path}"

    def is_local(self) -> bool:
        try:
            address = ip_address(self.host)
        except ValueError:
            # A resolver may ask DNS for any other name, even for one below localhost.
            return self.host == "localhost"
        mapped = address.ipv4_mapped if isinstance(address, IPv6Address) else None
        return (mapped or address).is_loopback or address.is_unspecified


def default_token() -> str:
    if not (file := os.environ.get("SCATTER_TOKEN_FILE")):
        return os.environ.get("SCATTER_TOKEN", "")
    # A decoding error would contain the token.
    if not (token := Path(file).read_text("utf-8-sig", errors="replace").strip()):
        raise ValueError(f"the token file {file} is empty; write a token to it, or unset SCATTER_TOKEN_FILE")
    return token


def token_source(token: str | Callable[[], str], servers: list[Server], allow_plaintext: bool) -> Callable[[], str]:
    """Returns a function that gets the current token, and raises unless every server may receive it."""
    exposed = None if allow_plaintext else next((it for it in servers if not (it.tls or it.is_local())), None)

    def current() -> str:
        text = (token() if callable(token) else token).strip()
        if not (text.isascii() and text.isprintable()):
            raise ValueError("the token must be one line of ASCII")
        if text and exposed:
            remedies = "use an https:// address, or pass allow_plaintext_token=True"
            raise ValueError(f"tokens are sent only over TLS or to localhost, not to {exposed}; {remedies}")
        return text

    return current


def parse_servers(urls: str | Iterable[str] | None, authority: str | Path | ssl.SSLContext | None) -> list[Server]:
    if urls is None:
        urls = os.environ.get("SCATTER_GATEWAY") or "http://127.0.0.1:8080"
    urls = urls.split(",") if isinstance(urls, str) else list(urls)
    if not urls:
        raise ValueError("the list of servers is empty")
    # The variable does not choose the scheme, because it may be meant for other servers.
    scheme = "https" if authority else "http"
    authority = authority or os.environ.get("SCATTER_AUTHORITY") or None
    # Loading the system's CAs is slow.
    tls = _tls_context(authority) if authority or any("https://" in url.lower() for url in urls) else None
    return list(dict.fromkeys(_parse(url.strip(), scheme, tls) for url in urls))


def _tls_context(authority: str | Path | ssl.SSLContext | None) -> ssl.SSLContext:
    try:
        tls = authority if isinstance(authority, ssl.SSLContext) else ssl.create_default_context(cafile=authority)
    except OSError as error:
        raise ValueError(f"cannot load root CAs from {authority}: {error}") from error
    tls.set_alpn_protocols(["http/1.1"])
    return tls


def _parse(text: str, default_scheme: str, tls: ssl.SSLContext | None) -> Server:
    # Errors and logs show the URL.
    if "@" in text:
        raise ValueError("a server URL must not contain credentials; use `token`")
    with suppress(ValueError):
        url = urlsplit(text if "://" in text else f"{default_scheme}://{text}")
        host = (url.hostname or "").encode("idna").decode()
        if url.scheme in DEFAULT_PORTS and re.fullmatch(r"[\w.:%-]+", host) and not (url.query or url.fragment):
            port = DEFAULT_PORTS[url.scheme] if url.port is None else url.port
            header = (f"[{host}]" if ":" in host else host) + ("" if port == DEFAULT_PORTS[url.scheme] else f":{port}")
            path = quote(url.path.rstrip("/"), safe="/%:;,=+")
            return Server(host, port, header, path, tls if url.scheme == "https" else None)
    raise ValueError(f"{text!r} is not a server URL such as http://127.0.0.1:8080")
