"""The audit log says where a call through Transit, KMIP or Google's API came from, and has the requests that these refuse."""

import json
from collections.abc import Callable, Iterator

import grpc
import hvac
import pytest
from claviger_tests import APP, DevelopmentNode, Node, run
from claviger_tests.clients import SYMMETRIC_KEY, connect_google, connect_hvac
from claviger_tests.ttlv import exchange, message
from google.api_core import exceptions
from kmip.core import enums
from kmip.pie.client import ProxyKmipClient
from kmip.pie.exceptions import KmipOperationFailure

Record = dict[str, object]
NewRecords = Callable[[], list[Record]]


@pytest.fixture(scope="module")
def stranger(node: Node) -> tuple[str, str]:
    """A certificate of the callers' authority without a URI, and its key."""
    run(*"openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout x.key -out x.csr -subj /CN=x".split(), cwd=node.tls)
    (node.tls / "x.ext").write_text("extendedKeyUsage = clientAuth")
    run("openssl", "x509", "-req", "-in", "x.csr", "-CA", "ca/ca.crt", "-CAkey", "ca/ca.key", "-extfile", "x.ext", "-out", "x.pem", cwd=node.tls)
    return str(node.tls / "x.pem"), str(node.tls / "x.key")


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevelopmentNode]:
    """A node that also trusts an authority whose key the tests have."""
    one = DevelopmentNode(tmp_path_factory.mktemp("node"))
    with one.started():
        run("claviger", "cert", "create-ca", "--out", "ca", "--algorithm", "p256", cwd=one.tls)
    one.trust(one.tls / "ca/ca.crt")
    with one.started():
        yield one


@pytest.fixture
def new_records(node: Node, tenant: str) -> NewRecords:
    """Returns the records since it was last called, except those of the administrator."""
    seen = 0

    def read() -> list[Record]:
        nonlocal seen
        records = [json.loads(line) for line in node.audit("--output", "json").splitlines()]
        new = [record for record in records if record["number"] > seen and not str(record["caller"]).endswith("/me")]
        seen = records[-1]["number"]
        return new

    read()
    return read


def summarize(records: list[Record]) -> list[str]:
    """Operation and outcome of each record. All must have an address and a key hash."""
    assert all(record["address"] == "127.0.0.1" and record["key_hash"] for record in records), records
    assert all((record["caller"] == APP) != (record["outcome"] == "unauthenticated") for record in records), records
    return [f"{record['operation'] or '-'} {record['outcome']}" for record in records]


def test_origin_at_transit(node: Node, tenant: str, stranger: tuple[str, str], new_records: NewRecords):
    vault = connect_hvac(node)
    transit = vault.secrets.transit
    transit.create_key("k", mount_point=tenant)
    transit.rotate_key("k", mount_point=tenant)
    new_records()
    vault.adapter.post(f"/v1/{tenant}/encrypt/k", json={"plaintext": ""}, headers={"X-Request-Id": "order-17"})
    transit.encrypt_data("k", "", mount_point=tenant)
    first, second = records = new_records()
    assert summarize(records) == ["Encrypt ok"] * 2
    assert (first["request_id"], first["key_version"], first["tenant"]) == ("order-17", 2, tenant)
    assert not second.get("request_id"), "an id ends with its request, not with the connection"

    refusals = (
        lambda: transit.encrypt_data("k", "not base64", mount_point=tenant),
        lambda: transit.encrypt_data("bad!name", "", mount_point=tenant),
        lambda: vault.adapter.post(f"/v1/{tenant}/decrypt/k", data=b"{"),
        lambda: vault.adapter.post(f"/v1/{tenant}/rewrap/k", headers={"X-Vault-Namespace": "other"}),
        lambda: transit.export_key("k", "encryption-key", mount_point=tenant),
        lambda: hvac.Client(node.url, cert=stranger, verify=node.ca).secrets.transit.read_key("k", mount_point=tenant),
    )
    for refused in refusals:
        with pytest.raises(hvac.exceptions.VaultError):
            refused()
    with node.connect(node.transit) as connection:
        connection.sendall(b"\x00 is not HTTP\r\n\r\n")
        assert connection.makefile("rb").read().startswith(b"HTTP/1.1 400")
    assert summarize(new_records()) == [
        "Encrypt bad_request", "Encrypt bad_name", "Decrypt bad_request", "ReEncrypt bad_request",
        "ExportKeyVersion bad_request", "GetKey unauthenticated", "- bad_request",
    ]


def test_origin_at_kmip(node: Node, tenant: str, stranger: tuple[str, str], new_records: NewRecords):
    with ProxyKmipClient("127.0.0.1", node.kmip, cert=node.cert, key=node.key, ca=node.ca) as client:
        uid = client.create(enums.CryptographicAlgorithm.AES, 256)
        client.get(uid)
    records = new_records()
    assert summarize(records) == ["CreateObject ok", "ExportObject ok"]
    assert [record["tenant"] for record in records] == [tenant] * 2

    with ProxyKmipClient("127.0.0.1", node.kmip, cert=stranger[0], key=stranger[1], ca=node.ca) as client:
        with pytest.raises(KmipOperationFailure, match="AUTHENTICATION_NOT_SUCCESSFUL"):
            client.get(uid)
    with node.connect(node.kmip) as connection:
        # The first item is refused by the service, the second before it gets there.
        items = (enums.Operation.GET, dict(unique_identifier="none")), (enums.Operation.DESTROY, {})
        exchange(connection, message(*items, batch_error_continuation_option=enums.BatchErrorContinuationOption.CONTINUE))
        exchange(connection, b"GET / HTTP/1.1\r\n\r\n")
    assert summarize(new_records()) == [
        "ExportObject unauthenticated", "ExportObject not_found", "DestroyObject bad_request", "- bad_request",
    ]


def test_origin_at_google(node: Node, tenant: str, stranger: tuple[str, str], new_records: NewRecords):
    client, ring = connect_google(node.open_channel()), f"projects/{tenant}/locations/global/keyRings/default"
    name = client.create_crypto_key(parent=ring, crypto_key_id="k", crypto_key=SYMMETRIC_KEY).name
    client.encrypt(name=name, plaintext=b"x", metadata=[("x-request-id", "order-17")])
    _, encrypted = records = new_records()
    assert summarize(records) == ["CreateKey ok", "Encrypt ok"]
    assert (encrypted["request_id"], encrypted["key_version"], encrypted["tenant"]) == ("order-17", 1, tenant)

    refusals = (
        lambda: client.decrypt(name=name, ciphertext=b"x"),
        lambda: client.get_crypto_key(name="nonsense"),
        lambda: client.encrypt(name=name, plaintext=bytes(300_000)),
        lambda: client.mac_sign(name=name, data=b"x"),
        lambda: connect_google(node.open_channel("x")).get_key_ring(name=ring),
    )
    for refused in refusals:
        with pytest.raises(exceptions.GoogleAPICallError):
            refused()
    with pytest.raises(grpc.RpcError):
        client.transport.grpc_channel.unary_unary("/google.cloud.kms.v1.KeyManagementService/Encrypt")(b"\n")
    assert summarize(new_records()) == [
        "Decrypt undecryptable", "GetKey bad_name", "- too_long", "- bad_request", "GetTenant unauthenticated", "- bad_request",
    ]
