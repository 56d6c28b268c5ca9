"""Follows docs/kubernetes-regions.md. Each region is a namespace, and the first one is lost."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from claviger_tests import read_block, read_blocks
from virtual_cluster import VirtualCluster
from workstation import INSTALLATION, Workstation

PAGE = "docs/kubernetes-regions.md"
SOUTH = 4, 5, 6


@pytest.fixture
def two_regions(cluster: VirtualCluster, image: None, tmp_path: Path) -> Iterator[Workstation]:
    with Workstation(cluster, tmp_path).opened() as desk:
        desk.write_values("values.yaml", read_block(INSTALLATION, "Before you begin", "yaml"))
        desk.install()

        joining, finishing = read_blocks(PAGE, "Add a second region")
        desk.follow(joining)
        for node in SOUTH:
            desk.wait_until(f"node {node} is sealed", lambda: desk.read_state(node, "south") == "sealed")
        for node in SOUTH:
            desk.open_node(node, "south")
        desk.follow(finishing)

        desk.wait_for_ready_nodes(*SOUTH, namespace="south")
        assert desk.list_voters() == {1, 2, 3}
        yield desk


def test_the_second_namespace_serves_while_cut_off_and_takes_over(two_regions: Workstation):
    desk = two_regions
    desk.remove_release()
    desk.assert_decrypts(5, "south")

    *forwarding, recover = read_block(PAGE, "Take over in the second region").splitlines()
    desk.follow("\n".join(forwarding))
    desk.wait_for_ready_nodes(*SOUTH, namespace="south")
    desk.sign_mandate(PAGE, desk.request_mandate(recover))

    list_restarted = lambda: [node for node, pod in desk.list_pods("south").items() if pod["status"]["containerStatuses"][0]["restartCount"]]
    desk.wait_until("the survivor restarts", list_restarted)
    (survivor,) = list_restarted()
    desk.open_node(survivor, "south")
    desk.follow(read_block(PAGE, "Return to three voters"))

    assert desk.list_voters() == set(SOUTH)
    desk.shell("claviger key rotate invoices")
    desk.wait_for_ready_nodes(*SOUTH, namespace="south")
    desk.assert_decrypts(survivor, "south")


def test_with_a_witness_the_cluster_survives_the_loss_of_a_namespace(two_regions: Workstation):
    desk = two_regions
    desk.follow(read_block(PAGE, "Add a witness"))
    assert desk.list_voters() == {1, 2, 3, *SOUTH, 7}
    desk.shell("kubectl -n west wait --for=condition=Ready --timeout=5m pod/claviger-7-0")

    desk.remove_release()
    desk.wait_for_success(f"claviger key rotate invoices --addr {desk.address(4, 'south')}")
    desk.assert_decrypts(5, "south")
