"""Fixtures shared by the monitoring tests."""

import json
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from live import Cluster, running, until
from watched import TOP


@pytest.fixture(scope="session")
def cluster(programs: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    folder = tmp_path_factory.mktemp("cluster")
    offset, data = int(subprocess.check_output([TOP / "scripts/free-offset.py"])), folder / "data"
    cluster = Cluster(offset, programs.absolute() / "scatterctl")
    scatter = [cluster.scatterctl, "dev", "--data", data, "--ports", str(offset)]
    # The teams dashboard needs a quota. It applies without authentication too.
    (folder / "auth.toml").write_text('[prefix."team/"]\nbytes = "1GB"\nkeys = 1000\n')
    with running(scatter, folder / "scatter.log", SCATTER_AUTH__FILE=str(folder / "auth.toml")) as process:
        until("cluster", lambda: process.poll() is None and "ready" in (folder / "scatter.log").read_text())
        settings = {"RUN_DATA": str(data), "RUN_PORT_OFFSET": str(offset)}
        with running([TOP / "scripts/monitor.sh"], folder / "monitor.log", **settings):
            until("Prometheus", lambda: "ready" in (folder / "monitor.log").read_text())
            done = threading.Event()
            load = threading.Thread(target=cluster.load, args=(done,))
            load.start()
            try:
                until("first scrape", lambda: len(cluster.values("scatter_has_leader")) == 3)
                # Split and merge a group, so that the group operation panels have data.
                (group,) = json.loads(cluster.run_scatterctl("ring", "--output", "json"))["groups"]
                until("second group", lambda: cluster.run_scatterctl("split", group["id"]))
                until("merge", lambda: cluster.run_scatterctl("merge", group["id"], "--yes"))
                backup = ("--gateway", cluster.url(8080), "backup", "create", str(folder / "backups"))
                until("backup", lambda: cluster.run_scatterctl(*backup))
                record = ["curl", "-fsS", "-XPUT", cluster.url(8080, "/v1/last-restore-point?age=1s&every=1h")]
                until("restore point", lambda: subprocess.run(record, check=False).returncode == 0)
                yield cluster
            finally:
                done.set()
                load.join()
