"""Sites as network namespaces, joined pairwise by links with a fixed delay. Needs root and iproute2.

A link is a pair of TUN devices, between which a thread copies packets, so the kernel needs no netem. A site has routes
to the other sites only.
"""

import ctypes
import fcntl
import heapq
import itertools
import json
import os
import select
import socket
import statistics
import struct
import subprocess
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

CLONE_NEWNET = 0x40000000
TUNSETIFF = 0x400454CA
IFF_TUN = 0x0001
IFF_NO_PI = 0x1000
MTU = 1500
PROBES = 9

LIBC = ctypes.CDLL(None, use_errno=True)


def ip(*arguments: str) -> str:
    return subprocess.run(["ip", *arguments], check=True, stdout=subprocess.PIPE, text=True).stdout


def set_namespace(descriptor: int) -> None:
    if LIBC.setns(descriptor, CLONE_NEWNET) != 0:
        raise OSError(ctypes.get_errno(), "setns failed")


@dataclass(frozen=True)
class Site:
    name: str
    address: str
    namespace: str

    @contextmanager
    def entered(self) -> Iterator[None]:
        """Moves the calling thread to the site. Sockets, devices and processes that it creates stay there."""
        with Path("/proc/thread-self/ns/net").open("rb") as home, Path("/run/netns", self.namespace).open("rb") as site:
            set_namespace(site.fileno())
            try:
                yield
            finally:
                set_namespace(home.fileno())

    def ip(self, *arguments: str) -> str:
        return ip("-netns", self.namespace, *arguments)

    def bytes_sent(self) -> int:
        """Returns the bytes sent to other sites so far, including IP headers."""
        devices = json.loads(self.ip("-json", "-statistics", "link"))
        return sum(device["stats64"]["tx"]["bytes"] for device in devices if device["ifname"].startswith("to-"))


def measure_round_trip(one: Site, other: Site) -> float:
    """Returns the median round trip of a datagram, in seconds."""
    with ExitStack() as stack:
        ends = []
        for site in (one, other):
            with site.entered():
                end = stack.enter_context(socket.socket(type=socket.SOCK_DGRAM))
            end.settimeout(5)
            end.bind((site.address, 0))
            ends.append(end)
        samples = []
        for _ in range(PROBES):
            start = time.monotonic()
            for sender, receiver in itertools.permutations(ends):
                sender.sendto(b"?", receiver.getsockname())
                receiver.recv(1)
            samples.append(time.monotonic() - start)
        return statistics.median(samples)


def open_device(stack: ExitStack, site: Site, peer: Site) -> int:
    """Creates the device that carries the packets from `site` to `peer`, and returns its descriptor."""
    name = f"to-{peer.name}"
    with site.entered():
        device = os.open("/dev/net/tun", os.O_RDWR)
        stack.callback(os.close, device)
        fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
    site.ip("address", "add", site.address, "peer", peer.address, "dev", name)
    site.ip("link", "set", name, "mtu", str(MTU), "up")
    return device


def forward(lines: Mapping[int, tuple[int, float]], stop: threading.Event) -> None:
    """Copies packets until `stop` is set. `lines` maps each source device to its destination and its delay."""
    queue: list[tuple[float, int, int, bytes]] = []
    order = itertools.count()
    while not stop.is_set():
        timeout = max(0, queue[0][0] - time.monotonic()) if queue else 0.1
        for source in select.select(list(lines), [], [], timeout)[0]:
            destination, delay = lines[source]
            heapq.heappush(queue, (time.monotonic() + delay, next(order), destination, os.read(source, MTU)))
        while queue and queue[0][0] <= time.monotonic():
            _, _, destination, packet = heapq.heappop(queue)
            os.write(destination, packet)


@contextmanager
def joined_sites(round_trips: Mapping[tuple[str, str], float]) -> Iterator[dict[str, Site]]:
    """Creates the sites that the pairs name, with these round trips in seconds, and removes them at the end."""
    with ExitStack() as stack:
        sites = {}
        for number, name in enumerate(sorted(set(itertools.chain(*round_trips))), start=1):
            site = sites[name] = Site(name, f"192.0.2.{number}", f"scatter-sites-{os.getpid()}-{name}")
            ip("netns", "add", site.namespace)
            stack.callback(ip, "netns", "delete", site.namespace)
            site.ip("link", "set", "lo", "up")
        lines: dict[int, tuple[int, float]] = {}
        for (one, other), round_trip in round_trips.items():
            near, far = open_device(stack, sites[one], sites[other]), open_device(stack, sites[other], sites[one])
            lines |= {near: (far, round_trip / 2), far: (near, round_trip / 2)}
        stop = threading.Event()
        thread = threading.Thread(target=forward, args=(lines, stop), daemon=True)
        thread.start()
        stack.callback(thread.join)
        stack.callback(stop.set)
        yield sites
