#!/usr/bin/env python3
"""Measures linearizable reads at three distant sites, as described in docs/reference/benchmarks.md. Needs root.

The results go to standard output. The exit code is 1 if a read failed while a follower was stopped, and 2 if the run
itself failed.
"""

import argparse
import itertools
import os
import random
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from cluster import REQUEST_ERRORS, RunError, Server, check_leader, running_gateways, running_nodes
from network import Site, joined_sites, measure_round_trip

SITES = ("a", "b", "c")
KEYS = 16
SMALL_VALUE_BYTES = 256
LIGHT_LOAD_MAX_PAUSE = 0.1
WARM_UP_READS = 10
SETTLE_SECONDS = 1
ROUND_TRIP_TOLERANCE = 0.003

MEMBER_READS = "scatter_client_member_reads_total"
FALLBACKS = "scatter_client_member_fallbacks_total"
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)

Values = Mapping[str, bytes]
Servers = Mapping[Site, Server]


@dataclass
class Options:
    binaries: Path
    node_program: str
    gateway_program: str
    round_trips_ms: list[int]
    leader: str
    reads: int
    readers: int
    value_bytes: int
    stop_seconds: int


@dataclass
class Reads:
    """The duration of every read in seconds, and the errors of those that failed."""

    seconds: list[float] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Results:
    """The results of one measurement, with or without `client.zone`."""

    median_latency: Mapping[Site, float]
    crossing_share: float


@dataclass(frozen=True)
class Outage:
    reads: Reads
    fallbacks: int


def ms(seconds: float) -> str:
    return f"{seconds * 1000:.1f} ms"


def log(text: str) -> None:
    print(text, file=sys.stderr)


def write_values(gateway: Server, name: str, size: int) -> Values:
    values = {f"/v1/kv/{name}-{number}": random.randbytes(size) for number in range(KEYS)}
    with gateway.connect() as connection:
        for path, value in values.items():
            connection.call("PUT", path, value)
    return values


def read(gateway: Server, values: Values, pauses: Iterable[float], reads: Reads, stop: threading.Event) -> None:
    """Reads and verifies a random key after each pause."""
    with gateway.connect() as connection:
        for pause in pauses:
            if stop.wait(pause):
                return
            path = random.choice(list(values))
            start = time.monotonic()
            try:
                if connection.call("GET", path) != values[path]:
                    raise RunError(f"site {gateway.site.name} read a wrong value from {path}")
            except REQUEST_ERRORS as error:
                reads.errors.append(str(error))
            reads.seconds.append(time.monotonic() - start)


def read_everywhere(
    gateways: Servers, values: Values, count: int, readers: int = 1, max_pause: float = 0
) -> dict[Site, Reads]:
    """Makes `count` reads at each site, at all sites at once. None may fail."""
    reads = {site: Reads() for site in gateways}
    stop = threading.Event()
    with ThreadPoolExecutor(len(gateways) * readers) as pool:
        try:
            tasks = []
            for site, reader in itertools.product(gateways, range(readers)):
                pauses = [random.uniform(0, max_pause) for _ in range(reader, count, readers)]
                tasks.append(pool.submit(read, gateways[site], values, pauses, reads[site], stop))
            for task in tasks:
                task.result()
        finally:
            stop.set()
    if errors := [error for at_site in reads.values() for error in at_site.errors]:
        raise RunError(f"{len(errors)} reads failed without a fault, such as: {errors[0]}")
    return reads


@contextmanager
def read_load(gateway: Server, values: Values, readers: int) -> Iterator[Reads]:
    """Reads without pauses until the block ends."""
    reads, stop = Reads(), threading.Event()
    with ThreadPoolExecutor(readers) as pool:
        try:
            tasks = [pool.submit(read, gateway, values, itertools.repeat(0), reads, stop) for _ in range(readers)]
            yield reads
        finally:
            stop.set()
        for task in tasks:
            task.result()


def wait_for_member_reads(gateway: Server, values: Values) -> None:
    before = gateway.counter(MEMBER_READS)
    path = next(iter(values))
    gateway.wait_until("read at a member", lambda: gateway.get(path) and gateway.counter(MEMBER_READS) > before)


def measure_reads(gateways: Servers, small: Values, large: Values, options: Options) -> Results:
    read_everywhere(gateways, small, WARM_UP_READS)
    light = read_everywhere(gateways, small, options.reads, max_pause=LIGHT_LOAD_MAX_PAUSE)
    before = sum(site.bytes_sent() for site in gateways)
    heavy = read_everywhere(gateways, large, options.reads, options.readers)
    crossed = sum(site.bytes_sent() for site in gateways) - before
    bytes_read = sum(len(reads.seconds) for reads in heavy.values()) * options.value_bytes
    return Results({site: statistics.median(reads.seconds) for site, reads in light.items()}, crossed / bytes_read)


def measure_outage(follower: Server, gateway: Server, values: Values, options: Options) -> Outage:
    wait_for_member_reads(gateway, values)
    before = gateway.counter(FALLBACKS)
    with read_load(gateway, values, options.readers) as reads:
        time.sleep(SETTLE_SECONDS)
        with follower.stopped():
            time.sleep(options.stop_seconds)
        time.sleep(SETTLE_SECONDS)
    return Outage(reads, gateway.counter(FALLBACKS) - before)


def check_round_trips(sites: Mapping[str, Site], wanted: Mapping[tuple[str, str], float]) -> None:
    for (one, other), round_trip in wanted.items():
        measured = measure_round_trip(sites[one], sites[other])
        log(f"round trip {one}-{other}: {ms(measured)}")
        if abs(measured - round_trip) > ROUND_TRIP_TOLERANCE:
            raise RunError(f"the round trip should be {ms(round_trip)}; the host may be too busy")


def leader_round_trips(round_trips: Mapping[tuple[str, str], float], leader: str) -> dict[str, float]:
    """Returns each site's round trip to the leader. The leader's site gets that to its nearest voter."""
    followers = {site: seconds for pair, seconds in round_trips.items() if leader in pair for site in pair}
    del followers[leader]
    return followers | {leader: min(followers.values())}


def print_table(
    leader: Site, distances: Mapping[str, float], zoned: Results, plain: Results, outages: Mapping[Site, Outage]
) -> None:
    def row(*cells: str) -> None:
        print(f"| {' | '.join(cells)} |")

    row("measurement", "site", "round trip", "with `client.zone`", "without")
    row(*["---"] * 5)
    for site, median in zoned.median_latency.items():
        name = f"{site.name} (leader)" if site == leader else site.name
        row("median read", name, ms(distances[site.name]), ms(median), ms(plain.median_latency[site]))
    row("bytes across zones / bytes read", "all", "", f"{zoned.crossing_share:.1%}", f"{plain.crossing_share:.1%}")
    for site, outage in outages.items():
        reads, place = outage.reads, (site.name, ms(distances[site.name]))
        row("follower stopped: failed reads", *place, f"{len(reads.errors)} of {len(reads.seconds)}", "")
        row("follower stopped: fallbacks to the leader", *place, str(outage.fallbacks), "")
        row("follower stopped: slowest read", *place, ms(max(reads.seconds)), "")


def run(options: Options) -> bool:
    """Measures and reports. Returns true if no read failed."""
    pairs = itertools.combinations(SITES, 2)
    round_trips = {pair: time_ms / 1000 for pair, time_ms in zip(pairs, options.round_trips_ms, strict=True)}
    node_program, gateway_program = options.binaries / options.node_program, options.binaries / options.gateway_program
    with ExitStack() as stack:
        work_dir = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="scatter-sites-")))
        by_name = stack.enter_context(joined_sites(round_trips))
        check_round_trips(by_name, round_trips)
        sites, leader = list(by_name.values()), by_name[options.leader]
        followers = [site for site in sites if site != leader]
        nodes = stack.enter_context(running_nodes(node_program.absolute(), sites, leader, work_dir))
        ballot = check_leader(nodes[leader])

        with running_gateways(gateway_program.absolute(), sites, zoned=False, work_dir=work_dir) as gateways:
            small = write_values(gateways[leader], "small", SMALL_VALUE_BYTES)
            large = write_values(gateways[leader], "large", options.value_bytes)
            log("measuring without client.zone")
            plain = measure_reads(gateways, small, large, options)
        with running_gateways(gateway_program.absolute(), sites, zoned=True, work_dir=work_dir) as gateways:
            log("measuring with client.zone")
            for site in followers:
                wait_for_member_reads(gateways[site], small)
            zoned = measure_reads(gateways, small, large, options)
            outages = {site: measure_outage(nodes[site], gateways[site], small, options) for site in followers}
        if check_leader(nodes[leader]) != ballot:
            raise RunError("the group held an election during the run")

    distances = leader_round_trips(round_trips, options.leader)
    print_table(leader, distances, zoned, plain, outages)
    errors = [error for outage in outages.values() for error in outage.reads.errors]
    if errors:
        log(f"{len(errors)} reads failed while a follower was stopped, such as: {errors[0]}")
    return not errors


def positive(text: str) -> int:
    if (number := int(text)) < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return number


def parse(arguments: Sequence[str]) -> Options:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    add = parser.add_argument
    add("--binaries", type=Path, default=Path("target/release"), metavar="DIR", help="directory with the binaries")
    add("--node-program", default="scatter-node", metavar="NAME", help="file name of the node")
    add("--gateway-program", default="scatter-gateway", metavar="NAME", help="file name of the gateway")
    add("--round-trips-ms", type=positive, nargs=3, default=[38, 79, 82], metavar="MS", help="a-b, a-c and b-c")
    add("--leader", choices=SITES, default="a", help="site of the leader")
    add("--reads", type=positive, default=200, metavar="N", help="reads per site, for latency and for traffic")
    add("--readers", type=positive, default=8, metavar="N", help="readers per site, for traffic and stopped followers")
    add("--value-bytes", type=positive, default=16384, metavar="N", help="size of the values for traffic")
    add("--stop-seconds", type=positive, default=5, metavar="N", help="how long each follower is stopped")
    options = Options(**vars(parser.parse_args(arguments)))
    for name in (options.node_program, options.gateway_program):
        if not os.access(options.binaries / name, os.X_OK):
            parser.error(f"{options.binaries / name} is not a program")
    if os.geteuid() != 0:
        parser.error("network namespaces need root")
    return options


def exit_on_signal(number: int, _frame: object) -> None:
    """Unwinds the stack, which removes processes and namespaces. Further signals must not interrupt that."""
    for stop_signal in STOP_SIGNALS:
        signal.signal(stop_signal, signal.SIG_IGN)
    sys.exit(128 + number)


def main() -> int:
    options = parse(sys.argv[1:])
    for stop_signal in STOP_SIGNALS:
        signal.signal(stop_signal, exit_on_signal)
    try:
        return 0 if run(options) else 1
    except (RunError, subprocess.CalledProcessError, *REQUEST_ERRORS) as error:
        log(f"sites: {error}")
        return 2


if __name__ == "__main__":
    sys.exit(main())
