"""Pods that open themselves, and a recovery from one surviving node. The tests run in this order."""

import re

import pytest
import yaml
from claviger_tests import read_block
from workstation import INSTALLATION, OPERATIONS, UPGRADE, Workstation


@pytest.fixture(scope="module")
def with_slots(desk: Workstation) -> Workstation:
    """The values for the slots are there from the start, which saves a rolling restart."""
    # tests/deploy runs `aws kms decrypt`. This test is about the mounts, the account, and each node's own key.
    values = yaml.safe_load(re.sub("aws kms .* fileb://", "cat ", read_block(OPERATIONS, "Open pods with a cloud KMS", "yaml")))
    desk.write_values("values.yaml", read_block(INSTALLATION, "Before you begin", "yaml"), **values)
    desk.shell("kubectl create namespace claviger && mkdir wrapped && for n in 1 2 3 4 5; do openssl rand -hex 32 > wrapped/$n; done")
    create_secret, _ = read_block(OPERATIONS, "Open pods with a cloud KMS").splitlines()
    desk.shell(create_secret)
    desk.install()

    desk.follow("\n".join(line for line in read_block(INSTALLATION, "Check the cluster").splitlines() if "port-forward" in line))
    desk.follow(read_block(OPERATIONS, "Add the slots"))
    return desk


def test_pods_with_slots_open_themselves_after_all_have_stopped(with_slots: Workstation):
    desk = with_slots
    assert desk.list_pods()[1]["spec"]["serviceAccountName"] == "claviger"
    desk.shell("kubectl -n claviger annotate pod --all claviger/unprotected=true && kubectl -n claviger delete pod --all")

    for node in (1, 2, 3):
        desk.wait_until(f"node {node} opens itself", lambda: desk.read_state(node) == "open")
    desk.wait_for_ready_nodes(1, 2, 3)
    desk.assert_decrypts(2)


def test_a_survivor_takes_over_and_grows_to_three_nodes(with_slots: Workstation):
    desk = with_slots
    desk.shell("""
        kubectl -n claviger annotate statefulset claviger-2 claviger-3 claviger/unprotected=true
        kubectl -n claviger delete statefulset claviger-2 claviger-3""")
    desk.wait_until("the lost pods are gone", lambda: desk.list_pods().keys() == {1})

    mandate = desk.request_mandate("claviger operator recover")
    for name in ("ada", "cleo"):
        desk.run_as_custodian(name, f"custodian consent shares/{name}.share --mandate {mandate} --no-stay")
    desk.wait_for_success("claviger key rotate invoices")
    desk.shell(f"sed -i 's/^nodes: .*/nodes: [1]/; s/^retired: .*/retired: [2, 3]/' values.yaml && {UPGRADE}")

    # The page says to delete these pods one at a time.
    *growth, restart = read_block(OPERATIONS, "Grow to five nodes").replace("1, 2, 3, ", "1, ").splitlines()
    desk.follow("\n".join(growth))
    for node in (4, 5):
        desk.shell(restart.replace("{4,5}", str(node)))
        desk.open_node(node)

    desk.wait_for_ready_nodes(1, 4, 5)
    assert desk.list_voters() == {1, 4, 5}
    desk.assert_decrypts(5)
