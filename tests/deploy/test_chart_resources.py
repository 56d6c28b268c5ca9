"""What the real control plane makes of the chart's resources. No pod starts here: tests/kubernetes has a kubelet."""

import json
from collections.abc import Iterator

import pytest
import yaml
from chart_values import CHART, PAGE
from claviger_tests import TOP, needs_isolation, read_block, run, wait_until
from control_plane import ControlPlane

COMMIT_OF_0_3_0 = "7fc7f659"
BOOTSTRAP = "claviger cert bootstrap --domain example.org --kubernetes claviger/claviger"


@pytest.fixture(scope="module")
def control(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    """With the page's values, and `monitoring`."""
    needs_isolation()
    with ControlPlane(tmp_path_factory.mktemp("resources")).started() as control:
        (control.folder / "values.yaml").write_text(read_block(PAGE, "Before you begin", "yaml"))
        control.shell(f"helm install claviger {CHART} -n claviger --create-namespace -f values.yaml --set monitoring.enabled=true")
        yield control


def get(control: ControlPlane, name: str) -> dict:
    return json.loads(control.shell(f"kubectl -n claviger get {name} -o json"))


def test_each_node_gets_a_host_of_its_own(control: ControlPlane):
    list_hosts = lambda: {pod["spec"].get("nodeName") for pod in get(control, "pods")["items"]} - {None}
    wait_until("three hosts have a pod", lambda: len(list_hosts()) == 3)


def test_the_service_and_the_network_policy_have_each_port(control: ControlPlane):
    caller_ports = {5696, 7001, 7004, 8200, 8443, 8444}
    assert {port["port"] for port in get(control, "service/claviger")["spec"]["ports"]} == caller_ports

    rules = get(control, "networkpolicy/claviger")["spec"]["ingress"]
    assert {port["port"] for rule in rules if rule["from"] for port in rule["ports"]} == caller_ports | {7002, 7003}


def test_the_network_policy_admits_the_nodes_of_other_namespaces(control: ControlPlane):
    """A restore notices in this way that the old cluster still runs."""
    peers = get(control, "networkpolicy/claviger")["spec"]["ingress"][0]["from"]
    (peer,) = (one for one in peers if one.get("namespaceSelector") == {})
    labels = get(control, "statefulset/claviger-1")["spec"]["template"]["metadata"]["labels"]
    assert peer["podSelector"]["matchLabels"].items() <= labels.items()


def test_the_api_server_accepts_all_values(control: ControlPlane):
    render = f"helm template all {CHART} -f {TOP}/tests/deploy/all-values.yaml"
    accepted = json.loads(control.shell(f"{render} | kubectl apply --server-side --dry-run=server -o json -f -"))["items"]
    (service,) = (one["spec"] for one in accepted if one["kind"] == "Service" and one["metadata"]["name"] == "all")
    assert (service["externalTrafficPolicy"], service["loadBalancerSourceRanges"]) == ("Local", ["10.3.0.0/16"])


def test_the_rules_and_the_dashboard_arrive_unchanged(control: ControlPlane):
    assert get(control, "prometheusrule/claviger")["spec"] == yaml.safe_load((TOP / "deploy/prometheus/claviger.rules.yml").read_text())
    assert get(control, "configmap/claviger-dashboard")["data"]["claviger.json"] == (TOP / "deploy/grafana/claviger.json").read_text()


def test_backups_add_valid_rules(control: ControlPlane):
    values = "monitoring.enabled=true,backup.enabled=true,backup.claimName=backups,backup.lineage=a"
    control.shell(f"helm install claviger {CHART} -n backups --create-namespace -f values.yaml --set {values}")
    (rules,) = control.items("apis/monitoring.coreos.com/v1/namespaces/backups/prometheusrules")
    (control.folder / "rules.json").write_text(json.dumps(rules["spec"]))
    control.shell("promtool check rules rules.json && grep -q ClavigerBackupJobFails rules.json")


def test_the_files_of_another_folder_do_not_replace_the_key_of_a_node(control: ControlPlane):
    control.shell(f"{BOOTSTRAP} --out pki && kubectl apply --server-side -k pki")
    key = get(control, "secret/claviger-1-key")["data"]

    control.shell(f"{BOOTSTRAP} --out other --nodes 1")
    assert "immutable" in control.try_shell("kubectl apply --server-side -k other").stderr
    assert get(control, "secret/claviger-1-key")["data"] == key


def test_a_release_of_0_3_0_is_upgraded_with_its_own_values(control: ControlPlane):
    run("git", "archive", "--prefix=claviger/", "-o", control.folder / "old.tgz", f"{COMMIT_OF_0_3_0}:{CHART}", cwd=TOP)
    control.shell("helm install claviger ./old.tgz -n old --create-namespace --set cluster=acme,domain=example.org,image.repository=claviger")
    read_users = lambda: control.shell("kubectl -n old get statefulsets -o jsonpath='{.items[*].spec.template.spec.securityContext}'")
    users = read_users()

    upgrade = f"helm upgrade claviger {CHART} -n old --reuse-values"
    control.shell(f"{upgrade} && helm rollback claviger -n old && {upgrade}")
    control.shell(f"{upgrade} --dry-run=server --set auditFeed.enabled=true,serviceAccount.create=true")
    assert "empty volume" in control.try_shell(f"{upgrade} --set fullnameOverride=other").stderr
    assert read_users() == users
