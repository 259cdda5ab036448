"""Sends requests with retries and failover, and decides whether a failed write may have been applied."""

import os
import random
import ssl
import sys
import time
import uuid
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import NamedTuple

import httpx

from ._errors import RefusedError, UnavailableError, UnknownOutcomeError
from ._rows import Json, milliseconds

# Servers remember an idempotency key for ten minutes. The other half allows for lock waits and delayed requests.
MAX_TIMEOUT = 300.0
MAX_BACKOFF = 1.0
MAX_IDLE_CONNECTIONS = 64
# The server gets this share of an attempt's time, so that its verdict arrives before the client hangs up.
SERVER_SHARE = 0.9
PROBLEM_PREFIX = "urn:scatter:problem:"
# These errors are stored under the idempotency key, so they are the outcome of all attempts.
RECORDED_ERRORS = ("condition-failed", "add-failed")


def now() -> float:
    """A monotonic clock. On Linux it includes time in suspension, during which sessions and records expire."""
    if sys.platform == "linux":
        return time.clock_gettime(time.CLOCK_BOOTTIME)
    return time.monotonic()


def backoff(failures: int) -> float:
    return random.uniform(0.5, 1) * min(MAX_BACKOFF, 0.01 * 2.0 ** min(failures, 10))


class Failure(NamedTuple):
    """What is known about one failed attempt."""

    error: Exception
    is_retryable: bool
    may_have_applied: bool
    retry_after: float = 0

    @staticmethod
    def of_connection(error: httpx.RequestError) -> "Failure":
        return Failure(error, True, not isinstance(error, httpx.ConnectError | httpx.ConnectTimeout))

    @staticmethod
    def of_problem(problem: Json) -> "Failure":
        error = RefusedError(problem["status"], problem["type"].removeprefix(PROBLEM_PREFIX), problem["detail"])
        is_unknown = problem.get("outcome", "unknown" if error.status >= 500 else "") == "unknown"
        return Failure(error, problem["retryable"] or is_unknown, is_unknown)

    @staticmethod
    def of_reply(reply: httpx.Response) -> "Failure":
        # A proxy may have forwarded the request before it gave up.
        status = reply.status_code
        is_unknown = status >= 500 or status == 408
        failure = Failure(RefusedError(status, "", reply.text[:200]), is_unknown or status == 429, is_unknown)
        with suppress(ValueError, KeyError, TypeError):
            if str(reply.json()["type"]).startswith(PROBLEM_PREFIX):
                failure = Failure.of_problem(reply.json())
        delay = reply.headers.get("Retry-After", "")
        return failure._replace(retry_after=min(float(delay), MAX_TIMEOUT) if delay.isdecimal() else 0)


class Transport:
    """Uses one server until it fails, and then the next."""

    def __init__(
        self,
        servers: Sequence[str],
        token: Callable[[], str],
        tls: ssl.SSLContext,
        timeout: float,
        attempt_timeout: float,
    ) -> None:
        if not (0 < timeout <= MAX_TIMEOUT and attempt_timeout > 0):
            raise ValueError(
                f"timeouts must be positive, and at most {MAX_TIMEOUT:g} s because idempotency keys expire"
            )
        if not servers:
            raise ValueError("the list of servers is empty")
        self.servers = list(dict.fromkeys(_base_url(server.strip()) for server in servers))
        self.server = self.servers[0]
        self.token, self.timeout, self.attempt_timeout = token, timeout, attempt_timeout
        self._tls = tls
        self._open_pool()

    def _open_pool(self) -> None:
        # Each thread or watch uses one connection. With a limit, watches could block keep-alives.
        limits = httpx.Limits(max_connections=None, max_keepalive_connections=MAX_IDLE_CONNECTIONS)
        self._http = httpx.Client(verify=self._tls, limits=limits, trust_env=False)
        self._process = os.getpid()

    @property
    def http(self) -> httpx.Client:
        """This process's connections. On inherited ones, a forked child could receive its parent's replies."""
        if self._process != os.getpid():
            self._open_pool()
        return self._http

    def credentials(self) -> dict[str, str]:
        token = self.token().strip()
        if not (token.isascii() and token.isprintable()):
            raise ValueError("the token must be one line of ASCII")
        return {"Authorization": f"Bearer {token}"} if token else {}

    def fail_over(self, server: str, failure: Failure, untrusted: set[str]) -> None:
        """Moves on from `server`. Raises if a retry cannot help. `untrusted` collects rejected certificates."""
        if not failure.is_retryable:
            raise failure.error
        if self.server == server:
            self.server = self.servers[(self.servers.index(server) + 1) % len(self.servers)]
        if "CERTIFICATE_VERIFY_FAILED" in str(failure.error):
            untrusted.add(server)
            if len(untrusted) == len(self.servers):
                raise UnavailableError(f"{server} is not trusted; check `authority`: {failure.error}")

    def call(
        self,
        method: str,
        path: str,
        body: bytes | None = None,
        *,
        headers: dict[str, str] | None = None,
        is_write: bool = False,
        timeout: float | None = None,
        attempt_timeout: float = MAX_TIMEOUT,
        wait: float = 0,
    ) -> httpx.Response:
        """Repeats a request until it succeeds. `wait` is the extra time that each attempt of a long poll needs."""
        timeout = self.timeout if timeout is None else timeout
        deadline = now() + timeout + wait
        # An attempt just before the deadline would turn a clean failure into an unknown outcome.
        last_start = deadline - min(1, timeout / 10)
        headers = dict(headers or {})
        if is_write:
            headers["Idempotency-Key"] = str(uuid.uuid4())
        failures, is_in_doubt, cause = 0, False, "no time was left"
        untrusted: set[str] = set()
        try:
            while True:
                # The token function may be slow, so the clock is read after it.
                server, credentials, start = self.server, self.credentials(), now()
                if start >= last_start:
                    break
                limit = min(self.attempt_timeout, attempt_timeout, deadline - start)
                # The header would have to include the wait, which can exceed the server's maximum timeout.
                if not wait:
                    headers["Request-Timeout"] = f"{milliseconds(limit * SERVER_SHARE)}ms"
                limits = httpx.Timeout(limit, read=wait + limit)
                try:
                    reply = self.http.request(
                        method, server + path, content=body, headers=headers | credentials, timeout=limits
                    )
                    if reply.is_success:
                        return reply
                    failure = Failure.of_reply(reply)
                except httpx.RequestError as error:
                    failure = Failure.of_connection(error)
                # A later "not applied" describes only its own attempt, so it never clears the doubt.
                is_in_doubt |= is_write and failure.may_have_applied
                self.fail_over(server, failure, untrusted)
                failures, cause = failures + 1, f"{server}: {failure.error}"
                delay = failure.retry_after + backoff(failures)
                if now() + delay >= last_start:
                    break
                time.sleep(delay)
            raise UnavailableError(f"no attempt succeeded within {timeout:g} s ({cause})")
        except Exception as error:
            if is_in_doubt and not (isinstance(error, RefusedError) and error.kind in RECORDED_ERRORS):
                raise UnknownOutcomeError(f"the write may have been applied: {error}") from error
            raise


def _base_url(server: str) -> str:
    # Errors and logs show the URL.
    if "@" in server:
        raise ValueError("a server URL must not contain credentials; use `token`")
    with suppress(httpx.InvalidURL):
        url = httpx.URL(server if "://" in server else f"http://{server}")
        if url.scheme in ("http", "https") and url.host and not (url.query or url.fragment):
            return str(url).rstrip("/")
    raise ValueError(f"{server!r} is not a server URL such as http://127.0.0.1:8080")
