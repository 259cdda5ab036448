"""Tests the chart's values for teams and namespaces."""

import base64
import hashlib
import subprocess
from pathlib import Path

import pytest
import tomllib

from chart import SETS, UNPROTECTED, RenderError, Values, merge_values, objects, objects_after
from test_callers import auth_file, secrets
from test_chart import environment_of, only

LINE = f"2030-01-01 sha256:{'a' * 64}"
SEARCH = {"bytes": "10GiB", "keys": 10_000_000, "requestsPerSecond": 2000, "bytesPerSecond": 5_000_000, "audit": True}


def callers(**values: object) -> dict[str, object]:
    return {"security": {"callers": values}}


def namespaces(**values: object) -> dict[str, object]:
    return {"enabled": True, "namespaces": {"enabled": True, **values}}


TEAMS = callers(
    teams={"search": SEARCH, "shop": {"prefix": "sales/shop/", "tokens": [LINE]}, "plain": {}},
    kubernetes=namespaces(bytes="1.5 GB", requestsPerSecond=500),
)


def test_default_file_has_only_fields_of_the_last_release() -> None:
    file = tomllib.loads(auth_file(objects(Values())))
    assert file.keys() == {"role", "who"}
    assert {field for role in file["role"].values() for field in role} == {
        "read",
        "write",
        "status",
        "orders",
        "metrics",
    }
    assert tomllib.loads(auth_file(objects(Values(callers(operatorSessions=True)))))["role"]["operator"]["sessions"]


def test_teams_and_namespaces_get_prefixes_and_limits(programs: Path, tmp_path: Path) -> None:
    found = objects(Values(TEAMS))
    file, pattern = tomllib.loads(auth_file(found)), "ns-{kubernetes.io/namespace}/"
    owned = {name: role["own"] for name, role in file["role"].items() if "own" in role}
    assert owned == {"search": ["search/"], "shop": ["sales/shop/"], "plain": ["plain/"], "namespace": [pattern]}
    search = {"bytes": "10GiB", "keys": 10_000_000, "audit": True}
    assert file["prefix"] == {"search/": search, pattern: {"bytes": "1.5 GB"}}
    assert file["who"]["namespace"] == {
        "roles": ["namespace"],
        "jwt": {"issuer": "cluster"},
        "requests_per_second": 500,
    }
    assert file["who"]["search"]["bytes_per_second"] == 5_000_000
    assert file["role"]["operator"]["sessions"]
    tokens = secrets(found)["scatter-tokens"]
    assert file["who"]["search"]["tokens"][0].endswith(
        hashlib.sha256(base64.b64decode(tokens["search.token"])).hexdigest()
    )
    assert file["who"]["shop"]["tokens"] == [LINE]
    assert "shop.token" not in tokens
    (tmp_path / "auth.toml").write_text(auth_file(found))
    subprocess.run([programs / "scatterctl", "auth", "check", tmp_path / "auth.toml"], check=True)


def test_an_upgrade_keeps_the_tokens_of_remaining_teams(tmp_path: Path) -> None:
    first = objects(Values(callers(teams={"a": {}, "b": {}})))
    second = objects_after(first, Values(callers(teams={"b": {"keys": 5}, "c": {}})), tmp_path)
    before, after = (secrets(found)["scatter-tokens"] for found in (first, second))
    assert (after.keys() - before.keys(), before.keys() - after.keys()) == ({"c.token"}, {"a.token"})
    assert after["b.token"] == before["b.token"]


def test_the_file_may_add_to_teams() -> None:
    file = """
        # [role.shop]
        [role.other]
        # own = ["shop/"]
        own = ["shop2/", "ns-{kubernetes.io/namespace}/cache/", "consul/ns-{kubernetes.io/namespace}/"] # not "shop/"
        read = ["shop/"]
        [prefix."shop/"]
        keys = 1
        [prefix."ns-shop/"]
        keys = 2
    """
    found = objects(Values(callers(teams={"shop": {}}, kubernetes=namespaces(), file=file)))
    assert tomllib.loads(auth_file(found))["prefix"] == {"shop/": {"keys": 1}, "ns-shop/": {"keys": 2}}


@pytest.mark.parametrize(
    ("values", "part"),
    [
        (callers(teams={"a": {}, "b": {"prefix": "a/b/"}}), "a/b/ of the team b overlaps with a/ of the team a"),
        (callers(teams={"consul": {}}), "Consul's clients"),
        (callers(teams={"ns-shop": {}}, kubernetes=namespaces()), "of the namespaces"),
        (callers(kubernetes=namespaces(prefix="c")), "Consul's clients"),
        (callers(kubernetes={"namespaces": {"enabled": True}}), "needs `kubernetes.enabled`"),
        (callers(teams={"a": {}}, file="[role.a]"), r"repeats \[role.a\]"),
        (callers(teams={"a": {}}, file='[role.b]\n [ who."a" ] # b'), "repeats . who"),
        (callers(teams={"a": {"keys": 1}}, file="[prefix.'a/']"), "repeats .prefix"),
        (callers(kubernetes=namespaces(), file="[who.namespace]"), "repeats .who.namespace"),
        (callers(teams={"a": {}}, file='[role.b]\nown = ["a/b/"]'), "a/b/ in `own` overlaps with a/ of the team a"),
        (callers(teams={"a": {"prefix": "b/a/"}}, file="[role.b]\nown = [\n'c/', # it's [c]\n'b/',\n]"), "b/ in `own`"),
        (callers(teams={"t-a": {}}, file="[role]\nb = { own = ['t-{sub}/'] }"), "overlaps with t-a/"),
        (callers(kubernetes=namespaces(), file="[role]\nb.own = ['ns-b/']"), "overlaps with ns- of the namespaces"),
        (callers(teams={"operator": {}}), "uses this name itself"),
        (callers(teams={"a": {"bytes": "10G"}}), "bytes"),
        (callers(teams={"a": {"prefix": "a"}}), "prefix"),
        (callers(teams={"a": {}}, tokenSecret="own"), "needs `tokens`"),
        (merge_values(UNPROTECTED, callers(teams={"a": {}})), "turn security on"),
    ],
)
def test_invalid_teams_are_refused(values: dict[str, object], part: str) -> None:
    with pytest.raises(RenderError, match=part):
        objects(Values(values))


@pytest.mark.parametrize("name", ["default", "open", "other-settings"])
def test_each_program_copies_its_audit_records_to_a_volume(name: str) -> None:
    found = objects(SETS[name])
    for kind, component in (("StatefulSet", "node"), ("Deployment", "gateway"), ("Deployment", "admin")):
        (container,) = only(found, kind, component)["spec"]["template"]["spec"]["containers"]
        writable = [Path(mount["mountPath"]) for mount in container["volumeMounts"] if not mount.get("readOnly")]
        assert Path(environment_of(found, kind, component)["SCATTER_AUDIT_COPY"]).parent in writable
