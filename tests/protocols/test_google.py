"""Google's client for Cloud KMS, and Tink on top of it."""

import re
import time

import google_crc32c
import pytest
import tink
from claviger_tests import Node, run
from claviger_tests.clients import SYMMETRIC_KEY, connect_google
from google.api_core import exceptions
from google.cloud import kms
from tink.integration import gcpkms

Client = kms.KeyManagementServiceClient


@pytest.fixture
def client(node: Node) -> Client:
    return connect_google(node.open_channel())


@pytest.fixture
def ring(client: Client, tenant: str) -> str:
    return client.create_key_ring(parent=f"projects/{tenant}/locations/global", key_ring_id="shop", key_ring={}).name


@pytest.fixture
def name(client: Client, ring: str) -> str:
    return client.create_crypto_key(parent=ring, crypto_key_id="k", crypto_key=SYMMETRIC_KEY).name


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
    for size in (0, 1):
        assert {page.total_size for page in client.list_crypto_keys(dict(parent=ring, page_size=size)).pages} == {3}
    assert ids(client.list_crypto_key_versions, name) == list("12345")
    client.update_crypto_key(crypto_key=dict(name=name, labels=dict(env="prod")), update_mask=dict(paths=["labels"]))
    assert client.get_crypto_key(name=name).labels == dict(env="prod")
    node.admin("key", "disable", f"tenants/{tenant}/keys/shop.k", "--version", "2")
    assert client.get_crypto_key_version(name=f"{name}/cryptoKeyVersions/2").state.name == "DISABLED"


def test_the_next_rotation_is_at_the_time_given(client: Client, ring: str):
    now, day = int(time.time()), 86400
    schedule = dict(rotation_period=dict(seconds=30 * day), next_rotation_time=dict(seconds=now + day))
    name = client.create_crypto_key(parent=ring, crypto_key_id="k", crypto_key=SYMMETRIC_KEY | schedule).name
    assert client.get_crypto_key(name=name).next_rotation_time.timestamp() == now + day
    update = lambda *paths, **key: client.update_crypto_key(crypto_key=dict(key, name=name), update_mask=dict(paths=paths))
    move = lambda to: update("next_rotation_time", next_rotation_time=dict(seconds=to)).next_rotation_time.timestamp()
    assert move(now + 40 * day) == now + 40 * day
    assert now <= move(now - 9 * day) <= time.time()
    assert update(*schedule, **schedule).next_rotation_time.timestamp() == now + day
    with pytest.raises(exceptions.InvalidArgument, match="together with rotation_period"):
        update("next_rotation_time")
    assert update(*schedule).next_rotation_time is None
    with pytest.raises(exceptions.InvalidArgument, match="needs a rotation_period"):
        move(now + day)


def test_a_manager_disables_and_destroys_and_an_administrator_takes_it_back(node: Node, tenant: str, client: Client, name: str):
    admin, ours = connect_google(node.open_channel("me")), f"tenants/{tenant}/keys/shop.k"
    made = client.encrypt(name=name, plaintext=b"text")
    first, second = made.name, client.create_crypto_key_version(parent=name, crypto_key_version={}).name
    turn = lambda who, state: who.update_crypto_key_version(
        crypto_key_version=dict(name=first, state=state), update_mask=dict(paths=["state"])
    ).state.name
    assert turn(client, "DISABLED") == "DISABLED"
    with pytest.raises(exceptions.FailedPrecondition):
        client.decrypt(name=name, ciphertext=made.ciphertext)
    with pytest.raises(exceptions.FailedPrecondition, match="primary"):
        client.destroy_crypto_key_version(name=second)
    for version in (first, second):
        gone = client.destroy_crypto_key_version(name=version)
        assert gone.state.name == "DESTROY_SCHEDULED" and gone.destroy_time.timestamp() > time.time() + 29 * 86400
    for denied in (lambda: client.restore_crypto_key_version(name=first), lambda: turn(client, "ENABLED")):
        with pytest.raises(exceptions.PermissionDenied):
            denied()
    assert admin.restore_crypto_key_version(name=first).state.name == "DISABLED"
    node.admin("key", "disable", ours)
    with pytest.raises(exceptions.FailedPrecondition, match="claviger key enable"):
        turn(admin, "ENABLED")
    node.admin("key", "enable", ours)
    assert turn(admin, "ENABLED") == "ENABLED"
    assert client.decrypt(name=name, ciphertext=made.ciphertext).plaintext == b"text"


def test_names_have_capitals_and_up_to_127_characters_together(node: Node, client: Client, tenant: str):
    ring_id, key_id = "Ring".ljust(63, "r"), "Key".ljust(64, "k")
    ring = f"projects/{tenant}/locations/global/keyRings/{ring_id}"
    name = client.create_crypto_key(parent=ring, crypto_key_id=key_id, crypto_key=SYMMETRIC_KEY).name
    assert [key.name for key in client.list_crypto_keys(parent=ring)] == [f"{ring}/cryptoKeys/{key_id}"]
    assert client.decrypt(name=name, ciphertext=client.encrypt(name=name, plaintext=b"text").ciphertext).plaintext == b"text"
    node.admin("key", "get", f"{ring_id}.{key_id}", "--tenant", tenant)
    with pytest.raises(exceptions.NotFound):
        client.get_crypto_key(name=f"{ring}/cryptoKeys/{key_id.lower()}")


def test_random_bytes(client: Client, tenant: str):
    request = dict(location=f"projects/{tenant}/locations/global", length_bytes=1024, protection_level="SOFTWARE")
    one, other = client.generate_random_bytes(request), client.generate_random_bytes(request)
    assert len(one.data) == 1024 and one.data != other.data and one.data_crc32c == google_crc32c.value(one.data)


def test_every_other_call_names_a_command(client: Client):
    """An empty request fails for another reason where the call is served."""
    calls = [name for name, member in vars(type(client.transport)).items() if isinstance(member, property)]
    commands = set()
    for call in set(calls) - {"grpc_channel", "operations_client", "kind"}:
        with pytest.raises(exceptions.GoogleAPICallError) as failed:
            getattr(client, call)({})
        if failed.type is exceptions.MethodNotImplemented:
            named = re.findall("`claviger ([a-z ]+)`", failed.value.message)
            assert named, call
            commands.update(named)
    assert {"sign", "key import", "role grant"} <= commands
    for command in commands:
        run("claviger", *command.split(), "--help")


def test_refusals(client: Client, tenant: str, ring: str, name: str):
    new = lambda key="new", **fields: dict(parent=ring, crypto_key_id=key, crypto_key=SYMMETRIC_KEY | fields)
    for word, call, request in [
        ("plaintext_crc32c", client.encrypt, dict(name=name, plaintext=b"text", plaintext_crc32c=0)),
        ("data_crc32c", client.encrypt, dict(name=name, additional_authenticated_data_crc32c=1)),
        ("ciphertext_crc32c", client.decrypt, dict(name=name, ciphertext=b"x", ciphertext_crc32c=1)),
        ("too long", client.encrypt, dict(name=name, plaintext=bytes(65537))),
        ("valid name", client.create_crypto_key, new("two words")),
        ("127 characters", client.create_crypto_key, new("k" * 124)),
        ("purpose", client.create_crypto_key, new(purpose="MAC")),
        ("protection_level", client.create_crypto_key, new(version_template=dict(protection_level="HSM"))),
        ("length_bytes", client.generate_random_bytes, dict(length_bytes=1025)),
        ("length_bytes", client.generate_random_bytes, dict(length_bytes=-1)),
        ("SOFTWARE", client.generate_random_bytes, dict(length_bytes=8, protection_level="HSM")),
        ("must name a version", client.destroy_crypto_key_version, dict(name=name)),
        ("page_token", client.list_crypto_keys, dict(parent=ring, page_token="0.x")),
        ("filter", client.list_crypto_keys, dict(parent=ring, filter="labels.env=prod")),
    ]:
        with pytest.raises(exceptions.InvalidArgument, match=word):
            call(request)
    with pytest.raises(exceptions.NotFound):
        client.get_crypto_key(name=f"{ring}/cryptoKeys/new")
    with pytest.raises(exceptions.PermissionDenied):
        client.encrypt(name=name.replace(tenant, "other"), plaintext=b"text")


@pytest.mark.parametrize("field, value", [("protection_level", "HSM"), ("algorithm", "AES_128_GCM")])
def test_a_version_of_another_kind_is_refused(client: Client, name: str, field: str, value: str):
    with pytest.raises(exceptions.InvalidArgument, match=field):
        client.create_crypto_key_version(parent=name, crypto_key_version={field: value})
