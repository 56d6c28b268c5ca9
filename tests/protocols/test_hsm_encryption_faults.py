"""AES keys in an HSM when the object is missing or wrong, the device is slow or hangs, or the cluster is restored."""

import os
import queue
import time
from pathlib import Path

import grpc
from claviger.v1 import crypto_pb2 as pb
from claviger.v1.crypto_pb2_grpc import CryptoStub
from claviger_tests import CUSTODIANS, DATA, new_key_name, read_reason, refusal, wait_until
from claviger_tests.hsm import HSM_AWAY, HsmCluster, HsmMember, get_object_id
from claviger_tests.softhsm import Token


def decrypt_batch(node: HsmMember, *items: tuple[str, bytes]) -> grpc.Future:
    requests = [pb.DecryptRequest(name=name, ciphertext=ciphertext) for name, ciphertext in items]
    return CryptoStub(node.channel).BatchDecrypt.future(pb.BatchDecryptRequest(requests=requests), timeout=4)


def test_a_missing_or_wrong_object_neither_encrypts_nor_blames_the_ciphertext(cluster: HsmCluster, tmp_path: Path):
    node, other, _ = cluster.start_with_tokens()
    key = node.create_aes_key()
    name, id = key["name"], get_object_id(key)
    unconfirmed = node.manage_key("create", new_key_name(), "--protection", "hsm")
    software = node.manage_key("create", new_key_name())["name"]
    (plain := tmp_path / "plain").write_bytes(os.urandom(100_000))
    other.run_as_app("encrypt", "--key", name, plain, "--out", file := tmp_path / "plain.clav")
    ciphertext = other.encrypt(name)

    node.token = Token(cluster.folder / "own", copy_of=cluster.token)
    node.restart()
    wait_until("the node has a handle", lambda: node.try_decrypt(name, ciphertext) == "ok")

    for damage, logged in [
        (lambda: node.token.delete_key(id), "no such key with this ID"),
        (lambda: node.token.add_hmac_key(id, os.urandom(32)), "another key under this ID"),
    ]:
        damage()
        assert read_reason(node.start_call("Encrypt", name)) == node.try_decrypt(name, ciphertext) == HSM_AWAY
        assert logged in node.log.read_text()
        for words in ("encrypt", plain), ("decrypt", file):
            assert "is in an HSM" in refusal(node.app, *words, "--key", name, "--out", tmp_path / "out", "--deadline-ms", 2000)

        assert read_reason(decrypt_batch(node, (name, ciphertext))) == HSM_AWAY
        mixed = decrypt_batch(node, (name, ciphertext), (software, node.encrypt(software))).result().results
        assert "is in an HSM" in mixed[0].error.message and mixed[1].response.plaintext == DATA

        node.wait_for_missing_versions(1)
        # The semicolon makes the client try this node first.
        node.run_as_app("decrypt", "--key", name, file, "--out", tmp_path / logged, "--addr", f"{node.address};{other.address}")

    node.token.delete_key(id)
    node.token.copy_missing_objects(cluster.token)
    node.wait_for_missing_versions(0)
    assert other.try_decrypt(name, node.encrypt(name)) == node.try_decrypt(name, ciphertext) == "ok"

    # A backup tool may have moved the object instead of copying it.
    cluster.token.delete_key(get_object_id(unconfirmed))
    assert "the nodes must share one token" in refusal(node.admin, "key", "confirm-backup", unconfirmed["name"], "--version", 1)


def test_only_the_token_brings_the_data_back(cluster: HsmCluster, tmp_path: Path):
    (old,) = cluster.start_with_tokens([cluster.token])
    key = old.create_aes_key()
    name = key["name"]
    ciphertexts = [(name, old.encrypt(name))]
    old.admin("operator", "snapshot", "save", "--out", snapshot := tmp_path / "saved.snapshot")

    newer = old.create_aes_key()
    next_id = get_object_id(old.manage_key("prepare", name), 2)
    old.manage_key("confirm-backup", name, "--version", 2)
    old.manage_key("rotate", name)
    ciphertexts += [(name, old.encrypt(name)), (newer["name"], old.encrypt(newer["name"]))]

    (file := tmp_path / "first.clav").write_bytes(ciphertexts[0][1])
    shares = [f"--{flag}" for one in CUSTODIANS for flag in (f"share={tmp_path}/shares/{one}.share", f"private-file={tmp_path}/{one}.custodian")]
    assert "no snapshot holds it" in refusal(old.admin, "snapshot", "decrypt", snapshot, *shares, file)

    assert old.app("inspect", file)["ciphertexts"][0]["material_id"] == get_object_id(key)

    old.kill()
    restored = HsmMember(cluster, 4, Token(tmp_path / "backup", copy_of=cluster.token))
    restored.restore(snapshot, [old, restored])
    restored.wait_for_missing_versions(0)
    assert restored.try_decrypt(*ciphertexts[0]) == "ok"

    restored.attach(newer["name"], get_object_id(newer), algorithm="aes_256_gcm")
    # The operator first forgets the version's number.
    for flags in (), ("--version", 2):
        restored.attach(name, next_id, *flags, algorithm="aes_256_gcm")
    assert [restored.try_decrypt(*one) for one in ciphertexts] == ["ok"] * 3


def test_the_device_is_asked_as_rarely_as_the_manual_says(cluster: HsmCluster):
    (node,) = cluster.start_with_tokens(devices=("shared",))
    name = node.create_aes_key()["name"]
    stub = CryptoStub(node.channel)
    cluster.set_habit("sign-ms", 50)

    def count_hmacs(work) -> tuple:
        before = cluster.count_device_events("signatures")
        return work(), cluster.count_device_events("signatures") - before

    began = time.monotonic()
    answers, hmacs = count_hmacs(lambda: [call.result() for call in [node.start_call("Encrypt", name) for _ in range(200)]])
    assert hmacs <= 5 * (2 + time.monotonic() - began)

    ciphertext = pb.EncryptResponse.FromString(answers[0]).ciphertext
    assert count_hmacs(lambda: read_reason(decrypt_batch(node, *[(name, ciphertext)] * 100))) == ("ok", 2)

    pieces = [os.urandom(100_000) for _ in range(10)]
    parts = pb.EncryptStreamRequest(start=dict(name=name)), *(pb.EncryptStreamRequest(plaintext=piece) for piece in pieces)
    (first, *chunks), hmacs = count_hmacs(lambda: list(stub.EncryptStream(iter(parts), timeout=60)))
    assert hmacs == 5

    start = pb.DecryptStreamRequest(start=dict(name=name, header=first.started.header))
    parts = start, *(pb.DecryptStreamRequest(ciphertext=chunk.ciphertext) for chunk in chunks)
    assert count_hmacs(lambda: b"".join(one.plaintext for one in stub.DecryptStream(iter(parts), timeout=60))) == (b"".join(pieces), 2)

    # Longer than a read index lasts.
    cluster.set_habit("sign-ms", 1500)
    assert count_hmacs(lambda: node.try_decrypt(name, ciphertext)) == ("ok", 2)

    before = cluster.count_device_events("signatures")
    call = node.start_call("Decrypt", name, data=ciphertext)
    wait_until("the device works", lambda: cluster.count_device_events("signatures") > before)
    node.manage_key("disable", name)
    assert read_reason(call) == "FAILED_PRECONDITION disabled"


def test_other_items_overtake_those_that_wait_for_a_hung_hsm(cluster: HsmCluster):
    (node,) = cluster.start_with_tokens(devices=("hangs",))
    name = node.create_aes_key()["name"]
    software = node.manage_key("create", new_key_name())["name"]
    ciphertext = node.encrypt(name)

    node.hang_file.touch()
    mixed = decrypt_batch(node, (name, ciphertext), (software, node.encrypt(software))).result().results
    assert mixed[0].HasField("error") and mixed[1].response.plaintext == DATA

    items = queue.SimpleQueue()
    answers = CryptoStub(node.channel).Pipeline(iter(items.get, None), timeout=60)
    items.put(pb.PipelineRequest(id=0, decrypt=dict(name=name, ciphertext=ciphertext)))
    for id in range(1, 20):
        items.put(pb.PipelineRequest(id=id, encrypt=dict(name=software, plaintext=DATA)))
        assert next(answers).id == id

    node.hang_file.unlink()
    items.put(None)
    assert [answer.decrypt.plaintext for answer in answers] == [DATA]


def test_a_device_that_knows_no_copyable_attribute_gets_an_unmodifiable_key_and_a_warning(cluster: HsmCluster):
    (node,) = cluster.start_with_tokens(devices=("basic",))
    key = node.create_aes_key()

    assert node.try_decrypt(key["name"], node.encrypt(key["name"])) == "ok"
    assert "unmodifiable and uncopyable" in node.log.read_text()
    with cluster.token.log_in() as session:
        (handle,) = session.find(ID=bytes.fromhex(get_object_id(key)))
        assert session.read(handle, "MODIFIABLE") == b"\0"
