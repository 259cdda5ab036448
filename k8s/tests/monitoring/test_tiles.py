"""A tile is green only if there is data and the data is good."""

import json
import os
import subprocess
from pathlib import Path

import pytest

from watched import DASHBOARDS, expand_variables, panels

TILES = {panel["title"]: panel for path in DASHBOARDS for panel in panels(path) if panel["type"] == "stat"}
NODE_UP = 'up{scatter_cluster="local",job="scatter-node",instance="a"}'
DEAD = 'scatter_ring_nodes{scatter_cluster="local",instance="admin",state="dead"}'
BACKUP = 'scatter_backup_last_success_timestamp_seconds{scatter_cluster="local"}'
POINT = 'scatter_backup_restore_point_timestamp_seconds{scatter_cluster="local"}'
UNFOLLOW = 'scatter_backup_unfollow_timestamp_seconds{scatter_cluster="local"}'
GOOD, BAD = (f'scatter_requests_total{{scatter_cluster="local",status="{status}"}}' for status in (200, 503))
QUOTAS = {
    f'scatter_team_{name}{{scatter_cluster="local",team="{team}"}}': value
    for team, values in {"a/": "1 10 6 4", "b/": "5 10 1 4", "(others)": "0 0 0 0"}.items()
    for name, value in zip(("bytes", "quota_bytes", "keys", "quota_keys"), values.split(), strict=True)
}


@pytest.mark.parametrize("title", TILES)
def test_a_tile_without_data_is_gray(title: str) -> None:
    """Without this mapping, Grafana uses the color of the lowest threshold."""
    defaults = TILES[title]["fieldConfig"]["defaults"]
    gray = {"match": "null+nan", "result": {"text": "No data", "color": "gray"}}
    assert {"type": "special", "options": gray} in defaults["mappings"]
    assert "noValue" not in defaults


def case(title: str, series: dict[str, str], *expected: float) -> dict[str, object]:
    expression = expand_variables(TILES[title]["targets"][0]["expr"])
    samples = [{"labels": "{}", "value": value} for value in expected]
    return {
        "interval": "15s",
        "input_series": [{"series": name, "values": values} for name, values in series.items()],
        "promql_expr_test": [{"expr": expression, "eval_time": "1m", "exp_samples": samples}],
    }


def test_tiles_distinguish_zero_from_no_data(tmp_path: Path) -> None:
    cases = [
        *(case(title, {}) for title in TILES),
        case("Alerts", {NODE_UP: "1"}, 0),
        case("Nodes down", {NODE_UP: "1", DEAD: "0"}, 0),
        case("Nodes down", {NODE_UP: "0"}, 1),
        case("Nodes down", {NODE_UP: "0", DEAD: "1"}, 1),
        # A pod without an address has no `up` series.
        case("Nodes down", {NODE_UP: "1", DEAD: "1"}, 1),
        case("Backup age", {BACKUP: "0"}),
        case("Backup age", {BACKUP: "20"}, 40),
        case("Restore point", {POINT: "20", UNFOLLOW: "0"}, 40),
        case("Restore point", {POINT: "20", UNFOLLOW: "30"}),
        case("Prefixes with a quota", QUOTAS, 2),
        case("Fullest quota", QUOTAS, 1.5),
        case("Prefixes over quota", QUOTAS, 1),
        case("Failed requests", {GOOD: "0+0x4", BAD: "0+0x4"}, 0),
        case("Failed requests", {GOOD: "0+15x4"}, 0),
        case("Failed requests", {GOOD: "0+15x4", BAD: "0+15x4"}, 0.5),
    ]
    file = tmp_path / "tiles.yaml"
    file.write_text(json.dumps({"tests": cases}))
    subprocess.run([os.environ["PROMTOOL"], "test", "rules", file], check=True)
