"""Runs the chart and the manifests for real: Helm and kubectl make objects of them, Docker runs their containers, and
`played` plays Kubernetes around them.

`scripts/pods.sh` starts it. Clients write and read all the while through the gateways' service, and what they were told
is judged in the end.
"""

import asyncio
import json
import os
import signal
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path

import yaml

from chart import BETWEEN, CLOSED, LOADER, MANIFESTS, NAMESPACE, OPEN, TOP
from played.bearer import Bearer
from played.clients import Clients
from played.cluster import Cluster
from played.engine import FailedError, docker
from played.release import Release, UpgradeFailedError, over

PROGRAMS = Path(os.environ.get("SCATTER_PROGRAMS", TOP / "target/debug"))
IMAGES = ("scatter-node", "scatter-gateway", "scatter-admin", "scatterctl")
# Stands for a registry, and for the cluster's name in the engine.
OWN = f"scatter-pods-{os.getpid()}"
VALUES = {
    "image": {"registry": OWN, "tag": "first"},
    # Policies even out nodes only after minutes, lest they act on a moment. Groups without load would be merged.
    "node": {"config": {"policy": {"damping_ms": 1000, "cool_down_ms": 1000, "merge": False}}},
}
# Between groups: there are four, so that each of five nodes can have a replica.
BOUNDARIES = ("40", "80", "c0")
# Seconds that the ring may take to come to rest.
PATIENCE = 180
# Seconds for which nobody answers for names after a power cut.
NAMES_SILENT = 30
PARTS = ("upgrade", "scale", "disaster", "secure", "manifests")
# These begin with a cluster of their own.
APART = ("secure", "manifests")


def say(text: str) -> None:
    print(f"pods: {text}", flush=True)


class Story:
    """One installation, and what befalls it."""

    def __init__(self) -> None:
        self.cluster = Cluster(OWN, NAMESPACE, PROGRAMS.parent / "pods")
        self.release = Release(self.cluster, "scatter", VALUES)
        self.clients = Clients(PROGRAMS / "scatter-churn")

    def equip(self, bearer: Bearer, caller: str, server: str = f"scatter-gateway.{NAMESPACE}.svc") -> None:
        """Gives a client the root and a token, if the release has any."""
        if tokens := self.cluster.files.get(("secret", "scatter-tokens")):
            bearer.secure(self.cluster.files["secret", "scatter-node-tls"]["ca.crt"], tokens[f"{caller}.token"], server)

    async def scatterctl(self, *arguments: str) -> dict:
        """What scatterctl finds from outside, by a port-forward."""
        forward = Bearer(self.cluster.forward("scatter-admin"))
        self.equip(forward, "operator", "127.0.0.1")
        process = await asyncio.create_subprocess_exec(
            *(PROGRAMS / "scatterctl", "--admin", f"http://{await forward.open()}", "-o", "json", *arguments),
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
        )
        out, error = await process.communicate()
        forward.server.close()
        if process.returncode:
            raise FailedError(f"scatterctl {' '.join(arguments)}: {error.decode().strip()}")
        return json.loads(out)

    async def ready(self) -> None:
        """Waits until every pod is there as it is to be."""
        await self.cluster.until("every pod is ready", lambda: self.cluster.is_done)

    async def served(self, what: str, *, wholly: bool = False) -> None:
        """Waits until clients are served, and tells how their requests ended since the last time."""
        counts = await self.clients.go_on()
        say(f"{what}; requests: {', '.join(f'{count} {how}' for how, count in counts.items())}")
        if wholly and counts["refused"] + counts["unheard"]:
            raise FailedError("requests failed though nothing had gone wrong")

    async def rest(self, apart_from: str = "") -> None:
        """Waits until nothing is wrong with the ring, one kind of problem apart, and no node is idle."""
        began, why = time.monotonic(), "nobody has looked yet"
        while why:
            if time.monotonic() - began > PATIENCE:
                raise FailedError(f"the ring does not come to rest: {why}")
            await asyncio.sleep(0.5)
            nodes = (await self.scatterctl("nodes"))["nodes"]
            idle = [node["peer"] for node in nodes if node["state"] == "alive" and not node["replicas"]]
            problems = (await self.scatterctl("ring"))["problems"]
            why = [problem for problem in problems if problem["kind"] != apart_from] or idle
        say(f"nothing is wrong, and every node has replicas, {time.monotonic() - began:.0f} s later")

    async def given_up(self, node: str) -> None:
        """Waits until the others take a node for dead: no order removes it before."""
        began, state = time.monotonic(), "alive"
        while state != "dead":
            if time.monotonic() - began > PATIENCE:
                raise FailedError(f"the others do not give up the node {node}")
            await asyncio.sleep(0.5)
            states = {other["id"]: other["state"] for other in (await self.scatterctl("nodes"))["nodes"]}
            state = states.get(node, "dead")

    async def install(self) -> None:
        began = time.monotonic()
        await self.release.install()
        await self.ready()
        say(f"installed: every pod is ready after {time.monotonic() - began:.1f} s")
        await self.gateways()
        say(f"helm test: {' / '.join((await self.release.test()).splitlines())}")
        for boundary in BOUNDARIES:
            groups = (await self.scatterctl("ring"))["groups"]
            await self.scatterctl("split", groups[-1]["id"], "--at", boundary, "--yes")
        await self.serve()

    async def gateways(self) -> str:
        """Waits until the service knows the gateways; its address."""
        balancer = self.cluster.balancers["scatter-gateway"]
        await self.cluster.until("the service knows the gateways", lambda: bool(balancer.pods.get()))
        return balancer.address

    async def serve(self) -> None:
        self.bearer = Bearer(await self.gateways())
        self.equip(self.bearer, "app")
        await self.clients.start(await self.bearer.open())
        await self.served("clients are served", wholly=True)

    async def apply(self, overlay: str) -> None:
        """As `kubectl apply -k` does."""
        began = time.monotonic()
        kustomize = [os.environ["KUBECTL"], "kustomize", MANIFESTS / overlay]
        process = await asyncio.create_subprocess_exec(*kustomize, stdout=asyncio.subprocess.PIPE)
        out, _ = await process.communicate()
        if process.returncode:
            raise FailedError(f"kubectl cannot build manifests/{overlay}")
        await self.cluster.apply(list(yaml.load_all(out, LOADER)))
        await self.ready()
        say(f"manifests/{overlay}: every pod is ready after {time.monotonic() - began:.1f} s")
        await self.serve()

    async def upgrade(self) -> None:
        """Every pod is replaced, and no client notices."""
        began = time.monotonic()
        await self.release.upgrade({"image": {"tag": "second"}})
        await self.ready()
        await self.served(f"upgraded in {time.monotonic() - began:.0f} s", wholly=True)

    async def secure(self) -> None:
        """A release that is open gets TLS and tokens as the notes say, and no client notices."""
        self.release.values = over(VALUES, OPEN)
        await self.install()
        for values in (BETWEEN, CLOSED):
            if "nobody answers" in await self.release.upgrade(values):
                raise FailedError("the job that empties nodes did not reach the admin program")
            await self.ready()
            await self.served(f"security: {values['security']}", wholly=True)
            await self.rest(apart_from="unprotected")
            await self.release.test()
            self.equip(self.bearer, "app")

    async def scale(self) -> None:
        """Nodes come, go, and come back on their old volumes. The others are left alone."""
        for replicas in (5, 3, 5):
            before = {pod.name: (pod, pod.restarts) for pod in self.cluster.pods}
            began = time.monotonic()
            await self.release.upgrade({"node": {"replicas": replicas}})
            await self.ready()
            await self.served(f"{replicas} nodes after {time.monotonic() - began:.0f} s", wholly=True)
            after = {pod.name: (pod, pod.restarts) for pod in self.cluster.pods}
            if any(before[name] != after[name] for name in before.keys() & after.keys()):
                raise FailedError(f"scaling restarted pods:\n{self.cluster.describe()}")
            await self.rest()
        await self.refuse()

    async def refuse(self) -> None:
        """Groups of three need three nodes: nothing changes, and the reason is told."""
        before = {pod.name: pod for pod in self.cluster.pods}
        try:
            await self.release.upgrade({"node": {"replicas": 2, "founders": 2, "drain": {"timeout": "10s"}}})
        except UpgradeFailedError as error:
            say(f"two nodes are refused: {error}")
        else:
            raise FailedError("nodes were taken away that groups need")
        if before != {pod.name: pod for pod in self.cluster.pods}:
            raise FailedError("an upgrade was refused and changed pods")

    async def disaster(self) -> None:
        """The power fails, and names come late. Then a disk is lost."""
        began = time.monotonic()
        self.cluster.names.silent_until = began + NAMES_SILENT
        await asyncio.gather(*(pod.kill() for pod in self.cluster.pods))
        await self.cluster.until("the pods are missed", lambda: not self.cluster.is_done)
        await self.ready()
        took = time.monotonic() - began
        await self.served(
            f"all pods were killed, nobody answered for names for {NAMES_SILENT} s, ready after {took:.0f} s"
        )
        await self.lose("scatter-node-1")

    async def lose(self, name: str) -> None:
        nodes = (await self.scatterctl("nodes"))["nodes"]
        lost = next(node["id"] for node in nodes if node["peer"].startswith(f"{name}."))
        await self.cluster.lose(name)
        await self.ready()
        await self.served(f"{name} lost its volume, and is ready with an empty one", wholly=True)
        await self.given_up(lost)
        await self.scatterctl("remove-node", lost, "--yes")
        await self.rest()


async def tag_images() -> None:
    """Has the engine's images be those of two releases."""
    for image in IMAGES:
        for tag in ("first", "second"):
            await docker("tag", f"{image}:{os.environ['SCATTER_VERSION']}", f"{OWN}/{image}:{tag}")


async def play(tell: Callable[[Story], Awaitable[None]]) -> None:
    story = Story()
    try:
        await story.cluster.open()
        await tell(story)
        say(await story.clients.end())
    finally:
        await story.clients.stop()
        await story.cluster.close()


async def run(parts: list[str]) -> None:
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    await tag_images()

    async def release(story: Story) -> None:
        await story.install()
        for part in parts:
            if part not in APART:
                await getattr(story, part)()

    try:
        if set(parts) - set(APART):
            await play(release)
        if "secure" in parts:
            await play(Story.secure)
        if "manifests" in parts:
            await play(lambda story: story.apply("small"))
    finally:
        await docker("rmi", *(f"{OWN}/{image}:{tag}" for image in IMAGES for tag in ("first", "second")))


def main() -> int:
    began, parts = time.monotonic(), sys.argv[1:] or list(PARTS)
    if unknown := set(parts) - set(PARTS):
        say(f"there is no part {', '.join(unknown)}, but {', '.join(PARTS)}")
        return 2
    try:
        asyncio.run(run(parts))
    except FailedError as error:
        say(f"FAILED after {time.monotonic() - began:.0f} s: {error}")
        say(f"logs of all containers: {PROGRAMS.parent / 'pods/logs'}")
        return 1
    say(f"PASSED in {time.monotonic() - began:.0f} s")
    return 0


if __name__ == "__main__":
    sys.exit(main())
