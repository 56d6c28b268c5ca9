"""Certificates for appliances that accept only RSA, or that check names closely."""

import os
import signal
import socket
import ssl
from pathlib import Path

import pytest
from claviger_tests import APP, DevelopmentNode, Node, run, wait_until
from claviger_tests.ttlv import exchange
from cryptography import x509
from kmip_requests import LOCATE


def issue_company_certificate(node: Node, name: str) -> None:
    run(*"openssl req -x509 -newkey rsa:2048 -nodes -keyout kmip.key -out kmip.pem".split(), "-subj", f"/CN={name}",
        "-addext", "basicConstraints=CA:FALSE", "-addext", "subjectAltName=IP:127.0.0.1", cwd=node.tls)
    # The client still trusts the earlier certificates, because the node needs a moment to read the new one.
    with open(node.tls / "trusted.pem", "a") as trusted:
        trusted.write((node.tls / "kmip.pem").read_text())


def connect_with_only_rsa(node: Node, client: str) -> ssl.SSLSocket:
    context = ssl.create_default_context(cafile=node.tls / "trusted.pem")
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    context.set_ciphers("ECDHE-RSA-AES256-GCM-SHA384")
    context.load_cert_chain(node.tls / f"{client}.crt", node.tls / f"{client}.key")
    return context.wrap_socket(socket.create_connection(("127.0.0.1", node.kmip), 20), server_hostname="127.0.0.1")


def test_the_port_shows_its_own_certificate_and_reads_it_again(tmp_path: Path):
    node = DevelopmentNode(tmp_path)
    with node.started():
        node.allow_objects("array=create")

    issue_company_certificate(node, "first")
    run("claviger", "cert", "create-ca", "--out", "rsa", "--algorithm", "rsa3072", cwd=node.tls)
    run("claviger", "cert", "issue", "--ca", "rsa", "--out", "array", "--uri", APP, cwd=node.tls)
    run("claviger", "cert", "renew", "array.crt", "--ca", "rsa", cwd=node.tls)
    node.trust(node.tls / "rsa/ca.crt")
    node.configure({"kmip.tls12": True, "tls.kmip.cert": "tls/kmip.pem", "tls.kmip.key": "tls/kmip.key"})
    assert "# tls.kmip: the certificate expires at" in run("clavigerd", "check", "--config", node.config)

    def shown_name() -> str:
        with connect_with_only_rsa(node, "array") as connection:
            assert exchange(connection, LOCATE).result_status == 0
            return connection.getpeercert()["subject"][0][0][1]

    with node.started() as process:
        assert shown_name() == "first"
        issue_company_certificate(node, "second")
        os.kill(process.pid, signal.SIGHUP)
        wait_until("the port shows the new certificate", lambda: shown_name() == "second", seconds=60)


@pytest.mark.parametrize("algorithm", ["rsa3072", "p256", "ed25519"])
@pytest.mark.parametrize("subject", ["/DC=org/DC=example/C=DE/OU=Storage/OU=Köln/CN=db2+serialNumber=7/emailAddress=dba@example.org", "/"])
def test_a_signed_request_keeps_its_subject_through_a_renewal(tmp_path: Path, algorithm: str, subject: str):
    run("claviger", "cert", "create-ca", "--out", "ca", "--algorithm", algorithm, cwd=tmp_path)
    run(*"openssl req -new -utf8 -multivalue-rdn -newkey rsa:2048 -nodes -keyout db.key -out db.csr -subj".split(), subject, cwd=tmp_path)
    requested = x509.load_pem_x509_csr((tmp_path / "db.csr").read_bytes()).subject

    for words in ("sign", "--csr", "db.csr", "--out", "db", "--uri", APP), ("renew", "db.crt"):
        run("claviger", "cert", *words, "--ca", "ca", cwd=tmp_path)
        run("openssl", "verify", "-CAfile", "ca/ca.crt", "db.crt", cwd=tmp_path)

        certificate = x509.load_pem_x509_certificate((tmp_path / "db.crt").read_bytes())
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        assert [name.value for name in names] == [APP]
        assert certificate.subject == (requested or x509.Name.from_rfc4514_string("CN=service app"))
