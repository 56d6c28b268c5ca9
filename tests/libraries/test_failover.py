"""Nodes that fail, answers that are lost, and reads that must not go back."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest
from claviger_tests import Cluster, Member, Relay, new_key_name, wait_until
from claviger_tests.drivers import Connect, Driver
from encryptions import find_busiest_node


def near_and_far(near: Member, cluster: Cluster) -> str:
    return near.address + ";" + ",".join(node.address for node in cluster.nodes if node is not near)


@pytest.mark.parametrize("fault", [Member.seal, Member.kill, Member.pause])
def test_calls_succeed_while_one_node_fails(cluster: Cluster, connect: Connect, key: str, fault: Callable[[Member], None]) -> None:
    client = connect()
    ciphertext = client.call("encrypt", name=key, plaintext=b"text")["ciphertext"]
    node = find_busiest_node(cluster.nodes, client, key)
    fault(node)
    # The second client is new, and must begin at the failed node.
    for version, one in enumerate([client, connect(ADDR=near_and_far(node, cluster))], start=2):
        assert one.call("decrypt", name=key, ciphertext=ciphertext)["plaintext"] == b"text"
        assert one.call("rotate_key", name=key)["primary_version"] == version


def test_far_nodes_answer_only_while_the_near_one_cannot(cluster: Cluster, connect: Connect, key: str) -> None:
    near, *far = cluster.nodes
    clients = [connect(ADDR=near_and_far(near, cluster)) for _ in range(5)]
    # On a busy machine the near node may look silent to a client.
    near_clients = [client for client in clients if find_busiest_node(cluster.nodes, client, key) is near]
    assert len(near_clients) >= 3
    near.kill()
    near_clients[0].call("encrypt", name=key, plaintext=b"text")
    cluster.heal()
    wait_until("the near node answers again", lambda: find_busiest_node([*far, near], near_clients[0], key) is near)


def test_a_client_outlives_a_restart_of_all_nodes(cluster: Cluster, connect: Connect, key: str) -> None:
    client = connect(DEADLINE_MS=3_000)
    wait_until("a call succeeds", lambda: client.call("get_key", name=key))
    for node in cluster.nodes:
        node.kill()
    assert client.fail("get_key", name=key)[0] == "unavailable"
    cluster.heal()
    wait_until("a call succeeds again", lambda: client.call("get_key", name=key))


@pytest.mark.parametrize("repeated_at", ["same_node", "other_node"])
@pytest.mark.parametrize("op", ["create_key", "rotate_key"])
def test_a_change_whose_answer_is_lost_happens_once(cluster: Cluster, connect: Connect, relay: Relay, key: str, op: str, repeated_at: str) -> None:
    client = connect(ADDR=relay.address if repeated_at == "same_node" else f"{relay.address};{cluster.nodes[1].address}")
    witness = connect()
    name, version = (new_key_name(), 1) if op == "create_key" else (key, 2)
    witness.call("get_key", name=key)
    client.call("get_key", name=key)
    relay.lose_answers()
    client.send(op, name=name)
    wait_until("the change is made", lambda: witness.call("get_key", name=name)["primary_version"] >= version)
    if repeated_at == "same_node":
        relay.break_connections()
    answer = client.receive()
    assert answer.get("primary_version") == version, answer
    assert witness.call("get_key", name=name)["primary_version"] == version


def test_another_client_repeats_a_change_by_its_request_id(connect: Connect) -> None:
    first, second = connect(), connect()
    name, request_id = new_key_name(), os.urandom(16)
    for client in (first, second):
        assert client.call("create_key", name=name, request_id=request_id)["primary_version"] == 1
    assert second.fail("create_key", name=name) == ("refused", "already_exists")
    assert second.fail("create_key", name=new_key_name(), request_id=request_id) == ("refused", "request_reused")


@pytest.fixture
def reads(client: Driver, key: str, signing_key: str, tmp_path: Path) -> list[tuple[str, dict[str, object]]]:
    """A good request for each call that reads the cluster's state."""
    plain = {"name": key, "plaintext": b"text"}
    sealed = {"name": key, "ciphertext": client.call("encrypt", **plain)["ciphertext"]}
    data = {"name": signing_key, "data": b"text"}
    client.call("encrypt_file", name=key, input=os.devnull, output=tmp_path / "sealed")
    return [
        ("encrypt", plain),
        ("decrypt", sealed),
        ("re_encrypt", sealed),
        ("encrypt_batch", {"items": [plain]}),
        ("decrypt_batch", {"items": [sealed]}),
        ("re_encrypt_batch", {"items": [sealed]}),
        ("generate_data_key", {"name": key}),
        ("sign", data),
        ("sign", data | {"jws": True}),
        ("verify", data | {"signature": client.call("sign", **data)["signature"]}),
        ("public_key", {"name": signing_key}),
        ("public_key_set", {"name": signing_key}),
        ("get_key", {"name": key}),
        ("list_keys", {"parent": "tenants/default"}),
        ("encrypt_file", {"name": key, "input": os.devnull, "output": tmp_path / "output"}),
        ("decrypt_file", {"name": key, "input": tmp_path / "sealed", "output": tmp_path / "output"}),
    ]


def test_every_answer_raises_the_revision(cluster: Cluster, client: Driver, key: str, reads: list[tuple[str, dict]]) -> None:
    for op, fields in [*reads, ("create_key", {"name": new_key_name()}), ("rotate_key", {"name": key})]:
        before = client.call("revision")["revision"]
        cluster.admin("key", "rotate", key)
        client.call(op, **fields)
        assert client.call("revision")["revision"] > before, op


def test_no_read_accepts_older_data_than_the_client_has_seen(client: Driver, reads: list[tuple[str, dict]]) -> None:
    # To this client, every node now looks as if it had lost changes.
    seen = client.call("revision")["revision"] + 1_000_000
    client.call("at_least", revision=seen)
    client.call("at_least", revision=1)
    for op, fields in reads:
        assert (op, *client.fail(op, **fields)) == (op, "refused", "bad_request")
    client.call("create_key", name=new_key_name())
    assert client.call("revision")["revision"] == seen
