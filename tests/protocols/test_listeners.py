"""Which connections a node accepts, and what it keeps across restarts and releases."""

import shutil
import ssl
import subprocess
import sys
from pathlib import Path

import pytest
import requests
from claviger_tests import TOP, DevelopmentNode, Node, needs, run
from claviger_tests.clients import connect_google
from claviger_tests.ttlv import exchange
from google.api_core.exceptions import MethodNotImplemented
from kmip_requests import LOCATE


def test_a_client_needs_a_certificate_and_tls_1_3_except_for_kmip_and_transit_in_development(node: Node, tenant: str):
    for port in (node.kmip, node.transit):
        with pytest.raises(ssl.SSLError, match="CERTIFICATE_REQUIRED"):
            node.connect(port, who=None).recv(1)
    with pytest.raises(ssl.SSLError, match="PROTOCOL_VERSION"):
        node.connect(node.grpc, newest=ssl.TLSVersion.TLSv1_2)
    assert node.connect(node.transit, newest=ssl.TLSVersion.TLSv1_2).version() == "TLSv1.2"
    assert exchange(node.connect(node.kmip, newest=ssl.TLSVersion.TLSv1_2), LOCATE).result_status == 0


def test_a_configured_node_refuses_tls_1_2_and_names_the_setting_that_allows_it(tmp_path: Path):
    node = DevelopmentNode(tmp_path)
    ports = {"transit.listen": node.transit, "tokens.transit": node.token_transit, "tokens.aws": node.token_aws}
    listeners = {setting: f"127.0.0.1:{port}" for setting, port in ports.items()}

    def check_refuses(*refusing: int) -> None:
        for port in refusing:
            with pytest.raises(ssl.SSLError, match="PROTOCOL_VERSION"):
                node.connect(port, newest=ssl.TLSVersion.TLSv1_2)

    with node.started():
        node.configure(listeners)

    with node.started():
        check_refuses(node.kmip, node.kmip, node.transit, node.token_transit)
        node.admin("operator", "status")
        assert node.log.read_text().count("[kmip] tls12 = true") == 1
        assert node.log.read_text().count("[transit] tls12 = true") == 1
        node.configure(listeners | {"transit.tls12": True})

    with node.started():
        check_refuses(node.kmip, node.token_aws, node.grpc)
        for port in node.transit, node.token_transit:
            with node.connect(port, newest=ssl.TLSVersion.TLSv1_2) as stream:
                stream.sendall(b"GET /v1/sys/seal-status HTTP/1.1\r\nHost: localhost\r\n\r\n")
                assert stream.recv(12) == b"HTTP/1.1 200"

        with pytest.raises(ssl.SSLError):
            node.connect(node.transit, who=None, newest=ssl.TLSVersion.TLSv1_2).recv(1)


def test_curl_fails_at_the_grpc_port(node: Node):
    needs("curl")
    curl = "curl", "-sS", "--fail-with-body", "--cacert", node.ca, "--cert", node.cert, "--key", node.key
    for path in ("v1/sys/health", "grpc.health.v1.Health/Check"):
        with pytest.raises(AssertionError, match=r"(?s)serves only gRPC.*error: 415"):
            run(*curl, f"https://127.0.0.1:{node.grpc}/{path}")


def test_an_appliance_with_its_own_rsa_key_and_tls_1_2(tmp_path: Path):
    node, uri = DevelopmentNode(tmp_path), "spiffe://dev.claviger/claviger/service/vcenter"
    with node.started():
        node.admin("role", "grant", uri, "--objects", "vms=create,export")
    run("claviger", "cert", "create-ca", "--out", "ca", "--algorithm", "p256", cwd=node.tls)
    run(*"openssl req -new -newkey rsa:2048 -sha384 -nodes -keyout vc.key -out vc.csr -subj /CN=vc".split(),
        "-addext", "basicConstraints=CA:TRUE", "-addext", "subjectAltName=DNS:node1", cwd=node.tls)
    run("claviger", "cert", "sign", "--ca", "ca", "--csr", "vc.csr", "--out", "vc", "--uri", uri, cwd=node.tls)
    shown = run("openssl", "x509", "-text", "-in", shutil.copy(node.tls / "vc.crt", node.tls / "vc.pem"))
    assert "CA:TRUE" not in shown and "DNS:node1" not in shown
    node.trust(node.tls / "ca/ca.crt")
    node.configure({"kmip.tls12": True})
    with node.started():
        assert exchange(node.connect(node.kmip, "vc", ssl.TLSVersion.TLSv1_2), LOCATE).result_status == 0
        # The other protocols are not configured.
        with pytest.raises(ConnectionRefusedError):
            node.connect(node.transit)
        with pytest.raises(MethodNotImplemented):
            connect_google(node.open_channel()).get_key_ring(name="projects/a/locations/global/keyRings/b")


def test_a_sealed_node_sends_clients_elsewhere(tmp_path: Path):
    node = DevelopmentNode(tmp_path)
    health = lambda: requests.get(f"{node.url}/v1/sys/health", cert=(node.cert, node.key), verify=node.ca).status_code
    with node.started(), node.connect(node.kmip) as earlier:
        assert health() == 200
        node.admin("operator", "seal", "--all")
        assert health() == 503
        with pytest.raises((ssl.SSLEOFError, ssl.SSLZeroReturnError, ConnectionResetError)):
            node.connect(node.kmip)
        earlier.sendall(LOCATE)
        assert earlier.recv(1) == b""


def test_what_was_stored_at_feature_level_5_opens(tmp_path: Path):
    shutil.unpack_archive(TOP / "tests/compat/format-2/objects.tar.gz", tmp_path)
    node, kept = DevelopmentNode(tmp_path), lambda name: (tmp_path / name).read_bytes()
    with node.started():
        again = exchange(node.connect(node.kmip), kept("kmip.request"))
        assert repr(again[3:]) == kept("kmip.response").decode() and again.reasons == []
        # No name is cached yet, also not that of the destroyed object.
        assert "tenants/default/objects/" in node.audit("--since", "2026-12-01", "--operation", "DestroyObject")
        url = f"{node.url}/v1/default/decrypt/kept"
        opened = requests.post(url, kept("transit.json"), cert=(node.cert, node.key), verify=node.ca)
        assert opened.json()["data"]["plaintext"] == "dGV4dA=="
        name = "projects/default/locations/global/keyRings/default/cryptoKeys/kept"
        request = dict(name=name, ciphertext=kept("google.bin"), additional_authenticated_data=b"row")
        assert connect_google(node.open_channel()).decrypt(request).plaintext == b"text"
        node.admin("operator", "snapshot", "save", "--out", tmp_path / "snapshot")
    reader = sys.executable, "-B", TOP / "docs/vectors/read.py", "snapshot", "--key-file", "node/slot.key", "--object"
    name = f"tenants/default/objects/{again.all('unique_identifier')[0]}"
    assert subprocess.check_output([*reader, name], cwd=tmp_path) == bytes(range(32))
