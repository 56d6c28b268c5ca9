"""A new installation, and the everyday work on it. The tests share one cluster, and the last ones change its members."""

import json
import re

import pytest
from claviger_tests import read_block
from workstation import INSTALLATION, OPERATIONS, UPGRADE, Workstation


def test_a_node_runs_without_privileges(installed: Workstation):
    status = dict(re.findall(r"^(\w+):\t(\w+)", installed.execute("claviger-1-0", "cat /proc/1/status"), re.M))
    wanted = dict(Name="clavigerd", Uid="10001", Gid="10001", CapBnd="0" * 16, NoNewPrivs="1", Seccomp="2")
    assert {field: status[field] for field in wanted} == wanted

    printed = installed.execute("claviger-1-0", "touch /file /tmp/file /etc/claviger/file 2>&1 || true")
    assert printed.count("Read-only file system") == 3


def test_pods_reach_the_nodes_under_each_name_and_port(installed: Workstation):
    names = "claviger.claviger claviger.claviger.svc.cluster.local claviger-nodes.claviger claviger-2-0.claviger-nodes.claviger.svc"
    installed.execute("claviger-1-0", f"for name in {names}; do claviger operator status --ready --deadline-ms 30000 --addr $name:7001; done")
    installed.execute("claviger-1-0", "for port in 5696 7004 8200 8443 8444; do : < /dev/tcp/claviger.claviger/$port; done")


def test_backups_reach_the_bucket_and_restart_no_node(installed: Workstation):
    containers = installed.list_containers()
    installed.turn_on_backups()
    installed.shell('claviger-backup fetch latest --to "$BACKUPS" --lineage "$LINEAGE" --out claviger.snapshot')
    assert installed.list_containers() == containers

    list_backups = lambda: set(installed.shell('claviger-backup list --to "$BACKUPS"').splitlines())
    earlier = list_backups()
    installed.shell("claviger key create receipts")
    installed.wait_until("the new key is copied", lambda: list_backups() - earlier)
    installed.wait_until("the copy has metrics", lambda: "claviger_backup" in installed.execute("deploy/claviger-backup-on-change", "cat /metrics/*"))


def test_doctor_reaches_every_node_from_outside_and_from_its_job(installed: Workstation):
    installed.follow(read_block(INSTALLATION, "Check the cluster").replace("claviger doctor", "claviger doctor --output json > doctor.json || [ $? = 4 ]"))
    del installed.env["CLAVIGER_ADDR"]
    doctor = json.loads((installed.folder / "doctor.json").read_text())
    assert doctor["complete"], doctor

    installed.shell("kubectl -n claviger create job doctor --from=cronjob/claviger-doctor")
    installed.shell("kubectl -n claviger wait --for=condition=Failed --timeout=5m job/doctor")
    (pod,) = installed.cluster.items("pods", "-n", "claviger", "-l", "job-name=doctor")
    # `doctor` exits 4 if it has findings. This cluster has only one administrator.
    assert pod["status"]["containerStatuses"][0]["state"]["terminated"]["exitCode"] == 4
    assert "administrator" in installed.shell("kubectl -n claviger logs job/doctor")


def test_the_audit_feed_copies_every_node_and_deletes_only_old_files(installed: Workstation):
    run_in_feed = lambda script: installed.execute("deploy/claviger-audit", f"cd /var/log/claviger-audit; {script}")
    read_records = lambda: [json.loads(line) for line in run_in_feed("cat audit.jsonl*").split("\n")[:-1]]
    installed.follow(read_block(INSTALLATION, "The audit feed"))
    installed.wait_until("the feed has records of all nodes", lambda: {record["node"] for record in read_records()} == {1, 2, 3})

    # SIGALRM tells `timeout` that its 24 hours have passed.
    run_in_feed("touch -d '16 days ago' audit.jsonl.old; touch -d '13 days ago' audit.jsonl.recent; kill -ALRM $(cat /proc/1/task/1/children)")
    installed.wait_until("the old file is deleted", lambda: "audit.jsonl.old" not in run_in_feed("ls"))
    installed.shell("claviger key rotate invoices")
    installed.wait_until("the feed continues", lambda: "rotate" in json.dumps(read_records()).lower())
    assert "audit.jsonl.recent" in run_in_feed("ls")

    (pod,) = installed.cluster.items("pods", "-n", "claviger", "-l", "app.kubernetes.io/component=audit")
    assert pod["status"]["containerStatuses"][0]["restartCount"] == 0


def test_running_nodes_serve_renewed_certificates(installed: Workstation):
    def serves_its_file(node: int) -> bool:
        served = installed.shell(f"(openssl s_client -connect {installed.address(node)} || true) | openssl x509 -noout -serial")
        return served == installed.shell(f"openssl x509 -noout -serial -in pki/node-{node}/server.pem")

    containers = installed.list_containers()
    old_certificate = (installed.folder / "pki/node-1/server.pem").read_text()
    installed.follow(read_block(OPERATIONS, "Renew certificates"))
    assert (installed.folder / "pki/node-1/server.pem").read_text() != old_certificate

    for node in (1, 2, 3):
        installed.wait_until(f"node {node} serves its new certificate", lambda: serves_its_file(node))
        installed.assert_decrypts(node)
    assert installed.list_containers() == containers


@pytest.mark.parametrize("command", [
    "delete pod claviger-1-0 claviger-2-0",
    "delete statefulset --all",
    "scale statefulset --all --replicas 0",
    "delete pvc data-claviger-1-0",
    "delete namespace claviger",
])
def test_kubectl_cannot_stop_the_nodes(installed: Workstation, command: str):
    installed.wait_for_ready_nodes(1, 2, 3)
    assert "claviger/unprotected=true" in installed.refusal(f"kubectl -n claviger {command}")


def test_a_sealed_node_is_not_ready_and_blocks_the_next_eviction(installed: Workstation):
    installed.evict(3)
    installed.wait_for_ready_nodes(1, 2)
    assert "disruption budget" in installed.try_evict(2).stderr

    installed.open_node(3)
    installed.wait_until("the next eviction is allowed", lambda: installed.try_evict(2, "?dryRun=All").returncode == 0)


def test_a_rollback_past_a_replacement_keeps_all_voters(installed: Workstation):
    assert "node 2 exists, and is not in `nodes`" in installed.refusal(f"{UPGRADE} --set 'nodes={{1,3}}'")
    revision = installed.query("helm -n claviger status claviger")["version"]
    # Node 2 still works, so the command asks for --yes.
    installed.follow(read_block(OPERATIONS, "Replace a node").replace("--with 4", "--with 4 --yes"))
    installed.open_node(4)
    installed.wait_for_ready_nodes(1, 3, 4)
    containers = installed.list_containers()
    assert containers.keys() == {1, 3, 4}

    installed.shell(f"helm -n claviger rollback claviger {revision}")
    installed.shell("claviger key rotate invoices")
    installed.assert_decrypts(4)
    assert installed.list_voters() == {1, 3, 4}

    # The page says to upgrade again, which removes the StatefulSet that the rollback has created for node 2.
    installed.shell(UPGRADE)
    installed.wait_until("only the voters have pods", lambda: installed.list_pods().keys() == {1, 3, 4})
    assert installed.list_containers() == containers


def test_the_nodes_survive_an_uninstallation_until_they_are_removed(installed: Workstation):
    containers = installed.list_containers()
    installed.shell("helm uninstall claviger -n claviger")
    installed.shell("claviger key rotate invoices")
    installed.shell("helm install claviger deploy/helm/claviger -n claviger -f values.yaml")
    assert installed.list_containers() == containers

    installed.remove_release()
