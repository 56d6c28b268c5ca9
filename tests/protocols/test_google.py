"""Google's client for Cloud KMS, and Tink on top of it."""

from pathlib import Path

import google_crc32c
import grpc
import pytest
import tink
from conftest import Node
from google.api_core import exceptions
from google.cloud import kms
from tink.integration import gcpkms

Client = kms.KeyManagementServiceClient
SYMMETRIC = dict(purpose="ENCRYPT_DECRYPT")


def client_of(node: Node) -> Client:
    tls = grpc.ssl_channel_credentials(*(Path(file).read_bytes() for file in (node.ca, node.key, node.cert)))
    channel = grpc.secure_channel(f"127.0.0.1:{node.grpc}", tls)
    return Client(transport=Client.get_transport_class("grpc")(channel=channel))


@pytest.fixture
def client(node: Node) -> Client:
    return client_of(node)


@pytest.fixture
def ring(client: Client, tenant: str) -> str:
    return client.create_key_ring(parent=f"projects/{tenant}/locations/global", key_ring_id="shop", key_ring={}).name


@pytest.fixture
def name(client: Client, ring: str) -> str:
    return client.create_crypto_key(parent=ring, crypto_key_id="k", crypto_key=SYMMETRIC).name


def test_a_round_trip_with_checksums_and_a_rotation(client: Client, name: str):
    text, crc = bytes(65536), google_crc32c.value
    bound = dict(name=name, additional_authenticated_data=text, additional_authenticated_data_crc32c=crc(text))
    made = client.encrypt(dict(bound, plaintext=text, plaintext_crc32c=crc(text)))
    assert made.verified_plaintext_crc32c and made.verified_additional_authenticated_data_crc32c
    assert (made.name, made.ciphertext_crc32c) == (f"{name}/cryptoKeyVersions/1", crc(made.ciphertext))
    assert client.decrypt(dict(bound, ciphertext=made.ciphertext)).used_primary
    second = client.create_crypto_key_version(parent=name, crypto_key_version={})
    assert client.update_crypto_key_primary_version(name=name, crypto_key_version_id="2").primary == second
    opened = client.decrypt(dict(bound, ciphertext=made.ciphertext))
    assert (opened.plaintext, opened.plaintext_crc32c, opened.used_primary) == (text, crc(text), False)
    with pytest.raises(exceptions.FailedPrecondition):
        client.update_crypto_key_primary_version(name=name, crypto_key_version_id="1")
    with pytest.raises(exceptions.FailedPrecondition):
        client.encrypt(name=made.name, plaintext=b"text")


def test_tink(client: Client, name: str):
    remote = gcpkms.new_client(kms_v1_client=client).get_aead(f"gcp-kms://{name}")
    assert remote.decrypt(remote.encrypt(b"text", b"row"), b"row") == b"text"
    with pytest.raises(tink.TinkError):
        remote.decrypt(remote.encrypt(b"text", b"row"), b"")


def test_lists_in_pages_and_labels(node: Node, tenant: str, client: Client, ring: str, name: str):
    for key in ("shop.a", "shop.b", "other.c", "plain"):
        node.admin("key", "create", f"tenants/{tenant}/keys/{key}")
        client.create_crypto_key_version(parent=name, crypto_key_version={})
    ids = lambda call, parent: sorted(one.name.split("/")[-1] for one in call(dict(parent=parent, page_size=2)))
    assert ids(client.list_crypto_keys, ring) == ["a", "b", "k"]
    assert ids(client.list_crypto_keys, ring.replace("shop", "default")) == ["plain"]
    assert ids(client.list_crypto_key_versions, name) == list("12345")
    client.update_crypto_key(crypto_key=dict(name=name, labels=dict(env="prod")), update_mask=dict(paths=["labels"]))
    assert client.get_crypto_key(name=name).labels == dict(env="prod")
    node.admin("key", "disable", f"tenants/{tenant}/keys/shop.k", "--version", "2")
    assert client.get_crypto_key_version(name=f"{name}/cryptoKeyVersions/2").state.name == "DISABLED"


def test_refusals(client: Client, tenant: str, ring: str, name: str):
    new = lambda key="new", **fields: dict(parent=ring, crypto_key_id=key, crypto_key=SYMMETRIC | fields)
    for word, call, request in [
        ("plaintext_crc32c", client.encrypt, dict(name=name, plaintext=b"text", plaintext_crc32c=0)),
        ("data_crc32c", client.encrypt, dict(name=name, additional_authenticated_data_crc32c=1)),
        ("ciphertext_crc32c", client.decrypt, dict(name=name, ciphertext=b"x", ciphertext_crc32c=1)),
        ("too long", client.encrypt, dict(name=name, plaintext=bytes(65537))),
        ("valid name", client.create_crypto_key, new("Capital")),
        ("purpose", client.create_crypto_key, new(purpose="MAC")),
        ("protection_level", client.create_crypto_key, new(version_template=dict(protection_level="HSM"))),
        ("filter", client.list_crypto_keys, dict(parent=ring, filter="labels.env=prod")),
    ]:
        with pytest.raises(exceptions.InvalidArgument, match=word):
            call(request)
    with pytest.raises(exceptions.NotFound):
        client.get_crypto_key(name=f"{ring}/cryptoKeys/new")
    with pytest.raises(exceptions.PermissionDenied):
        client.encrypt(name=name.replace(tenant, "other"), plaintext=b"text")
    with pytest.raises(exceptions.MethodNotImplemented):
        client.mac_sign(name=name, data=b"text")
