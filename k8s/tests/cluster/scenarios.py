"""The scenarios. Each one runs alone, or after the earlier ones of its track."""

import re
from collections.abc import Callable
from functools import partial

from cluster import dns
from cluster.bank import Bank, audit
from cluster.commands import CommandError, fails_with, run, until
from cluster.release import CHART, K8S, VALUES, Release, settings

ONE_NODE = ("node.replicas=1", "node.founders=1", "gateway.replicas=1")
CHECKED = "node.okToStop.enabled=true"
# Selects the secrets in which Helm stores its revisions.
REVISIONS = "--selector=owner=helm"
NODES = ("scatter-node-0", "scatter-node-1", "scatter-node-2")


def modes(tls: str, auth: str) -> tuple[str, ...]:
    return f"security.peers={tls}", f"security.http={tls}", f"security.auth={auth}"


def install_with_groups(release: Release) -> None:
    """Makes four groups, so that each of five nodes can host a replica."""
    release.install()

    def split() -> bool:
        groups = release.scatterctl("ring", "--check")["groups"]
        if len(groups) < 4:
            release.scatterctl("split", groups[-1]["id"], "--at", f"{len(groups) * 0x40:x}", "--yes")
        return len(groups) >= 4

    until("there are four groups", split)
    release.wait_healthy()


def helm_test(release: Release, program: str = "helm") -> None:
    release.wait_healthy()
    assert "written by helm test" in release.helm("test", "--logs", program=program)


def records(release: Release, *names: str) -> dict[str, str]:
    pods, domain = release.pods(), f"scatter-peers.{release.namespace}.svc.cluster.local"
    return {f"{name}.{domain}": pods[name]["status"]["podIP"] for name in names}


def replace_all_pods(release: Release, *values: str) -> None:
    before = release.containers()
    release.upgrade(*values)
    release.wait_ready()
    assert not before.items() & release.containers().items(), "a pod was not replaced"
    pods = release.pods()
    created = [pods[name]["metadata"]["creationTimestamp"] for name in NODES]
    assert created[2] < created[1] < created[0], "the nodes were not replaced one at a time"


def released(release: Release) -> None:
    """The released chart and images are upgraded to the current ones, and keep their data and credentials."""
    release.install("image.tag=released", chart=release.work / "released/k8s/chart")
    install_with_groups(release)
    with release.step("upgrade from the released version"):
        replace_all_pods(release, "image.tag=", CHECKED)
    helm_test(release)


def upgrade(release: Release) -> None:
    """Clients notice neither a rolling upgrade, nor a broken one and its rollback."""
    install_with_groups(release)
    with release.step("upgrade that replaces every pod"):
        json_logs = (f"{name}.config.log.format=json" for name in ("node", "gateway", "admin"))
        replace_all_pods(release, "consul.enabled=true", CHECKED, *json_logs)
    until("the Consul port accepts a write", lambda: "true" in release.consul("/v1/kv/greeting", "-XPUT", "-dhello"))
    assert release.scatterctl_text("get", "consul/greeting") == "hello"
    before = release.containers()
    with release.step("bad setting, refused rollout and rollback"):
        good = max(int(item["metadata"]["labels"]["version"]) for item in release.get("secrets", REVISIONS)["items"])
        release.upgrade("node.config.storage.segment_bytes=1")
        until("the pod reports the setting", lambda: "segment_bytes" in str(release.get("pod", NODES[2])["status"]))
        with fails_with("not ok to stop: an earlier rollout"):
            release.upgrade("node.config.log.level=debug")
        release.helm("rollback", str(good))
        release.wait_ready()
    assert {name for name, _ in before.items() - release.containers().items()} == {NODES[2]}


def resize(release: Release, replicas: int, command: Callable[[], object]) -> None:
    before = release.containers()
    with release.step(f"scale to {replicas} nodes"):
        command()
        release.wait_ready()
        release.wait_healthy()
    after = release.containers()
    assert sum("-node-" in name for name in after) == replicas
    assert all(before[name] == after[name] for name in before.keys() & after.keys()), "scaling restarted a pod"


def scale(release: Release) -> None:
    """Nodes are removed only after they were drained, by upgrades and rollbacks alike."""
    install_with_groups(release)
    resize(release, 5, partial(release.upgrade, "node.replicas=5"))
    last = release.node_id("scatter-node-4")
    with release.step("scaling down is refused without the admin pod"):
        release.kubectl("scale", "deployment", "scatter-admin", "--replicas=0")
        release.wait_ready()
        before = release.containers()
        with fails_with("the admin server at"):
            release.upgrade("node.replicas=3", "node.drain.timeout=3s")
        with fails_with("the admin server at"):
            release.helm("rollback", "1", "--force-conflicts")
        assert release.containers() == before
        # Helm leaves a refused rollback pending until the next one. This one removes no node, so it needs no admin pod.
        release.helm("rollback", "2", "--force-conflicts")
        release.wait_ready()
        release.wait_healthy()
    resize(release, 3, partial(release.upgrade, "node.replicas=3"))
    resize(release, 5, partial(release.upgrade, "node.replicas=5"))
    assert release.node_id("scatter-node-4") == last, "the node did not get its volume back"
    resize(release, 3, partial(release.helm, "rollback", "1"))
    before = release.containers()
    with release.step("two nodes are refused"), fails_with("cannot be drained"):
        release.upgrade("node.replicas=2", "node.founders=2")
    assert release.containers() == before


def stale_dns(release: Release) -> None:
    """Restarted nodes become ready, and find each other, while their names still resolve to their old addresses."""
    install_with_groups(release)
    old = records(release, *NODES[1:])
    with dns.pinned(old):
        for name in NODES[1:]:
            with release.step(f"restart of {name}, whose DNS record stays stale"):
                release.delete_pods(name)
                release.wait_ready()
        assert not old.items() & records(release, *NODES[1:]).items()
        with release.step("these two nodes serve while the third restarts"):
            release.delete_pods(NODES[0])
            release.wait_ready()
    release.wait_healthy()


def disaster(release: Release) -> None:
    """All pods are killed and come back at addresses that DNS does not know yet. Then a volume is lost."""
    install_with_groups(release)
    with release.step("all pods killed", outage=True):
        with dns.pinned(records(release, *NODES)):
            containers = release.containers()
            for container in containers.values():
                run("ctr", "tasks", "kill", "--signal=KILL", container.removeprefix("containerd://"))
            release.delete_pods(*containers, options=("--now",))
            running = ["Running"] * len(containers)
            until("all pods run", lambda: [pod["status"]["phase"] for pod in release.pods().values()] == running)
        release.wait_ready()
        release.wait_healthy()
    lost = release.node_id(NODES[1])
    with release.step("a volume lost and its node replaced"):
        release.kubectl("delete", "pvc", f"data-{NODES[1]}", "--wait=false")
        release.delete_pods(NODES[1], options=("--force",))
        release.wait_ready()

        def is_replaced() -> bool:
            groups = release.scatterctl("ring")["groups"]
            return all(member["node"] != lost for group in groups for member in group["members"])

        until("the lost node is replaced", is_replaced)
        release.wait_healthy()


def secure(release: Release) -> None:
    """An unprotected release gets TLS and tokens by the documented steps."""
    release.install(*modes("off", "off"))
    for tls, auth in (("allow", "observe"), ("require", "on")):
        with release.step(f"TLS {tls}, authentication {auth}"):
            replace_all_pods(release, *modes(tls, auth))
        release.fetch_credentials()
        helm_test(release)


def one_node(release: Release) -> None:
    """One node passes `helm test`. Uninstalling leaves only the volume, whose data the next installation finds."""
    release.install(*ONE_NODE)
    with release.step("helm test with Helm 3 and 4"):
        for program in ("helm3", "helm"):
            # The test pods depend on the version of Helm that rendered them.
            release.helm("upgrade", CHART, "--reuse-values", program=program)
            helm_test(release, program)
    with release.step("uninstall and install again", outage=True):
        release.helm("uninstall")
        until("the release's objects are gone", lambda: not release.get("all,secrets")["items"])
        # The load keeps its address, and its history continues.
        assert release.load
        address = f"gateway.merge.Service.spec.clusterIP={release.load.proxy.host}"
        release.helm("install", CHART, "--wait", *settings(*VALUES, *ONE_NODE, address))
        release.fetch_credentials()
        release.wait_healthy()


def backup(release: Release) -> None:
    """A backup taken during transfers outlives the release and its data, and restores into a smaller cluster."""
    values = ("backup.enabled=true", "backup.suspend=true", "backup.resources.requests.cpu=30m")
    install_with_groups(release)
    with release.step("backups enabled"):
        release.helm("upgrade", CHART, "--reuse-values", "--wait", *settings(*values))
    assert release.load
    bank = Bank(release.load.address)
    with release.step("backup during transfers, after a node was killed", outage=True), bank.transferring():
        bank.wait_for_transfers(50)
        run("ctr", "tasks", "kill", "--signal=KILL", release.containers()[NODES[0]].removeprefix("containerd://"))
        bank.wait_for_transfers(50)
        required = set(bank.acknowledged)
        release.run_job("backup-now", "scatter-backup")
    release.say(release.load.finish())
    release.load = None
    with release.step("release and data volumes destroyed"):
        release.helm("uninstall")
        release.kubectl("delete", "pvc", "--selector=app.kubernetes.io/instance=scatter")
        assert [claim["metadata"]["name"] for claim in release.get("pvc")["items"]] == ["scatter-backup"]
    with release.step("restore into a new cluster of one node"):
        release.helm("install", CHART, "--wait", *settings(*VALUES, *ONE_NODE, *values))
        release.fetch_credentials()
        until("the new cluster serves, and is empty", lambda: '"key"' not in release.scatterctl_text("export"))
        release.run_job("restore", "scatter-restore")
        restored = audit(release.scatterctl_text("export"), required)
    release.say(f"{restored} transfers restored; {len(required)} were acknowledged before the backup")
    with fails_with("--overwrite"):
        release.run_job("restore-again", "scatter-restore")
    with release.step("the follower stores a restore point"):
        release.upgrade("backup.enabled=false", "backup.suspend=false", "backup.follow.enabled=true")
        until("there is a restore point", lambda: release.health()["last_restore_point"])
    release.start_load()


def is_rejected(release: Release, reason: str) -> bool:
    try:
        release.scatterctl("nodes")
    except CommandError as error:
        if reason not in str(error):
            raise
        return True
    return False


def tokens(release: Release) -> None:
    """An operator token that has expired or was deleted blocks neither an upgrade nor a rollback."""
    release.install(*ONE_NODE)
    # Gives the rollbacks a target.
    release.upgrade()

    def expire() -> None:
        config = release.kubectl("get", "configmap", "scatter-security", "--output=json")
        expired = re.sub(r"(who\.operator.*?)\d{4}-\d\d-\d\d", r"\g<1>2001-01-01", config)
        release.kubectl("replace", "--filename=-", stdin=expired)
        until("the token has expired", lambda: is_rejected(release, "2001-01-0"))

    def delete() -> None:
        release.kubectl("patch", "secret", "scatter-tokens", "--type=merge", '-p={"data": {"operator.token": null}}')

    rollback = partial(release.helm, "rollback", "--force-conflicts")
    before = release.secret("scatter-tokens")
    with release.step("expired token renewed by a rollback and by an upgrade"):
        for renew in (rollback, release.upgrade):
            expire()
            renew()
            release.wait_healthy()
    with release.step("deleted token restored by a rollback, and replaced by an upgrade"):
        delete()
        rollback()
        assert release.secret("scatter-tokens") == before
        delete()
        release.helm("upgrade", CHART, "--reuse-values")
        # The pods may not know the new token yet.
        release.helm("upgrade", CHART, "--reuse-values")
        assert {name for name, _ in release.secret("scatter-tokens").items() - before.items()} == {"operator.token"}
        until("the old token is refused", lambda: is_rejected(release, "not known"))
        release.fetch_credentials()
        release.wait_healthy()


def template(release: Release) -> None:
    """A second `helm template | kubectl apply` cannot replace the generated keys."""

    def apply() -> None:
        rendered = release.helm("template", CHART, "--no-hooks", *settings(*VALUES, *ONE_NODE))
        release.kubectl("apply", "--filename=-", stdin=rendered)

    apply()
    release.wait_ready()
    release.fetch_credentials()
    release.start_load()
    before = release.get("secrets,configmaps")["items"]
    with release.step("second apply of helm template"), fails_with("immutable"):
        apply()
    assert release.get("secrets,configmaps")["items"] == before


def manifests(release: Release) -> None:
    """The manifests make a working cluster without Helm."""
    with release.step("kubectl apply -k manifests/small"):
        release.create_credentials()
        release.kubectl("apply", "--kustomize", K8S / "manifests/small")
        release.wait_ready()
    release.start_load()


Scenario = Callable[[Release], None]

# The scenarios of a track share one installation. The longest tracks come first.
TRACKS: tuple[dict[str, Scenario], ...] = (
    {"scale": scale},
    {"released": released, "upgrade": upgrade},
    {"secure": secure, "dns": stale_dns, "disaster": disaster},
    {"backup": backup},
    {"one-node": one_node, "tokens": tokens},
    {"template": template},
    {"manifests": manifests},
)
