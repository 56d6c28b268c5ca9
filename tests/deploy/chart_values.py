"""Renders the chart without a cluster."""

import json
from pathlib import Path

import yaml
from claviger_tests import TOP, run

CHART = "deploy/helm/claviger"
PAGE = "docs/kubernetes.md"
REQUIRED = dict(cluster="acme", domain="example.org", image=dict(repository="registry.example.org/claviger"))


def render(values: dict, *options: str, chart: Path = TOP / CHART) -> dict[str, dict]:
    """The resources, by names such as Service/claviger."""
    text = run("helm", "template", "claviger", chart, "-n", "keys", "-f", "-", *options, input=json.dumps(values))
    return {f"{one['kind']}/{one['metadata']['name']}": one for one in yaml.safe_load_all(text) if one}
