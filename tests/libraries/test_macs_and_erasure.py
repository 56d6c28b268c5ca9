"""Batches of MACs and signatures, and destroying a key."""

import contextlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest
from claviger_tests import Cluster, new_key_name
from claviger_tests.drivers import Connect, Driver, kind_and_reason


@pytest.fixture
def mac_key(cluster: Cluster) -> str:
    return cluster.create_key("hmac_sha256")


def test_an_empty_batch_of_macs(client: Driver) -> None:
    assert not client.call("sign_batch", items=[])["results"]


@pytest.mark.parametrize(("count", "size"), [(250, 1), (70, 65_536)])
def test_a_batch_of_any_length_gives_the_macs_of_single_calls(client: Driver, mac_key: str, count: int, size: int) -> None:
    items = [{"name": mac_key, "data": bytes([row]) * size} for row in range(count)]
    macs = [result["signature"] for result in client.call("sign_batch", items=items)["results"]]
    assert macs == [client.call("sign", **item)["signature"] for item in items]


def test_each_item_has_its_own_key_version_and_error(client: Driver, mac_key: str, signing_key: str) -> None:
    before_rotation = client.call("sign", name=mac_key, data=b"")["signature"]
    client.call("rotate_key", name=mac_key)
    items = [
        {"name": mac_key, "data": b"", "version": 1},
        {"name": new_key_name(), "data": b""},
        {"name": "tenants/other/keys/k", "data": b""},
        {"name": mac_key, "data": b""},
        {"name": signing_key, "data": b"text"},
    ]
    old, missing, foreign, primary, signed = client.call("sign_batch", items=items)["results"]

    assert (old["version"], old["signature"]) == (1, before_rotation)
    assert kind_and_reason(missing) == ("refused", "not_found")
    assert kind_and_reason(foreign)[0] == "denied"
    assert primary["version"] == 2
    client.call("verify", name=signing_key, data=b"text", signature=signed["signature"])


@contextlib.contextmanager
def older_node(certificate: Path) -> Iterator[str]:
    """Answers BatchSign as a node before 0.6.0 does: UNIMPLEMENTED, without a message. Yields its address."""
    refuse = grpc.unary_unary_rpc_method_handler(lambda _, context: context.abort(grpc.StatusCode.UNIMPLEMENTED, ""))
    server = grpc.server(ThreadPoolExecutor(1), [grpc.method_handlers_generic_handler("claviger.v1.Crypto", {"BatchSign": refuse})])
    pair = certificate.with_suffix(".key").read_bytes(), certificate.read_bytes()
    port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([pair]))
    server.start()
    try:
        yield f"127.0.0.1:{port}"
    finally:
        server.stop(None).wait()


def test_an_older_node_refuses_a_batch_of_macs_clearly(cluster: Cluster, connect: Connect) -> None:
    with older_node(cluster.nodes[0].folder / "server.crt") as address:
        answer = connect(ADDR=address).attempt("sign_batch", items=[{"name": new_key_name(), "data": b""}])
    assert kind_and_reason(answer)[0] == "refused"
    assert "upgrade" in answer["error"]["message"]


def test_destroying_a_key_stops_all_its_versions_and_no_other_key(cluster: Cluster, client: Driver, key: str) -> None:
    erased = cluster.create_key()

    def store(name: str) -> dict[str, object]:
        return {"name": name, "ciphertext": client.call("encrypt", name=name, plaintext=b"row")["ciphertext"]}

    rows = [store(key), store(erased)]
    client.call("rotate_key", name=erased)
    rows.append(store(erased))

    client.call("destroy_key", name=erased)
    kept, *lost = client.call("decrypt_batch", items=rows)["results"]
    assert kept["plaintext"] == b"row"
    assert [kind_and_reason(result) for result in lost] == [("refused", "destroy_scheduled")] * 2
    assert client.fail("destroy_key", name=erased) == ("refused", "destroy_scheduled")

    cluster.admin("key", "restore", erased, "--all", "--enable")
    assert [result["plaintext"] for result in client.call("decrypt_batch", items=rows)["results"]] == [b"row"] * 3


def test_a_protected_or_missing_key_is_not_destroyed(cluster: Cluster, client: Driver) -> None:
    protected = new_key_name()
    cluster.admin("key", "create", protected, "--protected")
    assert client.fail("destroy_key", name=protected) == ("refused", "protected")
    assert client.fail("destroy_key", name=new_key_name()) == ("refused", "not_found")
