"""Tests which upgrades run `scatterctl ok-to-stop`."""

from pathlib import Path
from typing import Any

import pytest

from chart import PERMISSIVE, PRODUCTION_VALUES, UNPROTECTED, Values, merge_values, objects, objects_after

Object = dict[str, Any]

RESTART = {"image": {"tag": "next"}}
ONE_NODE = {"node": {"replicas": 1, "founders": 1}}
NO_ADMIN = {"admin": {"enabled": False}}
DISABLED = {"node": {"okToStop": {"enabled": False}}}
PATCHED = {"node": {"merge": {"StatefulSet": {"spec": {"template": {"spec": {"runtimeClassName": "other"}}}}}}}


def production(values: Object) -> Values:
    return Values(merge_values(PRODUCTION_VALUES, values))


def checks(found: list[Object]) -> list[Object]:
    return [item for item in found if item["metadata"]["name"] == "scatter-ok-to-stop"]


@pytest.mark.parametrize(
    ("before", "after", "is_checked"),
    [
        ({}, RESTART, True),
        ({}, PATCHED, True),
        ({}, {"node": {"config": {"log": {"level": "debug"}}, "drain": {"enabled": False}}}, True),
        (DISABLED, RESTART, True),
        # Such an upgrade renews expired tokens.
        (PATCHED, PATCHED, False),
        ({}, {"node": {"replicas": 5}, "admin": {"config": {"log": {"level": "debug"}}}}, False),
        ({}, {**RESTART, **DISABLED}, False),
        ({}, {"image": {"tag": "0.3.0"}}, False),
        ({}, {"node": {"config": {"policy": {"min_size": 1, "target_size": 1}}}}, False),
        (ONE_NODE, RESTART, False),
        (NO_ADMIN, RESTART, False),
    ],
)
def test_only_restarts_that_can_pass_are_checked(
    *, before: Object, after: Object, is_checked: bool, tmp_path: Path
) -> None:
    assert bool(checks(objects_after(objects(production(before)), production(after), tmp_path))) == is_checked


def test_full_volumes_can_be_expanded(tmp_path: Path) -> None:
    orphaned = [item for item in objects(production({})) if item["kind"] != "StatefulSet"]
    assert not checks(objects_after(orphaned, production({"node": {"storage": {"size": "50Gi"}}}), tmp_path))


def test_the_values_decide_without_a_cluster() -> None:
    assert checks(objects(production({})))
    for values in (Values(), production(ONE_NODE), production(NO_ADMIN)):
        assert not checks(objects(values))


def test_the_check_asks_the_running_admin_server_before_a_drain(tmp_path: Path) -> None:
    patch = {"spec": {"template": {"spec": {"containers": [{"name": "drain", "workingDir": "/"}]}}}}
    after = production({**PERMISSIVE, "ctl": {"merge": {"Job": patch}}})
    (job,) = checks(objects_after(objects(production(UNPROTECTED)), after, tmp_path))
    assert job["metadata"]["annotations"].items() >= {("helm.sh/hook", "pre-upgrade"), ("helm.sh/hook-weight", "-1")}
    (container,) = job["spec"]["template"]["spec"]["containers"]
    assert container["args"] == ["ok-to-stop", "--any", "--wait", "--timeout=2m"]
    assert container["env"] == [{"name": "SCATTER_ADMIN", "value": "http://scatter-admin:8081"}]
