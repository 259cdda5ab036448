"""Loads the dashboards and alert rules, and finds the metrics that their expressions use."""

import functools
import json
import re
from collections.abc import Iterator
from pathlib import Path

import promql_parser
import yaml

TOP = Path(__file__).resolve().parents[3]
DASHBOARDS = sorted((TOP / "k8s/chart/dashboards").glob("*.json"))
ALERTS = TOP / "k8s/chart/alerts/scatter.yaml"
# Series that Prometheus generates itself.
BUILT_IN_SERIES = {"up", "ALERTS"}


def dashboard(path: Path) -> dict:
    return json.loads(path.read_text())


def panels(path: Path) -> list[dict]:
    """Returns a dashboard's panels, without the row headings."""
    return [panel for panel in dashboard(path)["panels"] if panel["type"] != "row"]


def queries() -> list[tuple[str, str]]:
    """Returns the location and expression of every dashboard query."""
    return [
        (f"{path.stem}: {panel['title']}: {target['refId']}", target["expr"])
        for path in DASHBOARDS
        for panel in panels(path)
        for target in panel["targets"]
    ]


def rules() -> list[dict]:
    return [rule for group in yaml.safe_load(ALERTS.read_text())["groups"] for rule in group["rules"]]


def expand_variables(expression: str) -> str:
    """Substitutes the dashboard variables, as Grafana does."""
    return expression.replace("$cluster", "local").replace("$__rate_interval", "1m")


def selectors(expression: str) -> Iterator[promql_parser.VectorSelector]:
    """Returns the vector selectors in an expression."""

    def within(part: object) -> Iterator[promql_parser.VectorSelector]:
        if isinstance(part, promql_parser.VectorSelector):
            yield part
        for name in ("lhs", "rhs", "expr", "param", "args", "vector_selector"):
            inner = getattr(part, name, None)
            for one in inner if isinstance(inner, list) else [inner]:
                if one is not None:
                    yield from within(one)

    return within(promql_parser.parse(expand_variables(expression)))


@functools.cache
def documented() -> set[str]:
    """The series of all metrics in docs/reference/metrics.md."""
    text = (TOP / "docs/reference/metrics.md").read_text()
    names = set(re.findall(r"`(process_\w+)`", text))
    for name, kind in re.findall(r"^\| `(\w+)(?:\{[^}]*\})?` \| (\w+) \|", text, re.MULTILINE):
        names |= {f"{name}_{part}" for part in ("bucket", "sum", "count")} if kind == "histogram" else {name}
    return names


def anchors(path: Path) -> set[str]:
    """The anchors of a document's headings, as GitHub names them."""
    headings = re.findall(r"^#+ (.+)$", path.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}
