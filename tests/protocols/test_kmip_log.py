"""The node's log explains to an operator why an appliance fails."""

import socket
import ssl
from pathlib import Path

import pytest
from claviger_tests import APP, DevelopmentNode, Node, wait_until
from kmip.core.enums import Operation as Op
from kmip_requests import ALL, Ask, attribute, create


def read_log_until(node: Node, text: str) -> str:
    wait_until(f"the log says {text}", lambda: text in node.log.read_text(), seconds=60)
    return node.log.read_text()


def test_each_kind_of_refusal_is_logged_once_and_without_values(node: Node, ask: Ask):
    for _ in range(3):
        ask((Op.DERIVE_KEY, {}))
        ask((Op.LOCATE, dict(attributes=dict(name=dict(name_value="hunter2")))))
        ask(create(attribute("Lease Time", "hunter2")))
        ask(create(attribute("hunter2", 1)))
    ask(ALL, major=2)

    log = read_log_until(node, "speaks KMIP 1.0 to 1.4")
    warnings = [line for line in log.splitlines() if "a KMIP request was refused" in line]
    expected = [
        ("Derive Key", "OperationNotSupported"),
        ("Locate", "FeatureNotSupported", "Attributes"),
        ("Create", "InvalidField", "Lease Time"),
        ("Create", "InvalidField", "x-"),
        ("Locate", "InvalidMessage"),
    ]

    assert "hunter2" not in log
    for line, words in zip(warnings, expected, strict=True):
        assert all(word in line for word in ("WARN", APP, *words)), line


@pytest.mark.parametrize("suite", ["AES256-GCM-SHA384", "ECDHE-ECDSA-AES128-SHA256", "ECDHE-RSA-AES256-GCM-SHA384"])
def test_a_handshake_without_a_common_cipher_suite_is_explained(tmp_path: Path, suite: str):
    node = DevelopmentNode(tmp_path)
    with node.started():
        node.configure({"kmip.tls12": True})

    context = ssl.create_default_context(cafile=node.ca)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.set_ciphers(suite)

    with node.started():
        with pytest.raises(ssl.SSLError):
            context.wrap_socket(socket.create_connection(("127.0.0.1", node.kmip)), server_hostname="127.0.0.1")

        assert "RSA server certificate" in read_log_until(node, "a client could not connect")
