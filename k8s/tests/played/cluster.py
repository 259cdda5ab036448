"""The API server and its controllers, as far as the chart needs them."""

import asyncio
import base64
import os
import shutil
import time
from collections.abc import Callable
from pathlib import Path

from played.controllers import Controller, Deployment, StatefulSet
from played.engine import Engine, FailedError
from played.network import CLUSTER_DOMAIN, Balancer, Names
from played.pod import Host, Pod

# Seconds until a service knows that a pod was told to end, is ready, or is so no more.
SERVICE_LATE = 2
# Seconds until the name server knows a pod's address.
NAMES_LATE = 1
# Seconds between two looks of the controllers.
STEP = 0.1
# Seconds that anything may take.
PATIENCE = 180
ZONES = ("a", "b", "c")
CONTROLLERS = {"StatefulSet": StatefulSet, "Deployment": Deployment}
# What only a real cluster can play: who may speak with whom, and who may be taken from a host.
LEFT_OUT = ("NetworkPolicy", "PodDisruptionBudget")


def selects(selector: dict, pod: Pod) -> bool:
    return all(pod.metadata["labels"].get(key) == value for key, value in selector.items())


class Cluster:
    """A namespace of it."""

    def __init__(self, name: str, namespace: str, folder: Path) -> None:
        self.namespace, self.folder = namespace, folder
        logs, self.volumes = folder / "logs", folder / "volumes"
        shutil.rmtree(folder, ignore_errors=True)
        logs.mkdir(parents=True)
        self.volumes.mkdir()
        self.engine = Engine(name, logs)
        self.names = Names(NAMES_LATE)
        self.controllers: dict[str, Controller] = {}
        self.services: dict[str, dict] = {}
        self.balancers: dict[str, Balancer] = {}
        # The files of secrets and ConfigMaps, by kind and name.
        self.files: dict[tuple[str, str], dict[str, str]] = {}
        self.alone: list[Pod] = []
        self.ending: dict[str, asyncio.Task] = {}

    async def open(self) -> None:
        await self.engine.open()
        resolver = self.folder / "resolv.conf"
        domains = f"{self.namespace}.svc.{CLUSTER_DOMAIN} svc.{CLUSTER_DOMAIN} {CLUSTER_DOMAIN}"
        resolver.write_text(f"search {domains}\nnameserver {self.engine.host}\noptions ndots:5\n")
        self.host = Host(self.engine, resolver, self._changed)
        await self.names.open(self.engine.host)
        self.controlling = asyncio.create_task(self._control())

    async def close(self) -> None:
        self.controlling.cancel()
        for pod in self.pods:
            pod.ending = True
        await asyncio.gather(*(pod.kill() for pod in self.pods))
        for balancer in self.balancers.values():
            await balancer.close()
        await self.engine.close()
        shutil.rmtree(self.volumes)

    @property
    def pods(self) -> list[Pod]:
        return [pod for controller in self.controllers.values() for pod in controller.pods.values()] + self.alone

    async def apply(self, items: list[dict]) -> None:
        """Takes objects as they are to be from now on."""
        for item in items:
            kind, name = item["kind"], item["metadata"]["name"]
            if kind in CONTROLLERS:
                known = self.controllers.setdefault(name, CONTROLLERS[kind](item, self._make, self._end))
                known.item = item
            elif kind == "Service":
                self.services[name] = item
                if item["spec"].get("clusterIP") != "None" and name not in self.balancers:
                    self.balancers[name] = Balancer(SERVICE_LATE)
                    await self.balancers[name].open(self.engine.host, item["spec"]["ports"][0]["port"])
            elif kind == "Secret":
                self.files["secret", name] = {key: base64.b64decode(one).decode() for key, one in item["data"].items()}
            elif kind == "ConfigMap":
                self.files["configMap", name] = item["data"]
            elif kind not in LEFT_OUT:
                raise FailedError(f"nobody here plays a {kind}")
        self._changed()

    async def run(self, name: str, template: dict) -> tuple[bool, str]:
        """Runs a pod to its end. Returns whether all went well, and what its containers said."""
        pod = self._make(name, {"metadata": {}, "spec": {"template": template}}, "")
        self.alone.append(pod)
        codes = await pod.life
        self.alone.remove(pod)
        return not any(codes.values()), "".join(log.read_text() for log in pod.logs)

    async def until(self, what: str, condition: Callable[[], bool], limit: float = PATIENCE) -> float:
        """Waits for something, and returns how many seconds it took."""
        began = time.monotonic()
        while not condition():
            self._check()
            if time.monotonic() - began > limit:
                raise FailedError(f"not within {limit} s: {what}\n{self.describe()}")
            await asyncio.sleep(STEP)
        return time.monotonic() - began

    def _check(self) -> None:
        """Raises what went wrong in the background."""
        for task in [self.controlling, *self.ending.values(), *(pod.life for pod in self.pods)]:
            if task.done() and not task.cancelled():
                task.result()

    async def lose(self, name: str) -> None:
        """Takes a pod away with all that it has written, as when a host with local disks is gone."""
        pods = next(controller.pods for controller in self.controllers.values() if name in controller.pods)
        pods[name].ending = True
        self._changed()
        await pods[name].kill()
        await pods[name].life
        for volume in pods[name].volumes.values():
            shutil.rmtree(volume)
        del pods[name]

    def forward(self, name: str) -> str:
        """Where a service's pod is reached from outside, as by `kubectl port-forward`."""
        spec = self.services[name]["spec"]
        pod = next(pod for pod in self.pods if selects(spec["selector"], pod) and pod.is_ready)
        return f"{pod.address}:{pod.port(spec['ports'][0]['targetPort'])}"

    def describe(self) -> str:
        """The pods, as `kubectl get pods` has them, and why they are not ready."""
        rows = []
        for pod in sorted(self.pods, key=lambda pod: pod.name):
            why = "ending" if pod.ending else "; ".join(why for why in pod.unready.values() if why) or "ready"
            rows.append(f"  {pod.name:40} {pod.address:16} {pod.restarts} restarts   {why}")
        return "\n".join(rows)

    @property
    def is_done(self) -> bool:
        """Whether every pod is there as it is to be, and ready."""
        return all(controller.is_done for controller in self.controllers.values())

    def _make(self, name: str, item: dict, revision: str) -> Pod:
        template, spec = item["spec"]["template"], item["spec"]
        number = name.rsplit("-", 1)[1]
        zone = ZONES[int(number) % len(ZONES)] if number.isdigit() else ZONES[0]
        labels = {"topology.kubernetes.io/zone": zone, **template["metadata"].get("labels", {})}
        metadata = {**template["metadata"], "name": name, "namespace": self.namespace, "labels": labels}
        claims = [claim["metadata"]["name"] for claim in spec.get("volumeClaimTemplates", [])]
        volumes = {claim: self.volumes / f"{claim}-{name}" for claim in claims}
        for volume in template["spec"].get("volumes", []):
            folder = self.volumes / f"{volume['name']}-{name}"
            self._project(folder, volume["projected"], template["spec"]["securityContext"]["fsGroup"])
            volumes[volume["name"]] = folder
        return Pod(self.host, metadata, template["spec"], revision, spec.get("serviceName", ""), volumes)

    def _project(self, folder: Path, projected: dict, group: int) -> None:
        """Writes a pod's files as they are when it is made: root's, and its group's."""
        folder.mkdir(exist_ok=True)
        for kind, source in (pair for one in projected["sources"] for pair in one.items()):
            if (kind, source["name"]) not in self.files:
                raise FailedError(f"a pod would wait for the {kind} {source['name']}")
            for item in source["items"]:
                path = folder / item["path"]
                path.write_text(self.files[kind, source["name"]][item["key"]])
                os.chown(path, 0, group)
                path.chmod(projected["defaultMode"])

    def _end(self, pod: Pod) -> None:
        async def end() -> None:
            await pod.end()
            for controller in self.controllers.values():
                controller.pods.pop(pod.name, None)
            del self.ending[pod.name]

        if pod.name not in self.ending:
            self.ending[pod.name] = asyncio.create_task(end())

    async def _control(self) -> None:
        while True:
            for controller in self.controllers.values():
                controller.step()
            await asyncio.sleep(STEP)

    def _changed(self) -> None:
        """Tells name server and services what there is."""
        records: dict[str, list[str]] = {}
        for name, service in self.services.items():
            spec, domain = service["spec"], f"{name}.{self.namespace}.svc.{CLUSTER_DOMAIN}"
            pods = [pod for pod in self.pods if pod.address and selects(spec["selector"], pod)]
            if name in self.balancers:
                port = spec["ports"][0]["targetPort"]
                self.balancers[name].pods.set([(pod.address, pod.port(port)) for pod in pods if pod.is_ready])
                records[domain] = [self.engine.host]
                continue
            pods = [pod for pod in pods if pod.is_ready or spec.get("publishNotReadyAddresses")]
            records[domain] = [pod.address for pod in pods]
            records.update({f"{pod.name}.{domain}": [pod.address] for pod in pods if pod.subdomain == name})
        self.names.records.set(records)
