"""A release, as Helm installs, upgrades and tests it. Helm itself renders the chart."""

import asyncio

from chart import Values, objects_after
from played.cluster import Cluster
from played.engine import FailedError

HOOK = "helm.sh/hook"


class UpgradeFailedError(FailedError):
    """A hook failed, so that nothing was changed; what its pod said."""


def over(under: dict, values: dict) -> dict:
    """Values with others laid over them."""
    both = {**under, **values}
    shared = [key for key in values if isinstance(under.get(key), dict) and isinstance(values[key], dict)]
    return {**both, **{key: over(under[key], values[key]) for key in shared}}


class Release:
    def __init__(self, cluster: Cluster, name: str, values: dict) -> None:
        self.cluster, self.name, self.values = cluster, name, values
        # What the chart finds when it looks.
        self.there: list[dict] = []

    async def _render(self, values: dict) -> dict[str, list[dict]]:
        """The objects by the hook that they are for. Those that are for none are under an empty name."""
        found: dict[str, list[dict]] = {"": []}
        copy = self.cluster.folder / "chart"
        for item in await asyncio.to_thread(objects_after, self.there, Values(values, self.name), copy):
            annotations = item["metadata"].get("annotations", {})
            for hook in annotations.get(HOOK, "").split(","):
                found.setdefault(hook, []).append(item)
        for items in found.values():
            items.sort(key=lambda item: int(item["metadata"].get("annotations", {}).get(f"{HOOK}-weight", 0)))
        return found

    async def _run(self, hooks: list[dict]) -> str:
        """Runs hooks one after the other. Returns what they said."""
        said = ""
        for hook in hooks:
            name = hook["metadata"]["name"]
            pod = hook["spec"]["template"] if hook["kind"] == "Job" else hook
            good, words = await self.cluster.run(name, pod)
            if not good:
                raise UpgradeFailedError(f"{hook['kind']} {name} failed:\n{words}")
            said += words
        return said

    async def install(self) -> None:
        found = await self._render(self.values)
        await self._run(found.get("pre-install", []))
        await self.cluster.apply(found[""])
        self.there = found[""]

    async def upgrade(self, values: dict) -> str:
        """As with `--reuse-values`. Returns what the hooks said."""
        values = over(self.values, values)
        found = await self._render(values)
        said = await self._run(found.get("pre-upgrade", []))
        await self.cluster.apply(found[""])
        self.there = found[""]
        self.values = values
        return said

    async def test(self) -> str:
        return await self._run((await self._render(self.values)).get("test", []))
