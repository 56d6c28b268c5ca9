"""No everyday command of helm or kubectl deletes a node. These tests use the real control plane, and start no pod."""

import json
import tomllib
from collections.abc import Iterator

import pytest
from chart_values import CHART, REQUIRED
from claviger_tests import TOP, needs_isolation, run, wait_until
from control_plane import ControlPlane

COMMIT_OF_0_5_0 = "c98cae2d"
REPLACED = "--set 'nodes={1,3,4},retired={2}'"
PROTECTED = "--set deletionProtection=true"


@pytest.fixture(scope="module")
def control(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    needs_isolation()
    with ControlPlane(tmp_path_factory.mktemp("guards")).started() as control:
        # No host matches. An unscheduled pod can be deleted without a kubelet.
        (control.folder / "values.yaml").write_text(json.dumps(REQUIRED | dict(nodeSelector=dict(pool="none"))))
        run("git", "archive", "--prefix=claviger/", "-o", control.folder / "old.tgz", f"{COMMIT_OF_0_5_0}:{CHART}", cwd=TOP)
        yield control


def apply(control: ControlPlane, namespace: str, options: str = "", chart: str = CHART) -> str:
    return control.shell(f"helm upgrade --install claviger {chart} -n {namespace} --create-namespace -f values.yaml {options}")


def list_uids(control: ControlPlane, namespace: str, kinds: str = "statefulset") -> dict[str, str]:
    found = json.loads(control.shell(f"kubectl -n {namespace} get {kinds} -l app.kubernetes.io/instance=claviger -o json"))["items"]
    return {f"{one['kind']}/{one['metadata']['name']}": one["metadata"]["uid"] for one in found}


def assert_nodes(control: ControlPlane, namespace: str, *numbers: int) -> None:
    names = control.shell(f"kubectl -n {namespace} get statefulsets -o jsonpath='{{.items[*].metadata.name}}'").split()
    assert names == [f"claviger-{number}" for number in numbers]


def mark_ready(control: ControlPlane, namespace: str, number: int, is_ready: bool = True) -> None:
    status = dict(status=dict(phase="Running", conditions=[dict(type="Ready", status=str(is_ready))]))
    wait_until("the pod exists", lambda: control.api("PATCH", f"api/v1/namespaces/{namespace}/pods/claviger-{number}-0/status", status).ok)


def install_protected(control: ControlPlane, namespace: str) -> None:
    apply(control, namespace, PROTECTED)
    for number in (1, 2, 3):
        mark_ready(control, namespace, number)
    trial = f"kubectl -n {namespace} delete statefulset claviger-1 --dry-run=server"
    wait_until("the policy is in force", lambda: "claviger/unprotected" in control.try_shell(trial).stderr)


@pytest.mark.parametrize("namespace, first_chart", [("from-this", CHART), ("from-old", "./old.tgz")])
def test_a_rollback_past_a_replacement_keeps_the_new_node(control: ControlPlane, namespace: str, first_chart: str):
    apply(control, namespace, chart=first_chart)
    apply(control, namespace, f"--reuse-values {REPLACED}")
    assert_nodes(control, namespace, 1, 3, 4)
    before = list_uids(control, namespace)

    control.shell(f"helm rollback claviger 1 -n {namespace}")
    assert before.items() <= list_uids(control, namespace).items()

    # The ConfigMap has forgotten node 4, but the node still has its own address.
    config = control.api("GET", f"api/v1/namespaces/{namespace}/configmaps/claviger").json()["data"]["clavigerd.toml"]
    assert "4" not in tomllib.loads(config)["peers"]
    assert f"claviger-4-0.claviger-nodes.{namespace}.svc:7002" in control.shell(f"kubectl -n {namespace} get statefulset claviger-4 -o json")

    assert "node 4 exists" in control.try_shell(f"helm upgrade claviger {CHART} -n {namespace} -f values.yaml").stderr
    apply(control, namespace, REPLACED)
    assert list_uids(control, namespace) == before


def test_a_rollback_past_a_growth_allows_no_eviction_until_the_next_upgrade(control: ControlPlane):
    grown = "--set 'nodes={1,2,3,4,5}'"
    eviction = dict(apiVersion="policy/v1", kind="Eviction", metadata=dict(name="claviger-1-0"))
    try_evict = lambda: control.api("POST", "api/v1/namespaces/grown/pods/claviger-1-0/eviction?dryRun=All", eviction)
    apply(control, "grown")
    apply(control, "grown", grown)
    for number in range(1, 6):
        mark_ready(control, "grown", number)
    wait_until("the budget allows an eviction", lambda: try_evict().ok)

    control.shell("helm rollback claviger 1 -n grown")
    wait_until("evictions are refused", lambda: "more than one PodDisruptionBudget" in try_evict().text)

    apply(control, "grown", grown)
    assert list_uids(control, "grown", "pdb").keys() == {"PodDisruptionBudget/claviger-of-5"}
    wait_until("the budget allows an eviction", lambda: try_evict().ok)


def test_an_upgrade_removes_the_network_policy_that_a_rollback_has_kept(control: ControlPlane):
    apply(control, "locked", "--set networkPolicy.enabled=false")
    apply(control, "locked")
    control.shell("helm rollback claviger 1 -n locked")

    apply(control, "locked", "--set networkPolicy.enabled=false")
    assert not control.items("apis/networking.k8s.io/v1/namespaces/locked/networkpolicies")


def test_a_failed_upgrade_and_a_forced_one_keep_the_nodes(control: ControlPlane):
    apply(control, "forced", "--server-side=false")
    before = list_uids(control, "forced")

    apply(control, "forced", "--force-replace")
    assert list_uids(control, "forced") == before

    # The audit feed never becomes ready.
    values = "--set 'nodes={1,2,3,4},auditFeed.enabled=true'"
    upgrade = f"helm upgrade claviger {CHART} -n forced -f values.yaml --rollback-on-failure --timeout 5s {values}"
    assert control.try_shell(upgrade).returncode != 0
    assert_nodes(control, "forced", 1, 2, 3, 4)


def test_an_uninstallation_keeps_what_the_nodes_need(control: ControlPlane):
    kinds = "statefulset,service,configmap,pdb,networkpolicy,serviceaccount"
    apply(control, "gone", "--set serviceAccount.create=true")
    before = list_uids(control, "gone", kinds)
    assert len(before) == 9

    control.shell("helm uninstall claviger -n gone")
    assert list_uids(control, "gone", kinds) == before

    apply(control, "gone", "--set serviceAccount.create=true")
    assert list_uids(control, "gone", kinds) == before

    apply(control, "gone", "--set networkPolicy.enabled=false")
    assert not control.items("apis/networking.k8s.io/v1/namespaces/gone/networkpolicies")


def test_an_uninstallation_keeps_the_certificates_of_the_nodes(control: ControlPlane):
    issuers = "certManager.callersIssuer.name=callers,certManager.peersIssuer.name=peers"
    apply(control, "issued", f"--set certManager.enabled=true,{issuers},auditFeed.enabled=true")

    control.shell("helm uninstall claviger -n issued")
    kept = list_uids(control, "issued", "certificates")
    assert kept.keys() == {f"Certificate/claviger-{node}-{use}" for node in (1, 2, 3) for use in ("peer", "server")}


def test_rights_in_one_namespace_are_enough_by_default(control: ControlPlane):
    control.shell("""
        kubectl create namespace tenant
        kubectl -n tenant create role all --verb get --resource pods
        kubectl -n tenant patch role all -p '{"rules": [{"apiGroups": ["*"], "resources": ["*"], "verbs": ["*"]}]}'
        kubectl -n tenant create rolebinding all --role all --user tenant""")
    upgrade = f"helm upgrade --install claviger {CHART} -n tenant -f values.yaml --kube-as-user tenant"
    control.shell(upgrade)
    control.shell(f"{upgrade} {REPLACED}")
    assert_nodes(control, "tenant", 1, 3, 4)


def test_a_node_cannot_become_a_witness(control: ControlPlane):
    apply(control, "voters")
    assert "become a witness" in control.try_shell(f"helm upgrade claviger {CHART} -n voters -f values.yaml --set witness=true").stderr


@pytest.fixture(scope="module")
def protected(control: ControlPlane) -> ControlPlane:
    install_protected(control, "protected")
    return control


@pytest.mark.parametrize("command", [
    "delete statefulset claviger-1",
    "delete statefulset --all --cascade=orphan",
    "delete pod claviger-1-0 claviger-2-0",
    "delete pod --all --force --grace-period=0",
    "delete --raw /api/v1/namespaces/protected/pods",
    "delete pvc data-claviger-1-0",
    "delete service claviger-nodes",
    "delete namespace protected",
    "scale statefulset --all --replicas 0",
    "scale statefulset claviger-1 --replicas 2",
    """patch statefulset claviger-1 -p '{"spec": {"replicas": 0}}'""",
])
def test_protection_refuses(protected: ControlPlane, command: str):
    before = list_uids(protected, "protected", "statefulset,pod")
    assert "claviger/unprotected=true" in protected.try_shell(f"kubectl -n protected {command}").stderr
    assert list_uids(protected, "protected", "statefulset,pod") == before


def test_protection_leaves_other_objects_and_releases_alone(protected: ControlPlane):
    protected.shell(f"""
        kubectl -n protected rollout restart statefulset
        helm install claviger-2 {CHART} -n protected -f values.yaml
        kubectl -n protected scale statefulset claviger-2-1 --replicas 0
        kubectl -n protected delete statefulset claviger-2-1
        kubectl create namespace other
        kubectl -n other create service clusterip claviger-nodes --tcp 1
        kubectl -n other delete service claviger-nodes
        kubectl delete namespace other --wait=false""")


def test_protection_lets_kubernetes_delete_the_ready_pod_of_a_deleted_stateful_set(control: ControlPlane):
    install_protected(control, "lost")
    control.shell("kubectl -n lost annotate statefulset claviger-2 claviger/unprotected=true && kubectl -n lost delete statefulset claviger-2")
    wait_until("the pod is deleted", lambda: "Pod/claviger-2-0" not in list_uids(control, "lost", "pod"))


def test_protection_allows_evictions_replacements_and_what_its_message_says(control: ControlPlane):
    install_protected(control, "open")
    eviction = lambda number: dict(apiVersion="policy/v1", kind="Eviction", metadata=dict(name=f"claviger-{number}-0"))
    evict = lambda number: control.api("POST", f"api/v1/namespaces/open/pods/claviger-{number}-0/eviction", eviction(number)).status_code
    wait_until("the budget allows an eviction", lambda: evict(1) == 201)
    assert evict(2) == 429

    mark_ready(control, "open", 3, is_ready=False)
    control.shell("kubectl -n open delete pod claviger-3-0")

    apply(control, "open", f"{PROTECTED} {REPLACED}")
    assert_nodes(control, "open", 1, 3, 4)
    wait_until("the retired volume can be deleted", lambda: control.try_shell("kubectl -n open delete pvc data-claviger-2-0").returncode == 0)

    mark_ready(control, "open", 4)
    for target in ("pod claviger-4-0", "statefulset claviger-4", "namespace open"):
        command = f"kubectl -n open delete {target} --wait=false"
        hint = control.try_shell(command).stderr.split("first run: ")[1]
        control.shell(f"{hint}\n{command}")
