"""Traefik follows its routes with a blocking query on a prefix."""

from dev_cluster import send
from guide import Shell, example
from harness import until
from servers import Cluster


def expect(**statuses: int) -> None:
    until(lambda: {path: send(8000, "GET", f"/{path}")[0] for path in statuses} == statuses, str(statuses))


def start(shell: Shell, provider: str = "") -> None:
    shell.write("traefik.yml", example("Traefik", "yaml") + provider)
    shell.spawn("exec traefik --configFile=traefik.yml")
    expect(readyz=404)


def test_routes_are_added_and_deleted(cluster: Cluster, shell: Shell) -> None:
    cluster.split("traefik/http/services/")
    start(shell)
    route = example("Traefik", "sh")
    shell.output(route)
    expect(readyz=200, livez=404)

    cluster.disturb("traefik/http/routers/live/s")
    shell.output(route.replace("health", "live").replace("readyz", "livez"))
    expect(readyz=200, livez=200)

    cluster.disturb("traefik/http/routers/health/s")
    shell.output("consul kv delete -recurse traefik/http/routers/health/")
    expect(readyz=404, livez=200)
