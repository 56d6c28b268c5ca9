"""All nodes behind one address: a TCP load balancer, or a DNS name."""

import contextlib
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from claviger_tests import Cluster, Member, free_address, port_of, skip, wait_until
from claviger_tests.drivers import Connect, Driver
from encryptions import find_busiest_node
from haproxy import run_haproxy

Fault = Callable[[Member], None]
each_fault = pytest.mark.parametrize("fault", [Member.seal, Member.kill, Member.pause])


@each_fault
@pytest.mark.parametrize("checks_health", [True, False], ids=["checked", "unchecked"])
def test_the_next_call_passes_a_balancer(cluster: Cluster, connect: Connect, key: str, tmp_path: Path, checks_health: bool, fault: Fault) -> None:
    address = free_address()
    with run_haproxy(tmp_path, {address: cluster.nodes}, checks_health) as proxy:
        client = connect(ADDR=address)
        node = find_busiest_node(cluster.nodes, client, key)
        fault(node)
        if checks_health:
            wait_until("the balancer sees the fault", lambda: proxy.is_down(node))
        assert client.call("rotate_key", name=key)["primary_version"] == 2
        assert client.call("encrypt", name=key, plaintext=b"text")["version"] == 2


def test_sealed_nodes_behind_a_balancer_get_few_connections(cluster: Cluster, connect: Connect, key: str, tmp_path: Path) -> None:
    address = free_address()
    for node in cluster.nodes:
        node.seal()
    with run_haproxy(tmp_path, {address: cluster.nodes}) as proxy:
        client, began = connect(ADDR=address), time.monotonic()
        for _ in range(200):
            assert client.fail("get_key", name=key) == ("unavailable", "sealed")
        assert proxy.count_connections() < 30 + 25 * (time.monotonic() - began)
        cluster.heal()
        wait_until("a call succeeds again", lambda: client.call("get_key", name=key))


@each_fault
def test_every_address_of_a_name_is_tried(
    cluster: Cluster, library: str, driver_command: Callable[[str], list[str]], key: str, tmp_path: Path, fault: Fault
) -> None:
    port, nodes = port_of(free_address()), {f"127.0.0.{node.number}": node for node in cluster.nodes}
    (tmp_path / "hosts").write_text("".join(f"{ip} nodes.test\n" for ip in nodes))
    with_hosts = ["unshare", "--mount", "sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"', str(tmp_path / "hosts")]
    if subprocess.run([*with_hosts, "true"]).returncode:
        skip("the driver needs a mount namespace for its own /etc/hosts")
    command, variables = with_hosts + driver_command(library), cluster.variables() | {"CLAVIGER_ADDR": f"nodes.test:{port}"}
    with (
        # HAProxy only gives each node the same port on an address of its own.
        run_haproxy(tmp_path, {f"{ip}:{port}": [node] for ip, node in nodes.items()}),
        contextlib.closing(Driver(command, variables)) as connected,
        contextlib.closing(Driver(command, variables)) as fresh,
    ):
        fault(find_busiest_node(cluster.nodes, connected, key))
        for version, client in enumerate([connected, fresh], start=2):
            assert client.call("rotate_key", name=key)["primary_version"] == version
