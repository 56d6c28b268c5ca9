"""Upgrades, growth, automatic opening and a restore under the chart. Each test starts its own Kubernetes."""

import json
import re
from pathlib import Path

import yaml
from chart_pages import (
    CHART,
    NAMESPACE,
    OPERATIONS,
    PAGE,
    ROOT,
    UPGRADE,
    follow,
    forwarded,
    installed,
    node_state,
    open_node,
    run_as_custodian,
    save_backup,
    wait_for_ready_nodes,
)
from claviger_tests import TOP, read_block, run
from kubelet import Kubelet

RESTORE, COMMIT_OF_0_3_0 = "docs/kubernetes-restore.md", "7fc7f659"


def restart_node(kubelet: Kubelet, number: int) -> None:
    kubelet.control.shell(f"kubectl -n {NAMESPACE} delete pod claviger-{number}-0")
    open_node(kubelet, number)
    wait_for_ready_nodes(kubelet, 1, 2, 3)


def add_two_nodes(kubelet: Kubelet, script: str, *voters: int) -> None:
    """Adds nodes 4 and 5. `voters` are all nodes afterwards."""
    members = lambda: json.loads(kubelet.control.shell(f"{ROOT} operator members --output json"))["nodes"]
    joining, promoting = re.split("(?=claviger operator promote)", script)
    follow(kubelet.control, joining)
    kubelet.wait_until("both nodes have joined", lambda: {4, 5} <= {member["node"] for member in members()})
    follow(kubelet.control, promoting)
    kubelet.wait_until("node 5 is back", lambda: node_state(kubelet, 5) == "sealed")
    open_node(kubelet, 4)
    wait_for_ready_nodes(kubelet, *voters)
    assert {member["node"] for member in members() if member["votes"]} == set(voters)


def test_a_release_of_0_3_0_is_upgraded_and_grows_to_five(tmp_path: Path):
    run("git", "archive", "--prefix=claviger/", "-o", tmp_path / "old.tgz", f"{COMMIT_OF_0_3_0}:{CHART}", cwd=TOP)
    with installed(tmp_path, "./old.tgz") as kubelet:
        control = kubelet.control
        save_backup(kubelet, "./old.tgz")
        processes = lambda: [kubelet.pods[NAMESPACE, f"claviger-{number}-0"].process.pid for number in (1, 2, 3)]
        before, context = processes(), kubelet.pods[NAMESPACE, "claviger-2-0"].spec["securityContext"]
        reuse = f"helm upgrade claviger {CHART} -n {NAMESPACE} --reuse-values"
        control.shell(f"{reuse} && helm rollback claviger -n {NAMESPACE} && {reuse}")
        control.shell(f"{reuse} --dry-run=server --set auditFeed.enabled=true,serviceAccount.create=true")
        assert "empty volume" in control.try_shell(f"{reuse} --set fullnameOverride=other").stderr
        assert processes() == before
        restart_node(kubelet, 2)
        assert kubelet.pods[NAMESPACE, "claviger-2-0"].spec["securityContext"] == context

        follow(control, read_block(OPERATIONS, "Upgrade or change a setting", "sh"))
        open_node(kubelet, 3)
        wait_for_ready_nodes(kubelet, 1, 2, 3)
        # Node 1 still runs with the old addresses, and has learned the new ones.
        printed = control.shell(f"{ROOT} key rotate invoices && {ROOT} operator snapshot save --out mixed.snapshot 2>&1")
        for address in ("1-0.claviger-nodes:7002", "2-0.claviger-nodes.claviger.svc:7002", "3-0.claviger-nodes.claviger.svc:7002"):
            assert address in printed

        add_two_nodes(kubelet, read_block(OPERATIONS, "Grow to five nodes", "sh"), 1, 2, 3, 4, 5)
        assert processes()[0] == before[0]


def test_pods_with_slots_open_themselves_and_a_mandate_takes_effect_at_once(tmp_path: Path):
    with installed(tmp_path) as kubelet:
        control, file = kubelet.control, tmp_path / "values.yaml"
        # test_unwrap_program.py runs `aws kms decrypt`. This test is about the mounts, the account and each node's own key.
        values = re.sub("aws kms .* fileb://", "cat ", read_block(OPERATIONS, "Open pods with a cloud KMS", "yaml"))
        file.write_text(yaml.safe_dump(yaml.safe_load(file.read_text()) | yaml.safe_load(values), default_flow_style=None))
        control.shell("mkdir wrapped && for n in 1 2 3 4 5; do openssl rand -hex 32 > wrapped/$n; done")
        follow(control, read_block(OPERATIONS, "Open pods with a cloud KMS", "sh"))
        for number in (1, 2, 3):
            restart_node(kubelet, number)
        assert kubelet.pods[NAMESPACE, "claviger-1-0"].spec["serviceAccountName"] == "claviger"
        with forwarded(kubelet, read_block(PAGE, "Check the cluster", "sh")):
            follow(control, read_block(OPERATIONS, "Add the slots", "sh"))
        control.shell(f"kubectl -n {NAMESPACE} delete pod --all")
        kubelet.wait_until("all nodes open themselves", lambda: all(node_state(kubelet, number) == "open" for number in (1, 2, 3)))
        wait_for_ready_nodes(kubelet, 1, 2, 3)

        control.shell(f"""
            kubectl -n {NAMESPACE} scale statefulset claviger-2 claviger-3 --replicas 0
            kubectl -n {NAMESPACE} wait --for=delete --timeout=2m pod/claviger-{{2,3}}-0""")
        kubelet.wait_until("node 1 asks for a mandate", lambda: control.try_shell(f"{ROOT} operator recover > mandate").returncode == 0)
        mandate = re.search(r"--mandate (\S+)", (tmp_path / "mandate").read_text())[1]
        for who in ("ada", "cleo"):
            run_as_custodian(control, who, f"custodian consent shares/{who}.share --mandate {mandate}")
        kubelet.wait_until("node 1 serves alone", lambda: control.try_shell(f"{ROOT} key rotate invoices").returncode == 0)
        control.shell(f"sed -i 's/^nodes: .*/nodes: [1]/; s/^retired: .*/retired: [2, 3]/' values.yaml && {UPGRADE}")
        add_two_nodes(kubelet, read_block(OPERATIONS, "Grow to five nodes", "sh").replace("1, 2, 3, ", "1, "), 1, 4, 5)


def test_a_restore_in_another_namespace_is_refused_until_the_old_nodes_are_gone(tmp_path: Path):
    with installed(tmp_path) as kubelet:
        control, values = kubelet.control, read_block(RESTORE, "Start an empty node", "yaml")
        app = "claviger --config pki/service-app/config.toml"
        control.shell(f"""
            claviger cert bootstrap --out pki --domain example.org --kubernetes claviger/claviger --service app
            {ROOT} role grant spiffe://example.org/claviger/service/app invoices=encrypt,decrypt
            echo paid | {app} encrypt --key invoices -o letter.clav""")
        lineage = save_backup(kubelet)
        printed = control.shell(f"{ROOT} operator snapshot save --out manual.snapshot 2>&1")
        assert all(address in printed for address in yaml.safe_load(values)["config"]["peers"].values())
        # The IDs that OpenShift would assign.
        (tmp_path / "restored.yaml").write_text(values + "podSecurityContext: { runAsUser: 1000680000, runAsGroup: 0, fsGroup: 1000680000 }")
        control.shell(f"LINEAGE={lineage} BACKUPS=kubelet/{NAMESPACE}/backups/claviger\n" + read_block(RESTORE, "Start an empty node", "sh"))
        kubelet.wait_until("node 4 answers", lambda: node_state(kubelet, 4, "restored") == "uninitialized")

        policy = control.items(f"apis/networking.k8s.io/v1/namespaces/{NAMESPACE}/networkpolicies")[0]["spec"]
        (peer,) = (one for one in policy["ingress"][0]["from"] if one.get("namespaceSelector") == {})
        assert peer["podSelector"]["matchLabels"].items() <= control.items("api/v1/namespaces/restored/pods")[0]["metadata"]["labels"].items()
        with forwarded(kubelet, read_block(RESTORE, "Load the backup", "sh")) as script:
            assert re.search("still answer|still runs|still has a leader", control.try_shell(script).stderr)
            control.shell(f"helm uninstall claviger -n {NAMESPACE}")
            kubelet.wait_until("the old pods are gone", lambda: not control.items(f"api/v1/namespaces/{NAMESPACE}/pods?labelSelector=claviger/node"))
            mandate = re.search(r"--mandate (\S+)", control.shell(script))[1]
            for who in ("ada", "cleo"):
                control.shell(f"MANDATE={mandate}\n" + read_block(RESTORE, "Sign the mandate", "sh").replace("ada", who))
            kubelet.wait_until("the container restarts", lambda: kubelet.pods["restored", "claviger-4-0"].starts == 2)
            open_node(kubelet, 4, "restored")
            kubelet.wait_until("node 4 is ready", lambda: kubelet.ready_addresses("restored", "claviger"))
            assert control.shell(f"{app} decrypt --key invoices letter.clav --addr 127.0.0.1:7014") == "paid\n"
