"""Slow tests of the PKCS #11 module in its host: idle connections, failover, descriptors, limits, and valgrind."""

import re
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from claviger_tests import P256, Cluster, DevelopmentNode, Node, Relay, needs, wait_until
from claviger_tests.pkcs11.cryptoki import Module, format_settings
from claviger_tests.pkcs11.host import SCENARIOS, Host
from claviger_tests.pkcs11.keys import Tenant, check_signature
from cryptography.hazmat.primitives.serialization import load_pem_public_key

# The module leaks its state on purpose. valgrind runs one thread at a time, and without fair scheduling a busy one starves the others.
VALGRIND = "valgrind", "--quiet", "--error-exitcode=99", "--leak-check=no", "--fair-sched=yes"
# With four forks or threads, because each takes seconds there.
VALGRIND_SCENARIOS = [re.sub(r" \d\d$", " 4", scenario) for scenario in SCENARIOS]
VALGRIND_SCENARIOS += "exit_while_signing finalize", *(f"random_calls {seed},10000" for seed in (3, 4, 5))


@pytest.fixture
def own_node(tmp_path: Path) -> Iterator[DevelopmentNode]:
    """For tests that replace the rights of `app`, which `host` needs."""
    node = DevelopmentNode(tmp_path)
    with node.started():
        yield node


def test_the_next_signature_works_after_the_node_has_closed_an_idle_connection(own_node: Node, tmp_path: Path):
    keys = Tenant(own_node, web=P256)
    with Relay(own_node.address) as relay:
        with Module(tmp_path, format_settings(own_node, addr=relay.address, tenant=keys.name, deadline_ms=2000)) as module:
            session, public_key = module.open_session(), keys.get_public_key("web")
            check_signature(session, key := session.find_key("web"), public_key)
            wait_until("the node closes the connection", lambda: relay.closed_by_target, seconds=90)
            check_signature(session, key, public_key)
            assert (relay.connections, module.read_log()) == (2, "")


@pytest.mark.parametrize("pause_seconds", [0, 3], ids=["busy", "mostly_idle"])
def test_the_module_fails_over_and_returns_to_the_near_node(tmp_path: Path, pause_seconds: int):
    """The module runs only during calls. The pause is longer than the client's timeout for a new connection."""
    with Cluster(tmp_path, opens_itself=True) as cluster:
        cluster.start()
        name, near_node = cluster.create_key(P256), cluster.nodes[0]
        public_key = load_pem_public_key(cluster.admin("key", "public", name)["pem"].encode())
        near, far = (Relay(node.address) for node in cluster.nodes[:2])
        settings = f'addr = "{near.address};{far.address}"\nca = "callers/ca.crt"\ncert = "app.crt"\nkey_file = "app.key"\n'
        with near, far, Module(tmp_path, settings) as module:
            session = module.open_session()
            key = session.find_key(name.split("/")[-1])

            def is_signed_near() -> bool:
                time.sleep(pause_seconds)
                sent = far.count_request_bytes()
                check_signature(session, key, public_key)
                return far.count_request_bytes() == sent

            wait_until("the near node signs", is_signed_near, seconds=30, retry_on=())
            near_node.kill()
            assert not is_signed_near()
            cluster.heal()
            wait_until("the near node signs again", is_signed_near, seconds=60, retry_on=())
            assert module.read_log() == ""


def test_a_tenant_with_too_many_versions_needs_the_setting_keys(own_node: Node, tmp_path: Path):
    keys = Tenant(own_node, web=P256, many=P256)
    for _ in range(1023):
        keys.key("rotate", "many")
    with Module(tmp_path, format_settings(own_node, tenant=keys.name)) as module:
        assert module.open_session().C_FindObjectsInit(None, 0) == "FUNCTION_FAILED"
        module.expect_log("more than 1024", "`keys`")
    with Module(tmp_path, format_settings(own_node, tenant=keys.name, keys=["web"])) as module:
        assert module.open_session().list_labels() == ["web"]


# The next three tests need the module as it is shipped: built alone. In a build of the workspace, tokio has a global socket pair.
@pytest.mark.parametrize("kind", ["pipes", "sockets"])
def test_a_child_keeps_its_own_descriptors(host: Host, relay: Relay, tmp_path: Path, kind: str):
    assert host.run(f"fork_and_reuse_descriptors {kind}", relay, log=tmp_path / "log") == ""
    assert relay.connections == 2
    assert (tmp_path / "log").read_text().count("cannot sign with disabled") == 2, "the parent and the child each log the failure"


@pytest.mark.parametrize("step", ["initialize", "sign"])
def test_a_child_never_waits_for_a_first_call_of_its_parent(host: Host, step: str):
    for _ in range(50):
        host.run(f"fork_during_first {step}")


def test_the_module_recovers_from_a_lack_of_descriptors(host: Host):
    assert "Too many open files" in host.run("few_descriptors", deadline_ms=500)


@pytest.mark.parametrize("scenario", VALGRIND_SCENARIOS)
def test_valgrind_finds_no_invalid_access(host: Host, relay: Relay, scenario: str):
    needs("valgrind")
    assert "==" not in host.run(scenario, relay, command=(*VALGRIND, host.program), seconds=150)
