"""Writes what is made from the chart: the table of its values, their defaults for `--reuse-values`, the manifests."""

import copy
import json
import re
from pathlib import Path

import yaml

from chart import CHART, MANIFESTS, NAMESPACE, OPEN, RECORD, Values, objects, of_kind, pod_template

# Of a chart, and not of manifests.
HELMS_OWN = ("app.kubernetes.io/managed-by", "helm.sh/chart")
# Nothing secret is rendered: certificates are cert-manager's, tokens the user's.
PRODUCTION = {
    "security": {
        "certificates": {"certManager": {"enabled": True}},
        "callers": {"configMap": "scatter-callers", "tokenSecret": "scatter-tokens"},
    },
    "monitoring": {"serviceMonitors": {"enabled": True}, "rules": {"enabled": True}},
}


def schema_of(path: list[str]) -> dict:
    """What the schema says of a value."""
    schema = whole = json.loads((CHART / "values.schema.json").read_text())
    for key in path:
        schema = schema["properties"][key]
        if "$ref" in schema:
            schema = whole["definitions"][schema["$ref"].rsplit("/", 1)[1]]
    return schema


def is_free(path: list[str]) -> bool:
    """Whether a map holds what the user wants, and not values with names of the chart's."""
    schema = schema_of(path)
    return schema.get("type") == "object" and ("properties" not in schema or path[-1] in ("config", "merge"))


def defaults() -> str:
    """The values as the chart completes those of others. A free map is empty: what a user took out of it stays out."""

    def part(values: dict, path: list[str]) -> dict:
        out = {}
        for key, value in values.items():
            here = [*path, key]
            if isinstance(value, dict):
                out[key] = {} if is_free(here) else part(value, here)
            else:
                out[key] = value
        return out

    text = yaml.safe_dump(part(yaml.safe_load((CHART / "values.yaml").read_text()), []), sort_keys=False)
    return (
        "{{/* The values' defaults, written by `make manifests`: templates see no values.yaml. */}}\n"
        f'{{{{- define "scatter.defaults" -}}}}\n{text}{{{{- end -}}}}\n'
    )


def rows() -> list[tuple[str, str, str]]:
    """Each value with its default and the comment above it."""
    values = yaml.safe_load((CHART / "values.yaml").read_text())
    out: list[tuple[str, str, str]] = []
    path: list[str] = []
    comment: list[str] = []
    for line in (CHART / "values.yaml").read_text().splitlines():
        if found := re.match(r"( *)# ?(.*)", line):
            comment.append(found[2])
        elif found := re.match(r"( *)([A-Za-z]+):", line):
            path = [*path[: len(found[1]) // 2], found[2]]
            value = values
            # Inside of a free map there are no values of the chart's.
            if any(is_free(path[:end]) for end in range(1, len(path))):
                continue
            for key in path:
                value = value[key]
            is_leaf = not isinstance(value, dict) or is_free(path)
            if is_leaf or comment:
                out.append((".".join(path), json.dumps(value) if is_leaf else "", " ".join(comment)))
            comment = []
        elif not line.strip():
            comment = []
    return out


def readme() -> str:
    """The chart's README with its table brought up to date."""
    begin, end = "<!-- values: begin, written by `make manifests` -->\n", "<!-- values: end -->"
    text = (CHART / "README.md").read_text()
    lines = ["| value | default | meaning |", "| --- | --- | --- |"]
    for name, default, meaning in rows():
        shown = f"`{default}`" if default else ""
        lines.append(f"| `{name}` | {shown} | {meaning} |".replace("|  |", "| |", 1))
    before, after = text.split(begin)[0], text.split(end)[1]
    return f"{before}{begin}\n" + "\n".join(lines) + f"\n\n{end}{after}"


class Dumper(yaml.SafeDumper):
    """Indents lists, as people do."""

    def increase_indent(self, flow: bool = False, indentless: bool = False) -> None:  # noqa: ARG002
        return super().increase_indent(flow, False)

    def represent_text(self, text: str) -> yaml.ScalarNode:
        """Keeps lines as lines."""
        return self.represent_scalar("tag:yaml.org,2002:str", text, style="|" if "\n" in text else None)


Dumper.add_representer(str, Dumper.represent_text)


def manifest(found: list[dict]) -> str:
    """Objects as a file for kubectl, in the namespace that kubectl is told."""
    documents = []
    for item in copy.deepcopy(found):
        del item["metadata"]["namespace"]
        for label in HELMS_OWN:
            del item["metadata"]["labels"][label]
        # The chart's note to its next upgrade.
        if item["metadata"].get("annotations", {}).keys() == {RECORD}:
            del item["metadata"]["annotations"]
        head = {key: item.pop(key) for key in ("apiVersion", "kind", "metadata")}
        documents.append(yaml.dump({**head, **item}, Dumper=Dumper, sort_keys=False, width=10**6))
    return "# Written by `make manifests` from the Helm chart.\n" + "---\n".join(documents)


def securing(item: dict) -> dict | None:
    """The patch that turns all on in an object of the base, if it needs one."""
    if item["kind"] == "Service":
        spec = {"ports": [port for port in item["spec"]["ports"] if port["name"] == "http"]}
    elif template := pod_template(item):
        (container,) = template["spec"]["containers"]
        own = {
            "name": container["name"],
            "env": [one for one in container["env"] if one["name"].startswith(("SCATTER_TLS__", "SCATTER_AUTH__"))],
            "volumeMounts": [mount for mount in container["volumeMounts"] if mount["name"] == "security"],
        }
        spec = {"template": {"spec": {"containers": [own], "volumes": template["spec"]["volumes"]}}}
    else:
        return None
    return {"apiVersion": item["apiVersion"], "kind": item["kind"], "metadata": item["metadata"], "spec": spec}


def without_hooks(values: dict) -> list[dict]:
    """The chart's objects, except for the hooks and their ConfigMap."""
    found = objects(Values(values))
    return [item for item in found if item["metadata"]["labels"]["app.kubernetes.io/component"] != "ctl"]


def manifests() -> dict[Path, str]:
    """The files of kustomize's base, and of monitoring and security."""
    base, production = without_hooks(OPEN), without_hooks(PRODUCTION)
    patches = [patch for item in production if (patch := securing(item))]
    parts: dict[str, list[dict]] = {}
    for item in base:
        parts.setdefault(item["metadata"]["labels"]["app.kubernetes.io/component"], []).append(item)
    out = {MANIFESTS / f"base/{component}.yaml": manifest(found) for component, found in parts.items()}
    kinds = ("ServiceMonitor", "PrometheusRule")
    watching = [item for item in production if item["kind"] in kinds]
    out[MANIFESTS / "production/monitoring.yaml"] = manifest(watching)
    for item in of_kind(production, "Certificate"):
        if "dnsNames" in item["spec"]:
            item["spec"]["dnsNames"] = [name for name in item["spec"]["dnsNames"] if NAMESPACE not in name.split(".")]
    kinds = ("Issuer", "Certificate", "ConfigMap")
    out[MANIFESTS / "production/certificates.yaml"] = manifest([item for item in production if item["kind"] in kinds])
    out[MANIFESTS / "production/security.yaml"] = manifest(patches)
    return out


def files() -> dict[Path, str]:
    """All that is written, in the order in which one depends on the other."""
    return {CHART / "templates/_defaults.tpl": defaults(), CHART / "README.md": readme(), **manifests()}


if __name__ == "__main__":
    # The manifests are rendered with the defaults.
    (CHART / "templates/_defaults.tpl").write_text(defaults())
    for path, text in files().items():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
