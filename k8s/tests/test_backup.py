"""Tests the chart's scheduled and continuous backups."""

import subprocess
from pathlib import Path
from typing import Any

import pytest

from chart import EVERYTHING_ON, SETS, RenderError, Values, merge_values, objects, objects_after, of_kind
from test_callers import auth_file, secrets
from test_chart import only, templates


def enabled(**backup: object) -> Values:
    return Values({"backup": {"enabled": True, **backup}})


FOLLOW = {"backup": {"follow": {"enabled": True}}}


def pods(values: Values) -> list[Any]:
    """The pod specs of the backup job and the restore job."""
    return [job["spec"]["jobTemplate"]["spec"]["template"]["spec"] for job in of_kind(objects(values), "CronJob")]


def test_backups_are_off_by_default() -> None:
    """Older programs reject an auth file with the permissions `backup` and `restore`."""
    found = objects(Values())
    assert not of_kind(found, "CronJob")
    assert "backup" not in auth_file(found)
    assert "restore" not in auth_file(found)


def test_enabling_backups_keeps_pods_and_tokens(tmp_path: Path) -> None:
    assert templates({}) == templates(enabled().values)
    before = objects(Values())
    old, new = (secrets(found)["scatter-tokens"] for found in (before, objects_after(before, enabled(), tmp_path)))
    assert [name for name, _ in new.items() - old.items()] == ["backup.token"]


def test_only_the_backup_runs_on_a_schedule() -> None:
    values = enabled(schedule="@hourly", timeZone="Europe/Paris", keep=48, extraArgs=["--hold=1s"])
    backup, restore = (job["spec"] for job in of_kind(objects(values), "CronJob"))
    assert (backup["schedule"], backup["timeZone"]) == ("@hourly", "Europe/Paris")
    assert (backup["concurrencyPolicy"], backup["suspend"], restore["suspend"]) == ("Forbid", False, True)
    assert pods(values)[0]["containers"][0]["args"] == ["backup", "create", "/backups", "--keep=48", "--hold=1s"]
    assert pods(enabled(keep=0))[0]["containers"][0]["args"] == ["backup", "create", "/backups"]


def test_the_backup_job_cannot_write_keys(programs: Path, tmp_path: Path) -> None:
    assert "operator.token" not in str(pods(enabled())[0])
    file = tmp_path / "auth.toml"
    file.write_text(auth_file(objects(enabled())))
    for action, code in (("read", 0), ("write", 8)):
        command = [str(programs / "scatterctl"), "auth", "explain", "backup-job", action, "key", f"--file={file}"]
        assert subprocess.run(command, check=False).returncode == code


def test_a_job_binds_the_claim_once(tmp_path: Path) -> None:
    found = objects(enabled())
    name = only(found, "Job", "backup")["metadata"]["name"]
    assert name in str(objects_after(found, enabled(), tmp_path))
    only(found, "PersistentVolumeClaim", "backup")["status"] = {"phase": "Bound"}
    assert name not in str(objects_after(found, enabled(), tmp_path))


def test_an_existing_claim_is_used() -> None:
    values = enabled(volume={"existingClaim": "mine"})
    assert not of_kind(objects(values), "PersistentVolumeClaim")
    assert [pod["volumes"][-1]["persistentVolumeClaim"]["claimName"] for pod in pods(values)] == ["mine"] * 2


def test_both_jobs_get_the_bucket_and_its_credentials() -> None:
    found = objects(SETS["s3"])
    assert not of_kind(found, "PersistentVolumeClaim")
    account = only(found, "ServiceAccount", "backup")["metadata"]
    assert account["annotations"] == {"example.com/role": "backup"}
    assert [pod["serviceAccountName"] for pod in pods(SETS["s3"])] == [account["name"]] * 2
    for (container,) in (pod["containers"] for pod in pods(SETS["s3"])):
        assert "s3://bucket/scatter" in container["args"]
        assert container["envFrom"] == [{"secretRef": {"name": "keys"}}]
        assert {"name": "AWS_ENDPOINT_URL", "value": "http://127.0.0.1:8333"} in container["env"]


@pytest.mark.parametrize(("endpoint", "port"), [("", 443), ("http://s3", 80), ("https://s3:9000/", 9000)])
def test_restricted_egress_admits_gateways_and_s3(endpoint: str, port: int) -> None:
    values = merge_values(EVERYTHING_ON, enabled(s3={"url": "s3://bucket", "endpoint": endpoint}).values)
    gateways, _dns, s3 = only(objects(Values(values)), "NetworkPolicy", "backup")["spec"]["egress"]
    assert gateways["to"][0]["podSelector"]["matchLabels"]["app.kubernetes.io/component"] == "gateway"
    assert s3 == {"ports": [{"port": port}]}


def test_the_alerts_get_the_age_limit() -> None:
    found = objects(Values(merge_values(EVERYTHING_ON, enabled(alertAfterHours=2).values)))
    (rule,) = only(found, "PrometheusRule", "backup")["spec"]["groups"][0]["rules"]
    assert (rule["expr"], rule["labels"]) == ("vector(7200)", {"scatter_cluster": "data/scatter"})
    assert rule["record"] in str(only(found, "PrometheusRule", "monitoring"))


def test_one_switch_runs_the_follower() -> None:
    found = objects(Values(FOLLOW))
    follower = only(found, "Deployment", "backup")["spec"]
    pod = follower["template"]["spec"]
    assert (follower["replicas"], pod["restartPolicy"]) == (1, "Always")
    assert pod["containers"][0]["args"] == ["backup", "follow", "/backups", "--keep-for=7d"]
    assert "backup.token" in str(pod)
    assert "operator.token" not in str(pod)
    assert "[who.backup-job]" in auth_file(found)
    assert "[role.backup-job]" in auth_file(found)
    assert [job["spec"]["suspend"] for job in of_kind(found, "CronJob")] == [True, True]
    policy = only(found, "NetworkPolicy", "backup")["spec"]["podSelector"]
    assert policy["matchLabels"].items() < follower["selector"]["matchLabels"].items()
    assert follower["selector"]["matchLabels"].items() <= follower["template"]["metadata"]["labels"].items()
    for spec in (pod, *pods(Values(FOLLOW))):
        assert {mount["mountPath"] for mount in spec["containers"][0]["volumeMounts"]} >= {"/backups", "/tmp"}
        (same_host,) = spec["affinity"]["podAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
        assert same_host["labelSelector"] == policy


@pytest.mark.parametrize(("many", "rule"), [(True, "preferred"), (False, "required")])
def test_a_lost_host_does_not_block_a_shared_claim(many: bool, rule: str) -> None:
    values = enabled(follow={"enabled": True}, volume={"existingClaim": "backups", "readWriteMany": many})
    for spec in (only(objects(values), "Deployment", "backup")["spec"]["template"]["spec"], *pods(values)):
        assert list(spec["affinity"]["podAffinity"]) == [f"{rule}DuringSchedulingIgnoredDuringExecution"]


def test_the_follower_and_restores_can_have_a_scratch_volume() -> None:
    values = enabled(follow={"enabled": True}, scratch={"size": "9Gi", "class": "fast"})
    backup, restore = pods(values)
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "9Gi"}}}
    template = {"spec": {**claim, "storageClassName": "fast"}}
    for spec in (only(objects(values), "Deployment", "backup")["spec"]["template"]["spec"], restore):
        assert {"name": "scratch", "ephemeral": {"volumeClaimTemplate": template}} in spec["volumes"]
    assert {"name": "scratch", "emptyDir": {}} in backup["volumes"]


def test_the_follower_gets_the_bucket_and_its_credentials() -> None:
    found = objects(Values(merge_values(SETS["s3"].values, FOLLOW)))
    pod = only(found, "Deployment", "backup")["spec"]["template"]["spec"]
    assert "s3://bucket/scatter" in pod["containers"][0]["args"]
    assert pod["containers"][0]["envFrom"] == [{"secretRef": {"name": "keys"}}]
    assert "affinity" not in pod


@pytest.mark.parametrize("replicas", [0, 1])
def test_suspend_stops_the_follower_and_its_recording_rule(replicas: int) -> None:
    found = objects(Values(merge_values(EVERYTHING_ON, enabled(follow={"enabled": True}, suspend=not replicas).values)))
    assert only(found, "Deployment", "backup")["spec"]["replicas"] == replicas
    assert str(only(found, "PrometheusRule", "backup")).count("scatter:backup_follows") == replicas


@pytest.mark.parametrize(
    ("values", "error"),
    [
        (enabled(keep=-1), "keep"),
        (enabled(volume={"readWriteMany": True}), "needs backup.volume.existingClaim"),
        (enabled(scratch={"size": "large"}), "size"),
        (enabled(scratch={"class": "fast"}), "needs backup.scratch.size"),
        (enabled(follow={"keepFor": "7"}), "keepFor"),
        (enabled(s3={"url": "bucket"}), "url"),
        (enabled(s3={"secret": "keys"}), "backup.s3.url is missing"),
        (enabled(s3={"url": "s3://bucket"}, volume={"existingClaim": "mine"}), "not both"),
        (Values({**enabled().values, "gateway": {"enabled": False}}), "gateway.enabled"),
    ],
)
def test_invalid_values_are_rejected(values: Values, error: str) -> None:
    with pytest.raises(RenderError, match=error):
        objects(values)
