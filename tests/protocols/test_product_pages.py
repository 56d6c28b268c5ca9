"""Runs the blocks of the pages in docs/protocols/, and then acts as the product with the rights that the page has granted."""

# A parameter has the name of its imported fixture.
# ruff: noqa: F811

import hvac
import pytest
from claviger_tests import needs
from claviger_tests.manual_node import ManualNode
from kmip.core.enums import BlockCipherMode, CryptographicAlgorithm, CryptographicUsageMask, PaddingMethod
from kmip.pie.client import ProxyKmipClient
from kmip.pie.exceptions import KmipOperationFailure
from kmip.pie.objects import SymmetricKey

AES = CryptographicAlgorithm.AES
CBC = dict(cryptographic_algorithm=AES, block_cipher_mode=BlockCipherMode.CBC, padding_method=PaddingMethod.PKCS5)


def run_section(manual: ManualNode, page: str, heading: str) -> str:
    return manual.shell("".join(manual.read_blocks(f"protocols/{page}", heading, "sh")))


def connect_kmip(manual: ManualNode, cert: str, key: str) -> ProxyKmipClient:
    return ProxyKmipClient("localhost", manual.kmip, cert=str(manual.folder / cert), key=str(manual.folder / key), ca=manual.ca)


def test_kmip(manual: ManualNode) -> None:
    manual.issue_certificate("app")
    grant, inspect = manual.read_blocks("protocols/kmip", "KMIP", "sh")
    manual.shell(grant)
    uid, key = manual.python(manual.read_block("protocols/kmip", "KMIP", "python") + "print(uid, key.hex())").split()
    shown = manual.shell(inspect)
    assert "orders" in shown and "ExportObject" in shown

    manual.shell(grant.replace("create,export", "destroy"))
    with connect_kmip(manual, "app.crt", "app.key") as client:
        client.destroy(uid)
        run_section(manual, "kmip", "Restoring a destroyed object")
        assert client.get(uid).value.hex() == key


def test_google(manual: ManualNode) -> None:
    manual.config += '[tokens]\ngrpc = "127.0.0.1:7004"\n'
    manual.restart()
    manual.issue_certificate("app")
    run_section(manual, "google", "Google Cloud KMS")
    program = manual.read_block("protocols/google", "Google Cloud KMS", "python")
    manual.python(program)

    manual.shell("claviger credential create spiffe://example.org/claviger/service/app -o app.token; rm app.key")
    channel = program[program.index("tls = "):program.index("client = ")]
    manual.python(program.replace(channel, manual.read_block("protocols/google", "With a token", "python")).replace("orders", "second"))
    assert len(manual.admin("key", "list", "--tenant", "acme")["keys"]) == 2


def test_transit_with_a_certificate(manual: ManualNode) -> None:
    manual.issue_certificate("app")
    run_section(manual, "transit", "With a certificate")
    manual.python(manual.read_block("protocols/transit", "With a certificate", "python"))


def test_mongodb(manual: ManualNode) -> None:
    """tests/products/test_mongodb.py runs the page's programs, which need a MongoDB server."""
    manual.issue_certificate("shop")
    run_section(manual, "mongodb", "MongoDB")
    with connect_kmip(manual, "shop.pem", "shop.pem") as client:
        uid = client.create(AES, 256)
        client.activate(uid)
        ciphertext, iv = client.encrypt(b"data key", uid, CBC)
        assert client.decrypt(ciphertext, uid, CBC, iv) == b"data key"
        with pytest.raises(KmipOperationFailure, match="PERMISSION_DENIED"):
            client.get(uid)


def test_percona(manual: ManualNode) -> None:
    manual.issue_certificate("orders")
    run_section(manual, "percona", "Percona Server for MySQL, and pg_tde")
    with connect_kmip(manual, "orders.crt", "orders.key") as client:
        uid = client.register(SymmetricKey(AES, 256, bytes(range(32)), [CryptographicUsageMask.ENCRYPT], "principal"))
        assert client.locate() == [uid] and client.get(uid).value == bytes(range(32))


def test_vsphere(manual: ManualNode) -> None:
    manual.shell("openssl req -new -newkey rsa:2048 -nodes -subj /CN=vcenter -keyout appliance.key -out vcenter.csr")
    run_section(manual, "vsphere", "vSphere and appliances")
    with connect_kmip(manual, "vcenter.crt", "appliance.key") as client:
        assert len(client.get(client.create(AES, 256)).value) == 32


def test_sops(manual: ManualNode) -> None:
    needs("sops")
    manual.issue_certificate("deploy")
    manual.shell("echo 'password: first try' > secrets.yaml; export EDITOR='sed -i s/first/second/'")
    assert run_section(manual, "sops", "SOPS").endswith("password: second try\n")
    assert " try" not in (manual.folder / "secrets.yaml").read_text()


def test_cosign(manual: ManualNode) -> None:
    needs("cosign")
    manual.issue_certificate("release")
    (manual.folder / "app.tar").write_text("release 1.0")
    run_section(manual, "cosign", "cosign")
    manual.shell("openssl dgst -sha256 -verify cosign.pub -signature <(base64 --decode app.sig) app.tar")


def test_openbao(manual: ManualNode) -> None:
    """test_products.py starts OpenBao with the page's settings."""
    manual.turn_on_tokens()
    manual.issue_certificate("openbao")
    for heading in "OpenBao's auto-unseal and agent", "With a token":
        run_section(manual, "openbao", heading)
    cert, key, token = (manual.folder / f"openbao.{ending}" for ending in ("crt", "key", "token"))
    with_certificate = hvac.Client("https://localhost:8200", token="unused", cert=(cert, key), verify=manual.ca).secrets.transit
    with_token = hvac.Client("https://localhost:8443", token=token.read_text().strip(), verify=manual.ca).secrets.transit
    ciphertext = with_certificate.encrypt_data("unseal", "AA==", mount_point="openbao")["data"]["ciphertext"]
    assert with_token.decrypt_data("unseal", ciphertext, mount_point="openbao")["data"]["plaintext"] == "AA=="

    shown = run_section(manual, "openbao", "With KMIP")
    with connect_kmip(manual, "openbao.crt", "openbao.key") as client:
        (uid,) = client.locate()
        assert uid in shown and client.encrypt(b"root key", uid, CBC)
