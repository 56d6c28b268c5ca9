"""Runs the blocks of the pages in docs/protocols/, and then acts as the product with the rights that the page has granted."""

# A parameter has the name of its imported fixture.
# ruff: noqa: F811

import hvac
import pytest
from claviger_tests.manual_node import Cluster, cluster
from claviger_tests.node import needs
from kmip.core.enums import BlockCipherMode, CryptographicAlgorithm, CryptographicUsageMask, PaddingMethod
from kmip.pie.client import ProxyKmipClient
from kmip.pie.exceptions import KmipOperationFailure
from kmip.pie.objects import SymmetricKey

pytestmark = pytest.mark.usefixtures("own_network")
AES = CryptographicAlgorithm.AES
CBC = dict(cryptographic_algorithm=AES, block_cipher_mode=BlockCipherMode.CBC, padding_method=PaddingMethod.PKCS5)


def run_section(cluster: Cluster, page: str, heading: str) -> str:
    blocks = cluster.read_blocks(f"protocols/{page}", heading, "sh")
    assert blocks
    return cluster.shell("".join(blocks))


def connect_kmip(cluster: Cluster, cert: str, key: str) -> ProxyKmipClient:
    return ProxyKmipClient("localhost", cluster.kmip, cert=str(cluster.folder / cert), key=str(cluster.folder / key), ca=cluster.ca)


def test_kmip(cluster: Cluster) -> None:
    cluster.issue_certificate("app")
    grant, inspect = cluster.read_blocks("protocols/kmip", "KMIP", "sh")
    cluster.shell(grant)
    uid, key = cluster.python(cluster.read_block("protocols/kmip", "KMIP", "python") + "print(uid, key.hex())").split()
    shown = cluster.shell(inspect)
    assert "orders" in shown and "ExportObject" in shown

    cluster.shell(grant.replace("create,export", "destroy"))
    with connect_kmip(cluster, "app.crt", "app.key") as client:
        client.destroy(uid)
        run_section(cluster, "kmip", "Restoring a destroyed object")
        assert client.get(uid).value.hex() == key


def test_google(cluster: Cluster) -> None:
    cluster.config += '[tokens]\ngrpc = "127.0.0.1:7004"\n'
    cluster.restart()
    cluster.issue_certificate("app")
    run_section(cluster, "google", "Google Cloud KMS")
    program = cluster.read_block("protocols/google", "Google Cloud KMS", "python")
    cluster.python(program)

    cluster.shell("claviger credential create spiffe://example.org/claviger/service/app -o app.token; rm app.key")
    channel = program[program.index("tls = "):program.index("client = ")]
    cluster.python(program.replace(channel, cluster.read_block("protocols/google", "With a token", "python")).replace("orders", "second"))
    assert len(cluster.admin("key", "list", "--tenant", "acme")["keys"]) == 2


def test_transit_with_a_certificate(cluster: Cluster) -> None:
    cluster.issue_certificate("app")
    run_section(cluster, "transit", "With a certificate")
    cluster.python(cluster.read_block("protocols/transit", "With a certificate", "python"))


def test_mongodb(cluster: Cluster) -> None:
    """tests/products/test_mongodb.py runs the page's programs, which need a MongoDB server."""
    cluster.issue_certificate("shop")
    run_section(cluster, "mongodb", "MongoDB")
    with connect_kmip(cluster, "shop.pem", "shop.pem") as client:
        uid = client.create(AES, 256)
        client.activate(uid)
        ciphertext, iv = client.encrypt(b"data key", uid, CBC)
        assert client.decrypt(ciphertext, uid, CBC, iv) == b"data key"
        with pytest.raises(KmipOperationFailure, match="PERMISSION_DENIED"):
            client.get(uid)


def test_percona(cluster: Cluster) -> None:
    cluster.issue_certificate("orders")
    run_section(cluster, "percona", "Percona Server for MySQL, and pg_tde")
    with connect_kmip(cluster, "orders.crt", "orders.key") as client:
        uid = client.register(SymmetricKey(AES, 256, bytes(range(32)), [CryptographicUsageMask.ENCRYPT], "principal"))
        assert client.locate() == [uid] and client.get(uid).value == bytes(range(32))


def test_vsphere(cluster: Cluster) -> None:
    cluster.shell("openssl req -new -newkey rsa:2048 -nodes -subj /CN=vcenter -keyout appliance.key -out vcenter.csr")
    run_section(cluster, "vsphere", "vSphere and appliances")
    with connect_kmip(cluster, "vcenter.crt", "appliance.key") as client:
        assert len(client.get(client.create(AES, 256)).value) == 32


def test_sops(cluster: Cluster) -> None:
    needs("sops")
    cluster.issue_certificate("deploy")
    cluster.shell("echo 'password: first try' > secrets.yaml; export EDITOR='sed -i s/first/second/'")
    assert run_section(cluster, "sops", "SOPS").endswith("password: second try\n")
    assert " try" not in (cluster.folder / "secrets.yaml").read_text()


def test_cosign(cluster: Cluster) -> None:
    needs("cosign")
    cluster.issue_certificate("release")
    (cluster.folder / "app.tar").write_text("release 1.0")
    run_section(cluster, "cosign", "cosign")
    cluster.shell("openssl dgst -sha256 -verify cosign.pub -signature <(base64 --decode app.sig) app.tar")


def test_openbao(cluster: Cluster) -> None:
    """test_products.py starts OpenBao with the page's settings."""
    cluster.turn_on_tokens()
    cluster.issue_certificate("openbao")
    for heading in "OpenBao's auto-unseal and agent", "With a token":
        run_section(cluster, "openbao", heading)
    cert, key, token = (cluster.folder / f"openbao.{ending}" for ending in ("crt", "key", "token"))
    with_certificate = hvac.Client("https://localhost:8200", token="unused", cert=(cert, key), verify=cluster.ca).secrets.transit
    with_token = hvac.Client("https://localhost:8443", token=token.read_text().strip(), verify=cluster.ca).secrets.transit
    ciphertext = with_certificate.encrypt_data("unseal", "AA==", mount_point="openbao")["data"]["ciphertext"]
    assert with_token.decrypt_data("unseal", ciphertext, mount_point="openbao")["data"]["plaintext"] == "AA=="

    shown = run_section(cluster, "openbao", "With KMIP")
    with connect_kmip(cluster, "openbao.crt", "openbao.key") as client:
        (uid,) = client.locate()
        assert uid in shown and client.encrypt(b"root key", uid, CBC)
