"""The `consul` command and py-consul."""

import base64
import json
from itertools import accumulate

import consul
import pytest

from guide import Shell, example
from harness import Process, until
from servers import CONSUL, SCATTER, Cluster


@pytest.mark.usefixtures("real_consul")
def test_kv_import_and_export(cluster: Cluster, shell: Shell) -> None:
    cluster.split("app/c")
    for key, value in {f"app/binary?flags={2**64 - 1}": bytes(range(256)), "app/": b"", "app/x/%C3%A9": b"e"}.items():
        assert CONSUL.call(f"PUT kv/{key}", value).body is True
    addresses = f"export CONSUL_HTTP_ADDR=127.0.0.1:{CONSUL.port} SCATTER_CONSUL=127.0.0.1:{SCATTER.port}\n"
    shell.output(addresses + example("From Consul", "sh", page="migrate"))
    cluster.disturb("app/x/")
    assert shell.output("consul kv export") == (shell.directory / "consul.json").read_text()

    output = shell.output(example("The consul command", "sh"))
    assert "\nblue\n" in output and '"Key": "app/colour"' in output
    assert shell.run("get", "consul/app/colour").strip() == "blue"
    assert shell.output("consul kv get -keys app/").split() == ["app/", "app/binary", "app/colour", "app/x/"]
    swap = f"consul kv put -cas -modify-index={SCATTER.call('GET kv/app/colour').index} app/colour red"
    shell.output(swap)
    assert "CAS failed" in shell.failure(swap)
    shell.output("consul kv delete -recurse app/")
    assert shell.output("consul kv get -recurse app/") == ""


@pytest.mark.parametrize("limit", [1, 2])
def test_lock_admits_no_more_than_its_limit(cluster: Cluster, shell: Shell, limit: int) -> None:
    def steps() -> list[int]:
        return [int(step) for step in (shell.directory / "steps").read_text().split()]

    cluster.split("job/8")
    shell.write("steps", "")
    job = "echo 1 >>steps; until [ -e proceed ]; do sleep 0.1; done; echo -1 >>steps"
    contenders = [shell.spawn(f"consul lock -n {limit} job '{job}'") for _ in range(4)]
    until(lambda: len(steps()) >= limit and len(SCATTER.call("GET session/list").body) == 4, "all contenders")
    cluster.disturb("job/0")
    assert steps() == [1] * limit
    shell.write("proceed", "")
    assert [contender.wait() for contender in contenders] == [0] * 4
    assert len(steps()) == 8
    assert max(accumulate(steps())) == limit


def test_watch_follows_a_key_and_a_prefix(cluster: Cluster, shell: Shell) -> None:
    def last(watch: Process) -> dict[str, str] | None:
        if not (lines := watch.output().split("\n")[:-1]):
            return None
        rows = json.loads(lines[-1]) or []
        rows = rows if isinstance(rows, list) else [rows]
        return {row["Key"]: base64.b64decode(row["Value"]).decode() for row in rows}

    def expect(state: dict[str, str]) -> None:
        until(lambda: last(prefix) == state, f"{state} in {prefix.log}")
        until(lambda: last(key) == {name: state[name] for name in state if name == "app/z"}, f"{state} in {key.log}")

    cluster.split("app/m")
    key = shell.spawn("consul watch -type=key -key=app/z cat")
    prefix = shell.spawn("consul watch -type=keyprefix -prefix=app/ cat")
    expect({})
    shell.output("consul kv put app/z 1; consul kv put app/a 2")
    expect({"app/a": "2", "app/z": "1"})
    cluster.disturb("app/z")
    shell.output("consul kv put app/z 3")
    expect({"app/a": "2", "app/z": "3"})
    cluster.disturb("app/b")
    shell.output("consul kv delete app/z")
    expect({"app/a": "2"})


def test_py_consul(cluster: Cluster, shell: Shell) -> None:
    shell.write("example.py", example("Python", "python"))
    assert shell.output("python example.py") == "ada leads\n"
    client = consul.Consul(host="127.0.0.1", port=SCATTER.port)
    index, _ = client.kv.get("jobs/", recurse=True)
    cluster.disturb("jobs/m")
    client.txn.put([{"KV": {"Verb": "set", "Key": key, "Value": "eA=="}} for key in ("jobs/a", "jobs/z")])
    _, rows = client.kv.get("jobs/", recurse=True, index=index)
    assert [row["Value"] for row in rows] == [b"x", b"ada", b"x"]
    assert client.kv.put("jobs/a", "y", cas=rows[0]["ModifyIndex"])
    assert not client.kv.delete("jobs/a", cas=rows[0]["ModifyIndex"])
