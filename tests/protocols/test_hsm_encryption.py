"""Three nodes that share a SoftHSM token encrypt with AES keys whose secrets never leave it."""

import os
import re
from pathlib import Path

import pytest
from claviger.v1 import crypto_pb2 as pb
from claviger.v1.crypto_pb2_grpc import CryptoStub
from claviger_tests import APP, DATA, KEYS, b64, new_key_name, read_reason, refusal
from claviger_tests.aws import AwsCaller
from claviger_tests.clients import connect_google, connect_hvac
from claviger_tests.hsm import HsmCluster, HsmMember, get_object_id
from claviger_tests.hsm_checks import check_same_bytes_as_software
from claviger_tests.pkcs11.cryptoki import CKO
from claviger_tests.softhsm import template
from hsm_objects import new_id, try_to_read

pytestmark = pytest.mark.usefixtures("isolated")

UNDECRYPTABLE = "INVALID_ARGUMENT undecryptable"


@pytest.fixture(scope="module")
def cluster(shared_hsm_cluster: HsmCluster) -> HsmCluster:
    return shared_hsm_cluster


@pytest.fixture(scope="module")
def node(cluster: HsmCluster) -> HsmMember:
    return cluster.nodes[0]


@pytest.fixture(scope="module")
def name(node: HsmMember) -> str:
    return node.create_aes_key(f"{KEYS}/shop.cards")["name"]


def test_the_token_derives_the_same_bytes_as_software(node: HsmMember):
    node.token.add_hmac_key(id := new_id(), secret := os.urandom(32))
    check_same_bytes_as_software(node, id, secret)


def test_no_version_encrypts_before_an_administrator_confirms_the_backup(cluster: HsmCluster, node: HsmMember):
    name = new_key_name()
    created = node.inspect("key", "create", name, "--protection", "hsm")
    (hint,) = re.findall("`claviger key (confirm-backup .*?)`", created.stderr)
    assert hint in node.inspect("key", "get", name).stdout
    assert hint in node.inspect("doctor").stdout

    for words in ("encrypt", "--key", name, cluster.data_file), ("datakey", "--key", name), ("key", "rotate", name):
        assert "claviger key confirm-backup" in refusal(node.app, *words)
    assert refusal(node.app, "key", *hint.split()).startswith("denied")

    # No detour through other states skips the confirmation.
    node.admin("key", "destroy", name, "--all")
    node.admin("key", "restore", name, "--all", "--enable")
    assert read_reason(node.start_call("Encrypt", name)) != "ok"

    node.manage_key(*hint.split())
    old = node.encrypt(name)
    assert "ConfirmHsmBackup" in node.inspect("audit", "search", "--key", name).stdout

    node.manage_key("prepare", name)
    for caller, flags in (node.app, ()), (node.admin, ()), (node.admin, ("--force",)):
        assert "claviger key confirm-backup" in refusal(caller, "key", "rotate", name, *flags)

    node.manage_key("confirm-backup", name, "--version", 2)
    assert node.app("key", "rotate", name)["key"]["primary_version"] == 2
    moved = CryptoStub(node.channel).ReEncrypt(pb.ReEncryptRequest(name=name, ciphertext=old), timeout=60)
    assert moved.version == 2
    assert {one.try_decrypt(name, ciphertext) for one in cluster.nodes for ciphertext in (old, moved.ciphertext)} == {"ok"}


def test_a_damaged_ciphertext_is_undecryptable(node: HsmMember, name: str):
    ciphertext = node.encrypt(name)
    # In the key ID, the salt, the nonce, the commitment and the tag.
    for at in 8, 40, 70, 90, len(ciphertext) - 1:
        damaged = ciphertext[:at] + bytes([ciphertext[at] ^ 1]) + ciphertext[at + 1 :]
        assert node.try_decrypt(name, damaged) == UNDECRYPTABLE


def test_a_disabled_key_stops_although_the_node_has_a_message_key(node: HsmMember):
    name = node.create_aes_key()["name"]
    ciphertext = node.encrypt(name)

    node.manage_key("disable", name)
    assert read_reason(node.start_call("Encrypt", name)) == node.try_decrypt(name, ciphertext) == "FAILED_PRECONDITION disabled"


def test_data_keys_and_files(cluster: HsmCluster, node: HsmMember, name: str, tmp_path: Path):
    other = cluster.nodes[1]
    made = CryptoStub(node.channel).GenerateDataKey(pb.GenerateDataKeyRequest(name=name), timeout=60)
    assert CryptoStub(other.channel).Decrypt(pb.DecryptRequest(name=name, ciphertext=made.ciphertext), timeout=60).plaintext == made.plaintext

    (plain := tmp_path / "plain").write_bytes(os.urandom(300_000))
    for number in 1, 2:
        node.run_as_app("encrypt", "--key", name, plain, "--out", tmp_path / f"{number}.clav")
    assert (tmp_path / "1.clav").read_bytes()[36:68] != (tmp_path / "2.clav").read_bytes()[36:68], "two files share a salt"

    other.run_as_app("decrypt", "--key", name, tmp_path / "1.clav", "--out", tmp_path / "again")
    assert (tmp_path / "again").read_bytes() == plain.read_bytes()
    assert refusal(other.app, "decrypt", "--key", name, "--context", "a=b", tmp_path / "1.clav").startswith("undecryptable")


def test_transit_batches_and_data_keys(node: HsmMember, name: str):
    transit = connect_hvac(node).secrets.transit
    where = dict(name=name.removeprefix(f"{KEYS}/"), mount_point="default")
    assert transit.read_key(**where)["data"]["protection_level"] == "hsm"

    texts = [b64(os.urandom(12)) for _ in range(100)]
    made = transit.encrypt_data(batch_input=[dict(plaintext=text) for text in texts], **where)["data"]["batch_results"]
    moved = transit.rewrap_data(ciphertext="", batch_input=[dict(ciphertext=one["ciphertext"]) for one in made], **where)
    opened = transit.decrypt_data(batch_input=[dict(ciphertext=one["ciphertext"]) for one in moved["data"]["batch_results"]], **where)
    assert [one["plaintext"] for one in opened["data"]["batch_results"]] == texts

    key = transit.generate_data_key(key_type="plaintext", **where)["data"]
    assert transit.decrypt_data(ciphertext=key["ciphertext"], **where)["data"]["plaintext"] == key["plaintext"]


def test_the_aws_api(node: HsmMember, name: str):
    aws = AwsCaller(node, "default", f"{APP}-aws").kms
    where = dict(KeyId=name.removeprefix(f"{KEYS}/"), EncryptionContext=dict(a="b"))
    blob = aws.encrypt(Plaintext=DATA, **where)["CiphertextBlob"]
    assert aws.decrypt(CiphertextBlob=blob, EncryptionContext=dict(a="b"))["Plaintext"] == DATA

    key = aws.generate_data_key(KeySpec="AES_256", **where)
    assert aws.decrypt(CiphertextBlob=key["CiphertextBlob"], **where)["Plaintext"] == key["Plaintext"]


def test_the_google_api(node: HsmMember, name: str):
    google = connect_google(node.channel)
    where = dict(name="projects/default/locations/global/keyRings/shop/cryptoKeys/cards", additional_authenticated_data=b"order")
    ciphertext = google.encrypt(dict(where, plaintext=DATA)).ciphertext
    assert google.decrypt(dict(where, ciphertext=ciphertext)).plaintext == DATA


def test_a_batch_mixes_hsm_keys_with_slow_keys_and_bad_items(node: HsmMember, name: str):
    rsa = node.manage_key("create", new_key_name(), "--algorithm", "rsa_decrypt_oaep_2048_sha256")["name"]
    stub = CryptoStub(node.channel)
    moves = [
        pb.ReEncryptRequest(name=rsa, ciphertext=node.encrypt(rsa), destination=name),
        pb.ReEncryptRequest(name=name, ciphertext=node.encrypt(name), destination=rsa),
        pb.ReEncryptRequest(name=name, ciphertext=b"no ciphertext"),
    ]

    in_batch = stub.BatchReEncrypt(pb.BatchReEncryptRequest(requests=moves), timeout=60).results
    items = (pb.PipelineRequest(id=id, re_encrypt=move) for id, move in enumerate(moves))
    in_stream = sorted(stub.Pipeline(items, timeout=60), key=lambda answer: answer.id)
    for to_hsm, to_rsa in [one.response for one in in_batch[:2]], [one.re_encrypt for one in in_stream[:2]]:
        assert node.try_decrypt(name, to_hsm.ciphertext) == node.try_decrypt(rsa, to_rsa.ciphertext) == "ok"
    assert in_batch[2].HasField("error") and in_stream[2].HasField("error")


def test_the_pin_does_not_reveal_the_secret(cluster: HsmCluster, node: HsmMember, name: str):
    with cluster.token.log_in() as session:
        id = get_object_id(node.manage_key("get", name))
        assert try_to_read(session, id, "VALUE", CKO.SECRET_KEY) == []

        (key,) = session.find(CLASS=CKO.SECRET_KEY, ID=bytes.fromhex(id))
        assert session.C_SetAttributeValue(key, *template(DERIVE=True)) != "OK"
        assert session.C_CopyObject(key, *template(TOKEN=False), [0]) != "OK"


def test_the_key_policy_gives_no_schedule(node: HsmMember):
    node.admin("tenant", "set", "cards", "--rotate-every", 30)
    node.admin("key", "policy", "--tenant", "cards", "--require-hsm", "--max-rotation-period", 90)
    assert "require_hsm" in refusal(node.admin, "key", "create", "tenants/cards/keys/pans")

    key = node.create_aes_key("tenants/cards/keys/pans")
    assert not key["rotation_period_seconds"]
    assert "needs a backup first" in refusal(node.admin, "key", "update", key["name"], "--rotate-every", 30)


def test_refuses_to_attach_a_short_or_used_object(node: HsmMember, name: str):
    node.token.add_hmac_key(short := new_id(), os.urandom(16))
    assert "the HSM refuses" in refusal(lambda: node.attach(new_key_name(), short, algorithm="aes_256_gcm"))

    node.token.add_hmac_key(derives := new_id(), os.urandom(32), DERIVE=True)
    assert "the HSM refuses" in refusal(lambda: node.attach(new_key_name(), derives, algorithm="aes_256_gcm"))

    used = get_object_id(node.manage_key("get", name))
    other = node.create_aes_key()["name"]
    assert "a key version already uses" in refusal(lambda: node.attach(other, used, "--version", 2, algorithm="aes_256_gcm"))
    for flags in (), ("--version", 1):
        assert "a key version already uses" in refusal(lambda: node.attach(new_key_name(), used, *flags, algorithm="aes_256_gcm"))
