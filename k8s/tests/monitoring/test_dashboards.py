"""Tests the dashboard files, and runs their queries against a cluster under load."""

import itertools
import json
from pathlib import Path

import pytest

from live import Cluster, until
from watched import (
    BUILT_IN_SERIES,
    DASHBOARDS,
    TOP,
    dashboard,
    documented,
    expand_variables,
    panels,
    queries,
    selectors,
)

every_dashboard = pytest.mark.parametrize("path", DASHBOARDS, ids=lambda path: path.stem)
MAX_FILE_BYTES = 250_000


def test_files_to_download_are_not_links() -> None:
    assert DASHBOARDS
    assert [path for path in (TOP / "k8s").rglob("*") if path.is_symlink()] == []


@every_dashboard
def test_dashboard_is_importable(path: Path) -> None:
    board = dashboard(path)
    assert path.stat().st_size < MAX_FILE_BYTES
    assert "__inputs" not in board
    assert board["uid"] == f"scatter-{path.stem}"
    assert [variable["name"] for variable in board["templating"]["list"]] == ["datasource", "cluster"]
    for panel in panels(path):
        for part in (panel, *panel["targets"]):
            assert part["datasource"] == {"type": "prometheus", "uid": "${datasource}"}, panel["title"]


@every_dashboard
def test_panels_have_title_description_and_unit(path: Path) -> None:
    ids = [panel["id"] for panel in dashboard(path)["panels"]]
    assert len(set(ids)) == len(ids)
    for panel in panels(path):
        assert panel["title"]
        assert panel["description"], panel["title"]
        assert panel["fieldConfig"]["defaults"]["unit"], panel["title"]
        assert panel["targets"], panel["title"]


@every_dashboard
def test_panels_do_not_overlap(path: Path) -> None:
    taken: dict[tuple[int, int], str] = {}
    for panel in dashboard(path)["panels"]:
        place = panel["gridPos"]
        assert place["x"] + place["w"] <= 24, panel["title"]
        columns, lines = (range(place[at], place[at] + place[size]) for at, size in (("x", "w"), ("y", "h")))
        for cell in itertools.product(columns, lines):
            assert cell not in taken, f"{panel['title']} overlaps {taken[cell]}"
            taken[cell] = panel["title"]


@every_dashboard
def test_grafana_knows_every_field(path: Path) -> None:
    """Grafana's types drop unknown fields, so a round trip through them must change nothing."""
    encoder = pytest.importorskip("grafana_foundation_sdk.cog.encoder")
    types = pytest.importorskip("grafana_foundation_sdk.models.dashboard")
    board = dashboard(path)
    assert json.loads(json.dumps(types.Dashboard.from_json(board), cls=encoder.JSONEncoder)) == board


@pytest.mark.parametrize(("place", "expression"), queries(), ids=[place for place, _ in queries()])
def test_query_uses_documented_metrics_of_one_cluster(place: str, expression: str) -> None:
    for selector in selectors(expression):
        assert selector.name in documented() | BUILT_IN_SERIES, (
            f"{place}: docs/reference/metrics.md has no {selector.name}"
        )
        assert 'scatter_cluster="local"' in selector.prettify(), f"{place}: {selector.name} has no cluster filter"


def test_every_expression_returns_data(cluster: Cluster) -> None:
    missing = dict(queries())

    def all_have_data() -> bool:
        for place, expression in list(missing.items()):
            if cluster.values(expand_variables(expression)):
                del missing[place]
        return not missing

    try:
        until("data for every expression", all_have_data)
    finally:
        print("\n".join(f"{place}: {expand_variables(expression)}" for place, expression in missing.items()))
