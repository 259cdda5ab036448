"""Moves the tests into a private network namespace, and cuts a live node off there with nftables."""

import ctypes
import os
import re
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from threading import Event

from harness import TOP

CLONE_NEWUSER, CLONE_NEWNET = 0x1000_0000, 0x4000_0000
# All processes share one address, and a node dials from random ports. A list of its connections would miss new ones,
# so the rules list those of the other processes instead. An unlisted connection can open, but carries no data.
RULES = """
table ip partition {{
    set others {{ type inet_service . inet_service; }}
    chain input {{
        type filter hook input priority 0
        tcp dport {victim} drop
        tcp sport {victim} drop
        tcp flags & syn == syn accept
        tcp dport {{ {peers} }} tcp sport . tcp dport != @others drop
        tcp sport {{ {peers} }} tcp dport . tcp sport != @others drop
    }}
}}
"""
ADMISSION_INTERVAL = 0.2


def nft(script: str) -> None:
    subprocess.run(["nft", "--file", "-"], input=script, text=True, check=True)


class PrivateNetwork:
    """Moves this process and its future children into a new namespace, so that no rule affects the host."""

    @staticmethod
    def obstacle() -> str:
        """Installs the tools. Returns the reason why this host cannot make partitions, or an empty string."""
        probe = '"$0" ip nft && unshare --map-root-user --net sh -c "ip link set lo up && nft add table ip probe"'
        done = subprocess.run(
            ["sh", "-c", probe, TOP / "scripts/tools.sh"], capture_output=True, text=True, check=False
        )
        return f"partitions need user namespaces, iproute2 and nftables: {done.stderr}" if done.returncode else ""

    def __init__(self) -> None:
        settings = {"setgroups": "deny", "uid_map": f"0 {os.geteuid()} 1", "gid_map": f"0 {os.getegid()} 1"}
        if ctypes.CDLL(None, use_errno=True).unshare(CLONE_NEWUSER | CLONE_NEWNET) != 0:
            raise OSError(ctypes.get_errno(), "unshare failed")
        for name, text in settings.items():
            Path("/proc/self", name).write_text(text)
        subprocess.run(["ip", "link", "set", "lo", "up"], check=True)

    @contextmanager
    def isolated(self, pid: int, port: int, peer_ports: list[int]) -> Iterator[None]:
        """Drops the peer traffic from and to the node with this process ID and peer port. Its HTTP port stays open."""

        def admissions() -> str:
            sockets = subprocess.check_output(["ss", "--tcp", "--numeric", "--processes"], text=True)
            return "".join(
                f"add element ip partition others {{ {local} . {remote} }}\n"
                for local, remote, owner in re.findall(r":(\d+) +\S+:(\d+) .*?pid=(\d+)", sockets)
                if int(owner) != pid and int(remote) in peer_ports
            )

        def admit_new_connections() -> None:
            while not is_over.wait(ADMISSION_INTERVAL):
                nft(admissions())

        is_over = Event()
        nft(RULES.format(victim=port, peers=", ".join(map(str, peer_ports))) + admissions())
        admitter = ThreadPoolExecutor(1).submit(admit_new_connections)
        try:
            yield
        finally:
            is_over.set()
            admitter.result()
            nft("delete table ip partition\n")
