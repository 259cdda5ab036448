"""Tests the alert rules and their runbook links, and that a healthy cluster fires no alert."""

import os
import subprocess
import urllib.request
from pathlib import Path

import pytest
import yaml

from live import Cluster, running, until
from watched import ALERTS, BUILT_IN_SERIES, TOP, anchors, documented, rules, selectors

TESTS = sorted((TOP / "k8s/alerts/tests").glob("*.yaml"))
# The chart records these series only for clusters with backups.
OPTIONAL_SERIES = {"scatter:backup_max_age_seconds", "scatter:backup_follows"}


def promtool(*arguments: object, stdin: bytes | None = None) -> None:
    done = subprocess.run([os.environ["PROMTOOL"], *map(str, arguments)], input=stdin, capture_output=True, check=False)
    assert done.returncode == 0, (done.stdout + done.stderr).decode()


def test_rules_are_valid() -> None:
    promtool("check", "rules", ALERTS)


def test_compose_prometheus_config_is_valid() -> None:
    promtool("check", "config", "--syntax-only", TOP / "docker/prometheus.yml")


@pytest.mark.parametrize("path", TESTS, ids=lambda path: path.stem)
def test_alerts_fire_when_they_should(path: object) -> None:
    promtool("test", "rules", path)


def test_every_alert_has_firing_and_non_firing_cases() -> None:
    cases = [
        (one["alertname"], bool(one["exp_alerts"]))
        for path in TESTS
        for case in yaml.safe_load(path.read_text())["tests"]
        for one in case.get("alert_rule_test", [])
    ]
    assert set(cases) == {(rule["alert"], fires) for rule in rules() for fires in (True, False)}


@pytest.mark.parametrize("rule", rules(), ids=lambda rule: rule["alert"])
def test_alert_has_runbook_and_uses_documented_metrics(rule: dict) -> None:
    assert rule["labels"]["severity"] in ("critical", "warning")
    assert set(rule["annotations"]) == {"summary", "description", "runbook_url"}
    page, anchor = rule["annotations"]["runbook_url"].split("#")
    assert page == "http://127.0.0.1:8900/runbooks.html"
    assert anchor in anchors(TOP / "docs/runbooks.md")
    for selector in selectors(rule["expr"]):
        assert selector.name in documented() | BUILT_IN_SERIES | OPTIONAL_SERIES, (
            f"docs/reference/metrics.md has no {selector.name}"
        )


def test_every_runbook_has_an_alert() -> None:
    linked = {rule["annotations"]["runbook_url"].split("#")[1] for rule in rules()}
    assert anchors(TOP / "docs/runbooks.md") - linked == {"runbooks"}


def test_alert_series_exist(cluster: Cluster) -> None:
    series = sorted(
        {selector.prettify().split(" offset ")[0] for rule in rules() for selector in selectors(rule["expr"])}
        - OPTIONAL_SERIES
    )
    until("series for every alert", lambda: all(cluster.values(f"count({one.split('[')[0]})") for one in series))


def test_healthy_cluster_fires_no_alerts(cluster: Cluster) -> None:
    found = until(
        "evaluation of every alert",
        lambda: [
            rule
            for group in cluster.api("rules")["groups"]
            for rule in group["rules"]
            if all(one["health"] != "unknown" for one in group["rules"])
        ],
    )
    assert len(found) == len(rules())
    assert [(rule["name"], rule.get("lastError")) for rule in found if rule["health"] != "ok"] == []
    assert [rule["name"] for rule in found if rule["state"] == "firing"] == []


@pytest.mark.parametrize("program", ["node", "gateway", "admin"])
def test_metrics_pass_promtool_lint(cluster: Cluster, program: str) -> None:
    with urllib.request.urlopen(cluster.programs()[program]) as reply:
        promtool("check", "metrics", stdin=reply.read())


def test_secure_cluster_is_scraped(programs: Path, tmp_path: Path) -> None:
    offset, data = int(subprocess.check_output([TOP / "scripts/free-offset.py"])), tmp_path / "data"
    secure = Cluster(offset, programs.absolute() / "scatterctl")
    scatter = [secure.scatterctl, "dev", "--secure", "--data", data, "--ports", str(offset)]
    settings = {"RUN_DATA": str(data), "RUN_PORT_OFFSET": str(offset)}
    with running(scatter, tmp_path / "scatter.log"):
        until("cluster", lambda: "ready" in (tmp_path / "scatter.log").read_text())
        with running([TOP / "scripts/monitor.sh"], tmp_path / "monitor.log", **settings):
            until("Prometheus", lambda: "ready" in (tmp_path / "monitor.log").read_text())
            until("scrape of every program", lambda: len(secure.values("scatter_auth_file_hash > 0")) == 5)
            assert secure.values("sum(scatter_auth_refusals_total)") == [0]
