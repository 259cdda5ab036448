"""Runs the commands of docs/how-to/spot-instances.md against imitations of the providers' metadata services.

Stubs record the calls of `scatterctl` and `systemctl`. A process test covers the drain itself.
"""

import json
import re
import shutil
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from harness import TOP, Process, until

PAGE = (TOP / "docs/how-to/spot-instances.md").read_text()
LOOPBACK = "127.0.0.1"
VM = "pool_1"
CALLS = [f"drain n1 --until-restart --wait --yes at http://{LOOPBACK}:8081", "stop scatter-node"]

Reply = tuple[int, str]
HANG: Reply = (0, "never answers")
DISCONNECT: Reply = (0, "closes the connection")
ERRORS = [(503, "<html>TRUE: the request will terminate</html>"), DISCONNECT]


@dataclass(frozen=True)
class Provider:
    """A metadata service. A poll asks for the `first` resource, if there is one, and then for `path`."""

    address: str
    path: str
    header: tuple[str, str]
    unauthorized: int
    quiet: list[Reply]
    notices: list[str]
    first: tuple[str, tuple[str, str], str] | None = None
    """The request, its required header, and the reply."""


def action(name: str) -> str:
    return json.dumps({"action": name, "time": "2030-01-01T00:02:00Z"})


def events(*pairs: tuple[str, list[str]]) -> str:
    listed = [{"EventType": kind, "Resources": names, "EventStatus": "Scheduled"} for kind, names in pairs]
    return json.dumps({"DocumentIncarnation": len(listed), "Events": listed})


PROVIDERS = {
    "Amazon EC2": Provider(
        address="169.254.169.254",
        first=("PUT /latest/api/token", ("X-aws-ec2-metadata-token-ttl-seconds", "[0-9]{1,4}"), "dG9rZW4="),
        path="/latest/meta-data/spot/instance-action",
        header=("X-aws-ec2-metadata-token", "dG9rZW4="),
        unauthorized=401,
        quiet=[HANG, (200, action("hibernate")), (404, "<html>404 - Not Found</html>")],
        notices=[action("terminate"), action("stop").replace(" ", "")],
    ),
    "Compute Engine": Provider(
        address="metadata.google.internal",
        path="/computeMetadata/v1/instance/preempted",
        header=("Metadata-Flavor", "Google"),
        unauthorized=403,
        quiet=[HANG, (200, "FALSE")],
        notices=["TRUE"],
    ),
    "Azure": Provider(
        address="169.254.169.254",
        first=("GET /metadata/instance/compute/name?api-version=2021-02-01&format=text", ("Metadata", "true"), VM),
        path="/metadata/scheduledevents?api-version=2020-07-01",
        header=("Metadata", "true"),
        unauthorized=400,
        quiet=[(200, events()), (200, events(("Freeze", [VM]), ("Preempt", [f"{VM}0", "pool"])))],
        notices=[events(("Freeze", ["pool_2"]), ("Preempt", ["pool_2", VM]))],
    ),
}


@dataclass
class Service:
    """Answers the polls with `replies` in turn, and repeats the last one."""

    provider: Provider
    replies: list[Reply]
    first_failures: int = 0
    delay: float = 0
    polls: int = 0
    closed: threading.Event = field(default_factory=threading.Event)

    def answer(self, request: BaseHTTPRequestHandler) -> Reply:
        def has(header: tuple[str, str]) -> bool:
            return re.fullmatch(header[1], request.headers.get(header[0], "")) is not None

        line, first = f"{request.command} {request.path}", self.provider.first
        if first and line == first[0] and has(first[1]):
            self.first_failures -= 1
            return (200, first[2]) if self.first_failures < 0 else (500, f"{VM}0")
        if line != f"GET {self.provider.path}" or not has(self.provider.header):
            return self.provider.unauthorized, "refused"
        reply = self.replies[min(self.polls, len(self.replies) - 1)]
        self.polls += 1
        time.sleep(self.delay)
        return reply


@contextmanager
def serve(service: Service) -> Iterator[int]:
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            status, body = reply = service.answer(self)
            if reply == HANG:
                service.closed.wait()
            elif reply != DISCONNECT:
                with suppress(ConnectionError):
                    self.send_response(status)
                    self.end_headers()
                    self.wfile.write(body.encode())

        def do_PUT(self) -> None:
            self.do_GET()

    with ThreadingHTTPServer((LOOPBACK, 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield server.server_port
        finally:
            service.closed.set()
            server.shutdown()


def command_of(name: str) -> str:
    section = PAGE.split(f"\n### {name}\n")[1].split("\n#")[0]
    (command,) = re.findall(r"```sh\n(.*?)```", section, re.DOTALL)
    return str(command)


def foreign_addresses(command: str) -> set[str]:
    """Returns the hosts of URLs, and all words that could be an address or a host name, except for loopback."""
    hosts = re.findall(r"://([^/\s\"']*?)(?::\d+)?(?:[/\s\"']|$)", command)
    words = re.findall(r"[\w-]+(?:\.[\w-]+)+|\w*::[\w:]*", command)
    return {*hosts, *words} - {LOOPBACK, "drain-on-notice.sh"}


def write_programs(directory: Path, port: int) -> None:
    """Writes the only programs that a command can find. Its `curl` connects to the mock, whatever the URL."""
    programs = {name: f'exec {shutil.which(name)} "$@"' for name in ("awk", "bash", "grep", "jq", "sh", "sleep")}
    programs["curl"] = f'exec {shutil.which("curl")} -q --connect-to ::{LOOPBACK}:{port} "$@"'
    programs["systemctl"] = 'echo "$*" >>calls'
    programs["scatterctl"] = (
        f'if [ "$1" = nodes ]; then echo "n1 alive {LOOPBACK}:7000 zone"\n'
        'else echo "$1 $2 $3 $4 $5 at $SCATTER_ADMIN" >>calls; fi'
    )
    directory.mkdir()
    for name, body in programs.items():
        (directory / name).write_text(f"#!/bin/sh\n{body}\n")
        (directory / name).chmod(0o755)


@contextmanager
def watch(command: str, service: Service, directory: Path) -> Iterator[Process]:
    with serve(service) as port:
        command = command.replace(service.provider.address, f"{LOOPBACK}:{port}")
        command = re.sub(r"\b10\.0\.0\.\d+", LOOPBACK, command)
        assert not foreign_addresses(command), "the command is not run, because it could leave this machine"
        write_programs(directory / "bin", port)
        (directory / "recipes").symlink_to(TOP / "recipes")
        # The mock refuses a request that is meant for a proxy, as the providers do.
        variables = [f"PATH={directory / 'bin'}", f"http_proxy=http://{LOOPBACK}:{port}"]
        process = Process(["env", *variables, "sh", "-c", command], directory / "output", {})
        try:
            yield process
        finally:
            process.kill()


@pytest.mark.parametrize("name", PROVIDERS)
def test_only_a_notice_starts_the_drain(name: str, tmp_path: Path) -> None:
    provider, calls = PROVIDERS[name], tmp_path / "calls"
    service = Service(provider, [provider.quiet[-1], *ERRORS, *provider.quiet], first_failures=1)
    with watch(command_of(name), service, tmp_path) as process:
        until(lambda: service.polls > len(service.replies) or calls.exists(), "a poll after each kind of reply")
        assert not calls.exists(), f"drained after {service.polls} polls"
        service.replies = [(200, provider.notices[0])]
        assert process.wait() == 0
    assert calls.read_text().splitlines() == CALLS


@pytest.mark.parametrize(("name", "notice"), [(name, it) for name in PROVIDERS for it in PROVIDERS[name].notices])
def test_a_pending_notice_starts_the_drain(name: str, notice: str, tmp_path: Path) -> None:
    with watch(command_of(name), Service(PROVIDERS[name], [(200, notice)]), tmp_path) as process:
        assert process.wait() == 0
    assert (tmp_path / "calls").read_text().splitlines() == CALLS


def test_the_first_reply_of_azure_may_take_two_minutes(tmp_path: Path) -> None:
    command, provider = command_of("Azure"), PROVIDERS["Azure"]
    *others, longest = sorted(map(int, re.findall(r" -m (\d+)", command)))
    assert longest > 120
    service = Service(provider, [(200, provider.notices[0])], delay=max(others) + 1)
    with watch(command, service, tmp_path) as process:
        assert process.wait() == 0
    assert service.polls == 1


@pytest.mark.parametrize("target", ["http://192.0.2.1/a", "host.invalid", "http://host/a", "[2001:db8::1]/a"])
def test_a_command_with_another_address_is_not_run(target: str, tmp_path: Path) -> None:
    service = Service(PROVIDERS["Azure"], [])
    with pytest.raises(AssertionError, match="is not run"), watch(f": {target}", service, tmp_path):
        pass
    assert not list(tmp_path.iterdir())
