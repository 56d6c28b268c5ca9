"""What the chart renders from its values without a cluster, as under Argo CD. These tests need only `helm`."""

import json
import re
import shutil
import tomllib
from pathlib import Path

import pytest
import yaml
from chart_values import CHART, REQUIRED, render
from claviger_tests import TOP, read_block

ALL_VALUES = yaml.safe_load((TOP / "tests/deploy/all-values.yaml").read_text())


def list_pods(resources: dict[str, dict]) -> list[dict]:
    """The templates of a node, the backup and the audit feed."""
    owners = resources["StatefulSet/claviger-1"], resources["CronJob/claviger-backup"]["spec"]["jobTemplate"], resources["Deployment/claviger-audit"]
    return [owner["spec"]["template"] for owner in owners]


def parse_sections(text: str) -> dict[str, dict]:
    sections = tomllib.loads(text)
    return {f"tls.{name}": settings for name, settings in sections.pop("tls").items()} | sections


def test_config_takes_exactly_the_settings_of_the_example_file():
    text = (TOP / "deploy/clavigerd.example.toml").read_text()
    example = parse_sections(re.sub(r"^#(?=\S)", "", text, flags=re.M))
    example["hsm"] |= tomllib.loads(re.search(r"program = .*", text)[0])
    schema = json.loads((TOP / CHART / "values.schema.json").read_text())["properties"]["config"]["properties"]
    assert schema.keys() == example.keys()
    for section in example.keys() - {"peers", "tls.workloads"}:
        assert schema[section]["properties"].keys() == example[section].keys() and schema[section]["additionalProperties"] is False
    del example["node"]["data_dir"]
    rendered = parse_sections(render(REQUIRED | dict(config=example))["ConfigMap/claviger"]["data"]["clavigerd.toml"])
    del rendered["node"]["data_dir"]
    assert rendered == example


@pytest.mark.parametrize("values, message", [
    ("cluster=", "cluster is missing"),
    ("replicas=3", "replicas"),
    ("enabled=false", "condition: claviger.enabled"),
    ("ports.transit=443", "transit"),
    ("ports.transit=8200,ports.kmip=8200", "are the same"),
    ("joining={4}", "node 4 is in `joining`"),
    ("nodes={1,3}", "node 2 is missing"),
    ("nodes={12,8,9,11}", "node 10 is missing"),
    ("config.node.data_dir=/tmp", "off the volume"),
    ("config.audit.keep_day=400", "keep_day"),
    ("config.audits.keep_days=400", "audits"),
    ("config.audit.keep_days=400d", "keep_days"),
    ("config.unseal.by_peers=true", "clone-risk"),
    ("config.hsm.program=unwrap", "program"),
    ("config.peers.4=host", "peers"),
    ("addresses.4=host:7002", "addresses"),
    ("config.node.witness=true", "the value `witness`"),
    ("witness=true,config.hsm.key=root", "a witness never opens"),
    ("serviceAccount.name=a,serviceAccountName=b", "set only one"),
    ("serviceAccount.annotations.role=a", "needs serviceAccount.create"),
    ("backup.enabled=true,backup.to=/tmp/x,backup.lineage=a", "backup.to must be"),
    ("certManager.enabled=true,certManager.callersIssuer.name=a,certManager.peersIssuer.name=a", "two authorities"),
])
def test_bad_values_are_refused(values: str, message: str):
    with pytest.raises(AssertionError) as refusal:
        render(REQUIRED, "--set", values)
    assert message in str(refusal.value).split("\nassert ")[0]


@pytest.mark.parametrize("values", ["nodes={1,3},retired={2}", "nodes={1,3,4}", "nodes={4,5}", "nodes={1,3},config.peers.2=south.example.org:7002"])
def test_deliberate_gaps_are_accepted(values: str):
    assert "StatefulSet/claviger-2" not in render(REQUIRED, "--set", values)


def test_argo_cd_prunes_nothing_that_a_node_needs():
    resources = render(ALL_VALUES)
    for name in ("StatefulSet/claviger-1", "Certificate/claviger-1-peer", "Certificate/claviger-1-server"):
        assert resources[name]["metadata"]["annotations"]["argocd.argoproj.io/sync-options"] == "Prune=false"
    assert {one["metadata"]["namespace"] for one in resources.values() if "AdmissionPolicy" not in one["kind"]} == {"keys"}


def assert_no_fixed_user(resources: dict[str, dict]) -> None:
    for pod in list_pods(resources):
        context = pod["spec"]["securityContext"]
        assert context["runAsNonRoot"] and not context.keys() & {"runAsUser", "runAsGroup", "fsGroup"}


@pytest.mark.parametrize("context", [None, dict(runAsUser=None, runAsGroup=None, fsGroup=None)])
def test_null_removes_the_fixed_user(context: dict | None):
    assert_no_fixed_user(render(ALL_VALUES | dict(podSecurityContext=context)))


def test_a_parent_chart_enables_the_chart_for_openshift(tmp_path: Path):
    shutil.copytree(TOP / CHART, tmp_path / "charts/claviger")
    dependency = dict(name="claviger", version="*", condition="claviger.enabled")
    (tmp_path / "Chart.yaml").write_text(json.dumps(dict(apiVersion="v2", name="parent", version="1.0.0", dependencies=[dependency])))
    values = ALL_VALUES | yaml.safe_load(read_block("docs/kubernetes.md", "OpenShift", "yaml")) | dict(enabled=True)
    (tmp_path / "values.yaml").write_text(json.dumps({"claviger": values, "global": dict(team="security")}))
    assert_no_fixed_user(render({}, chart=tmp_path))
    assert not render(dict(claviger=dict(enabled=False)), chart=tmp_path)


def test_pod_values_add_to_the_rules_of_the_chart():
    node, backup, feed = (pod["spec"] for pod in list_pods(render(ALL_VALUES)))
    rules = node["affinity"]["podAntiAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    assert [rule["topologyKey"] for rule in rules] == ["rack", "kubernetes.io/hostname"]
    assert [(one["topologyKey"], one["labelSelector"]) for one in node["topologySpreadConstraints"]] == [("rack", rules[1]["labelSelector"])]
    assert backup["affinity"] == feed["affinity"] == dict(nodeAffinity=node["affinity"]["nodeAffinity"])
    names = [one["name"] for one in node["initContainers"] + node["containers"] + feed["containers"]]
    assert names == ["prepare", "clavigerd", "sidecar", "feed", "collector"]
    assert (node["securityContext"]["fsGroup"], node["securityContext"]["supplementalGroups"]) == (10001, [1000680000])
    assert [pod.get("serviceAccountName") for pod in (node, backup, feed)] == ["claviger", "backup", None]


def test_labels_reach_every_pod_and_cannot_break_a_selector():
    values = r"podLabels.app\.kubernetes\.io/component=node,backup.podLabels.team=storage,podAnnotations.role=unwrap,backup.podAnnotations.role=null"
    pods = [pod["metadata"] for pod in list_pods(render(ALL_VALUES, "--set", values))]
    assert [pod["labels"]["app.kubernetes.io/component"] for pod in pods] == ["node", "backup", "audit"]
    assert [pod["labels"]["team"] for pod in pods] == ["security", "storage", "security"]
    assert [pod["annotations"].get("role") for pod in pods] == ["unwrap", None, "unwrap"]
    assert all(pod["annotations"]["example.org/owner"] == "security" for pod in pods)


def test_istio_gets_a_protocol_for_every_port_and_injects_no_sidecar():
    resources = render(ALL_VALUES | yaml.safe_load(read_block("docs/kubernetes.md", "Istio", "yaml")))
    assert {port["appProtocol"] for name in ("claviger", "claviger-nodes") for port in resources[f"Service/{name}"]["spec"]["ports"]} == {"tcp"}
    assert all(pod["metadata"]["labels"]["sidecar.istio.io/inject"] == "false" for pod in list_pods(resources))


def test_fullname_override_renames_resources_and_references():
    resources = render(ALL_VALUES, "--set", "fullnameOverride=store,monitoring.rules=false,monitoring.dashboard=false")
    assert all(name.split("/")[1].startswith("store") for name in resources)
    assert not re.findall(r'"claviger-(?:\d|nodes|audit)|[nN]ame": "claviger-backup"', json.dumps(resources))
    assert '"store-4-0.store-nodes.keys.svc:7002"' in resources["ConfigMap/store"]["data"]["clavigerd.toml"]


@pytest.mark.parametrize("on_change", [True, None])
def test_copies_on_change_go_where_the_scheduled_backups_go(on_change: bool | None):
    """None stands for `--reuse-values` from a release without this value."""
    values = REQUIRED | dict(backup=dict(enabled=True, claimName="backups", lineage="a", onChange=on_change))
    resources = render(values)
    job = resources["CronJob/claviger-backup"]["spec"]["jobTemplate"]["spec"]["template"]
    watcher = resources["Deployment/claviger-backup-on-change"]["spec"]["template"]

    once = job["spec"]["containers"][0]
    changes_only = dict(name="CLAVIGER_BACKUP_CHANGES_ONLY", value="true")
    [run] = watcher["spec"]["containers"]
    assert run["args"] == ["run", *once["args"][1:], "--metrics", "/metrics/claviger.prom"]
    assert run["env"] == [*once["env"], changes_only]
    assert all(mount in run["volumeMounts"] for mount in once["volumeMounts"])
    assert all(volume in watcher["spec"]["volumes"] for volume in job["spec"]["volumes"])

    for pod, other in (job, watcher), (watcher, job):
        [same_host] = pod["spec"]["affinity"]["podAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
        assert same_host["labelSelector"]["matchLabels"].items() <= other["metadata"]["labels"].items()

    assert "Deployment/claviger-backup-on-change" not in render(values, "--set", "backup.onChange=false")
