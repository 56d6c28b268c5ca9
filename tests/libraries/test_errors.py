"""Each kind of error, with its reason."""

import contextlib
import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest
from claviger_tests import APP, Cluster, free_address, new_key_name, run, wait_until
from claviger_tests.drivers import Connect, Driver


def test_refused(cluster: Cluster, client: Driver, key: str, signing_key: str) -> None:
    disabled = cluster.create_key()
    cluster.admin("key", "disable", disabled)
    for reason, op, fields in [
        ("not_found", "get_key", {"name": new_key_name()}),
        ("already_exists", "create_key", {"name": key}),
        ("disabled", "encrypt", {"name": disabled, "plaintext": b"text"}),
        ("undecryptable", "decrypt", {"name": key, "ciphertext": bytes(200)}),
        ("bad_name", "get_key", {"name": "tenants/default/keys/Not A Name"}),
        ("bad_version", "public_key", {"name": signing_key, "version": 9}),
        ("too_long", "encrypt", {"name": key, "plaintext": bytes(65_537)}),
    ]:
        assert client.fail(op, **fields) == ("refused", reason)


def test_denied_names_the_right_and_not_the_plaintext(client: Driver) -> None:
    item = {"name": "tenants/other/keys/k", "plaintext": b"in confidence"}
    for answer in (client.attempt("encrypt", **item), client.call("encrypt_batch", items=[item])["results"][0]):
        assert answer["error"]["kind"] == "denied"
        assert "encrypt" in answer["error"]["message"] and "confidence" not in answer["error"]["message"]


def test_a_certificate_of_another_authority_is_denied(cluster: Cluster, connect: Connect, key: str, tmp_path: Path) -> None:
    run("claviger", "cert", "create-ca", "--out", tmp_path / "other", "--algorithm", "p256")
    cluster.issue(tmp_path / "app", "service", "app", authority=tmp_path / "other")
    assert connect(CERT=tmp_path / "app.crt", KEY_FILE=tmp_path / "app.key").fail("get_key", name=key)[0] == "denied"


def test_sealed_says_more_than_unreachable(cluster: Cluster, connect: Connect, key: str) -> None:
    node = cluster.nodes[0]
    node.seal()
    assert connect(ADDR=f"{node.address};{free_address()}").fail("get_key", name=key) == ("unavailable", "sealed")


def test_no_quorum(cluster: Cluster, client: Driver, key: str) -> None:
    for node in cluster.nodes[1:]:
        node.kill()
    # The last leader may answer until its lease ends.
    wait_until("the quorum is missed", lambda: client.fail("get_key", name=key))
    assert client.fail("get_key", name=key) == ("unavailable", "no_quorum")


def test_deadline(cluster: Cluster, connect: Connect, key: str) -> None:
    node = cluster.nodes[0]
    client = connect(ADDR=node.address, DEADLINE_MS=1_000)
    wait_until("a call succeeds", lambda: client.call("get_key", name=key))
    node.pause()
    assert client.fail("get_key", name=key) == ("unavailable", "deadline")


def test_unreachable(connect: Connect, key: str) -> None:
    assert connect(ADDR=free_address()).fail("get_key", name=key) == ("unavailable", "unreachable")


def test_nodes_of_another_authority_are_unreachable(connect: Connect, key: str, tmp_path: Path) -> None:
    run("claviger", "cert", "create-ca", "--out", tmp_path / "other", "--algorithm", "p256")
    assert connect(CA=tmp_path / "other/ca.crt").fail("get_key", name=key) == ("unavailable", "unreachable")


@contextlib.contextmanager
def failing_server(certificate: Path) -> Iterator[tuple[str, list[bytes]]]:
    """Answers Encrypt with INTERNAL, as no call can make a real node do. Yields its address and the requests that it got."""
    requests: list[bytes] = []

    def encrypt(request: bytes, context: grpc.ServicerContext) -> None:
        requests.append(request)
        context.abort(grpc.StatusCode.INTERNAL, "the disk has failed")

    handler = grpc.method_handlers_generic_handler("claviger.v1.Crypto", {"Encrypt": grpc.unary_unary_rpc_method_handler(encrypt)})
    server = grpc.server(ThreadPoolExecutor(1), [handler])
    pair = certificate.with_suffix(".key").read_bytes(), certificate.read_bytes()
    port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([pair]))
    server.start()
    try:
        yield f"127.0.0.1:{port}", requests
    finally:
        server.stop(None).wait()


def test_broken_is_not_repeated(cluster: Cluster, connect: Connect, key: str) -> None:
    with failing_server(cluster.nodes[0].folder / "server.crt") as (address, requests):
        error = connect(ADDR=address).attempt("encrypt", name=key, plaintext=b"text")["error"]
    assert (error["kind"], len(requests)) == ("broken", 1) and "the disk has failed" in error["message"]


def test_a_server_with_a_callers_certificate_gets_no_request(cluster: Cluster, connect: Connect, key: str, tmp_path: Path) -> None:
    # Only the URI shows that this is not a node. `claviger cert issue` would not make a program's certificate good for servers.
    authority = "-CA", cluster.folder / "callers/ca.crt", "-CAkey", cluster.folder / "callers/ca.key"
    new_key = "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc", "-keyout", tmp_path / "web.key"
    extensions = "-addext", f"subjectAltName=URI:{APP},IP:127.0.0.1", "-addext", "extendedKeyUsage=serverAuth"
    run("openssl", "req", "-config", os.devnull, "-subj", "/CN=web", *authority, *new_key, *extensions, "-out", tmp_path / "web.crt")
    with failing_server(tmp_path / "web.crt") as (address, requests):
        assert connect(ADDR=address).fail("encrypt", name=key, plaintext=b"text") == ("unavailable", "unreachable")
    assert not requests


@pytest.mark.parametrize("address", [None, "127.0.0.1", "127.0.0.1:port"])
def test_config_of_addresses(connect: Connect, key: str, address: str | None) -> None:
    assert connect(ADDR=address).fail("get_key", name=key)[0] == "config"


def test_config_names_the_file(cluster: Cluster, connect: Connect, key: str, tmp_path: Path) -> None:
    (tmp_path / "text").write_text("not PEM\n")
    (tmp_path / "open.key").write_bytes((cluster.folder / "app.key").read_bytes())
    (tmp_path / "open.key").chmod(0o644)
    for variable, path in [
        ("CA", tmp_path / "missing"),
        ("CA", tmp_path / "text"),
        ("CERT", tmp_path / "text"),
        ("KEY_FILE", tmp_path / "open.key"),
        ("KEY_FILE", cluster.folder / "me.key"),
    ]:
        error = connect(**{variable: path}).attempt("get_key", name=key).get("error")
        assert error and error["kind"] == "config" and str(path) in error["message"], (variable, path, error)
