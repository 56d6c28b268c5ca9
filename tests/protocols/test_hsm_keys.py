"""Three nodes that share a SoftHSM token create, use, rotate and attach keys that never leave it."""

import base64
import contextlib
import json
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import hvac
import pytest
from claviger.v1 import crypto_pb2 as pb
from claviger.v1.crypto_pb2_grpc import CryptoStub
from claviger_tests import APP, DATA, KEYS, P256, b64, new_key_name, refusal, wait_until
from claviger_tests.aws import AwsCaller
from claviger_tests.clients import connect_hvac
from claviger_tests.hsm import HsmCluster, HsmMember, get_object_id
from claviger_tests.pkcs11.cryptoki import CKO, Module, format_settings, mechanism
from claviger_tests.pkcs11.keys import verify_ecdsa
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa, utils
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat, load_pem_public_key
from hsm_objects import new_id, try_to_read

pytestmark = pytest.mark.usefixtures("isolated")

PSS = "-pkeyopt rsa_padding_mode:pss -pkeyopt rsa_pss_saltlen:"
SECP256K1_ORDER = 0xFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFFEBAAEDCE6AF48A03BBFD25E8CD0364141
# With the options of `openssl pkeyutl` that verify a signature.
ALGORITHMS = {
    P256: "-digest sha256",
    "ec_sign_p384_sha384": "-digest sha384",
    "ec_sign_p521_sha512": "-digest sha512",
    "ec_sign_secp256k1_sha256": "-digest sha256",
    "ec_sign_ed25519": "",
    "rsa_sign_pss_2048_sha256": f"-digest sha256 {PSS}digest",
    "rsa_sign_pkcs1_2048_sha256": "-digest sha256",
    "rsa_sign_2048": f"-digest sha256 {PSS}digest",
}


@pytest.fixture(scope="module")
def cluster(shared_hsm_cluster: HsmCluster) -> HsmCluster:
    return shared_hsm_cluster


@pytest.fixture(scope="module")
def node(cluster: HsmCluster) -> HsmMember:
    return cluster.nodes[0]


@pytest.fixture(scope="module")
def keys(cluster: HsmCluster) -> dict[str, dict]:
    """One key for each algorithm. The nodes take turns at creating them."""
    return {algorithm: cluster.nodes[turn % 3].create_key(algorithm) for turn, algorithm in enumerate(ALGORITHMS)}


def format_public_key(key: PrivateKeyTypes) -> str:
    return key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()


@pytest.mark.parametrize("algorithm", ALGORITHMS)
def test_every_node_signs_and_openssl_verifies(cluster: HsmCluster, keys: dict, algorithm: str):
    key = keys[algorithm]
    label = f"claviger-{get_object_id(key)}"
    assert key["protection_level"] == "hsm"
    assert key["hsm_objects"] == [dict(version=1, id=get_object_id(key), label=label, attached=False, exportable_under_wrap=False, awaits_backup=False)]
    for node in cluster.nodes:
        node.check_signature(key["name"], openssl=ALGORITHMS[algorithm])
    node.app("verify", "--key", key["name"], "--signature", cluster.folder / "signature", cluster.data_file)


@pytest.mark.parametrize("hash", ["sha256", "sha384", "sha512"])
def test_the_caller_chooses_the_hash_and_the_padding(node: HsmMember, keys: dict, hash: str):
    node.check_signature(keys[P256]["name"], "--hash", hash, openssl=f"-digest {hash}")
    # OpenSSL's `max` would accept any length.
    longest_salt = 2048 // 8 - int(hash[3:]) // 8 - 2
    for flag, options in ("--padding=pkcs1", ""), ("--padding=pss", f"{PSS}digest"), ("--salt-length=max", f"{PSS}{longest_salt}"):
        node.check_signature(keys["rsa_sign_2048"]["name"], "--hash", hash, flag, openssl=f"-digest {hash} {options}")


def test_the_commands_say_where_the_key_is_and_ask_for_a_backup(node: HsmMember):
    name = new_key_name()
    for words in ("create", name, "--algorithm", P256, "--protection", "hsm"), ("prepare", name):
        done = node.inspect("key", *words)
        assert done.returncode == 0 and "back up the HSM now" in done.stderr, done
    assert f"claviger-{get_object_id(node.manage_key('get', name), 2)}" in node.inspect("key", "get", name).stdout
    assert "(HSM)" in next(line for line in node.inspect("key", "list").stdout.splitlines() if name.removeprefix(f"{KEYS}/") in line)


def test_rights_states_and_audit_records_are_those_of_any_key(node: HsmMember):
    def use(protection: str) -> list:
        name = f"tenants/{protection}/keys/release"
        node.manage_key("create", name, "--algorithm", P256, "--protection", protection)
        outcomes = [node.try_sign(name)]
        for change in ("role", "grant", APP, f"{name}=sign"), ("key", "disable", name), ("key", "enable", name):
            node.admin(*change)
            outcomes.append(node.try_sign(name))
        assert outcomes == ["PERMISSION_DENIED denied", "ok", "FAILED_PRECONDITION disabled", "ok"]
        search = lambda: node.audit("--key", name, "--output", "json", "--addr", node.cluster.addresses()).splitlines()
        wait_until("the records are written", lambda: sum('"Sign"' in line for line in search()) == 4)
        fields = "caller", "outcome", "key_version", "count"
        # A key in an HSM is created by another RPC.
        return [(record["operation"].removesuffix("WithOptions"), *map(record.get, fields)) for record in map(json.loads, search())]

    assert use("hsm") == use("software")


def test_transit_signs(cluster: HsmCluster, node: HsmMember, keys: dict):
    vault = connect_hvac(node)
    for algorithm, kind in (P256, "ecdsa-p256"), ("ec_sign_ed25519", "ed25519"), ("rsa_sign_2048", "rsa-2048"):
        name, options = keys[algorithm]["name"], ALGORITHMS[algorithm].replace(f"{PSS}digest", f"{PSS}auto")
        where = dict(name=name.removeprefix(f"{KEYS}/"), mount_point="default")
        described = vault.secrets.transit.read_key(**where)["data"]
        assert (described["type"], described["protection_level"]) == (kind, "hsm")
        signature = vault.secrets.transit.sign_data(hash_input=b64(DATA), **where)["data"]["signature"]
        cluster.verify(node.app("key", "public", name)["pem"], base64.b64decode(signature.removeprefix("vault:v1:")), options)


def test_transit_makes_no_software_key_in_place_of_one_in_the_hsm(node: HsmMember):
    vault = connect_hvac(node)
    with pytest.raises(hvac.exceptions.InvalidRequest, match="--protection hsm"):
        vault.write("default/keys/wanted", type="ecdsa-p256", protection_level="hsm")
    assert refusal(node.admin, "key", "get", "wanted").startswith("not_found")


def test_the_aws_api_signs(cluster: HsmCluster, node: HsmMember, keys: dict):
    caller = AwsCaller(node, "default", f"{APP}-aws")
    for algorithm, scheme in (P256, "ECDSA_SHA_256"), ("rsa_sign_2048", "RSASSA_PSS_SHA_256"):
        name = keys[algorithm]["name"]
        request = dict(KeyId=name.removeprefix(f"{KEYS}/"), Message=DATA, SigningAlgorithm=scheme)
        signature = caller.kms.sign(**request)["Signature"]
        cluster.verify(node.app("key", "public", name)["pem"], signature, ALGORITHMS[algorithm])
        assert caller.kms.verify(Signature=signature, **request)["SignatureValid"]
        assert caller.describe(request["KeyId"])["Origin"] == "AWS_KMS"


def test_our_pkcs11_module_signs(cluster: HsmCluster, node: HsmMember, keys: dict, tmp_path: Path):
    with Module(tmp_path, format_settings(node, tenant="default")) as module:

        def sign(algorithm: str, how: str) -> bytes:
            session = module.open_session(slot=int(how == "EDDSA"))
            return session.sign(session.find_key(keys[algorithm]["name"].removeprefix(f"{KEYS}/")), mechanism(how), DATA)

        public_key = lambda algorithm: node.app("key", "public", keys[algorithm]["name"])["pem"]
        verify_ecdsa(load_pem_public_key(public_key(P256).encode()), sign(P256, "ECDSA_SHA256"), hashes.SHA256())
        cluster.verify(public_key("rsa_sign_2048"), sign("rsa_sign_2048", "SHA256_RSA_PKCS"))
        cluster.verify(public_key("ec_sign_ed25519"), sign("ec_sign_ed25519", "EDDSA"), "")


@pytest.mark.parametrize("protection", ["software", "hsm"])
def test_every_api_signs_secp256k1_with_a_low_s_and_verifies_a_high_one(cluster: HsmCluster, node: HsmMember, tmp_path: Path, protection: str):
    name = f"wallet-{protection}"
    node.manage_key("create", name, "--algorithm", "ec_sign_secp256k1_sha256", "--protection", protection)
    public_key = load_pem_public_key(node.app("key", "public", name)["pem"].encode())

    transit = connect_hvac(node).secrets.transit
    for_transit = dict(name=name, mount_point="default", hash_input=b64(DATA))
    kms = AwsCaller(node, "default", f"{APP}-aws").kms
    for_aws = dict(KeyId=name, Message=DATA, SigningAlgorithm="ECDSA_SHA_256")

    signatures = []
    with Module(tmp_path, format_settings(node, tenant="default")) as module:
        session = module.open_session()
        for _ in range(24):
            raw = session.sign(session.find_key(name), mechanism("ECDSA_SHA256"), DATA)
            signatures.append(utils.encode_dss_signature(int.from_bytes(raw[:32]), int.from_bytes(raw[32:])))
            signatures.append(base64.b64decode(transit.sign_data(**for_transit)["data"]["signature"].removeprefix("vault:v1:")))
            signatures.append(kms.sign(**for_aws)["Signature"])

    for signature in signatures:
        public_key.verify(signature, DATA, ec.ECDSA(hashes.SHA256()))
        r, s = utils.decode_dss_signature(signature)
        assert s <= SECP256K1_ORDER // 2

    high = utils.encode_dss_signature(r, SECP256K1_ORDER - s)
    (tmp_path / "high").write_bytes(high)
    node.app("verify", "--key", name, "--signature", tmp_path / "high", cluster.data_file)
    assert kms.verify(Signature=high, **for_aws)["SignatureValid"]
    assert transit.verify_signed_data(signature="vault:v1:" + b64(high), **for_transit)["data"]["valid"]


def test_the_pin_does_not_reveal_a_key(cluster: HsmCluster, keys: dict):
    cluster.token.add_key(readable := new_id(), extractable=True)
    with cluster.token.log_in() as session:
        assert len(try_to_read(session, readable, "VALUE")) == 6
        for algorithm, key in keys.items():
            assert try_to_read(session, get_object_id(key), "PRIVATE_EXPONENT" if "rsa" in algorithm else "VALUE") == [], algorithm
            (handle,) = session.find(CLASS=CKO.PRIVATE_KEY, ID=bytes.fromhex(get_object_id(key)))
            flags = "LOCAL", "NEVER_EXTRACTABLE", "ALWAYS_SENSITIVE", "SIGN", "DECRYPT", "UNWRAP", "DERIVE"
            assert [flag for flag in flags if session.read(handle, flag) == b"\x01"] == list(flags[:4]), algorithm


def test_no_disk_or_snapshot_holds_the_private_key(cluster: HsmCluster, node: HsmMember):
    name, secret = new_key_name(), cluster.token.add_key(id := new_id()).private_numbers().private_value.to_bytes(32)
    node.attach(name, id)
    for member in cluster.nodes:
        member.check_signature(name)
    node.admin("operator", "snapshot", "save", "--out", node.folder / "saved.snapshot")

    contents = {}
    for file in cluster.folder.glob("node*/**/*"):
        # A running node replaces files.
        with contextlib.suppress(FileNotFoundError, IsADirectoryError):
            contents[str(file.relative_to(cluster.folder))] = file.read_bytes()
    search = lambda *needles: {file for file, content in contents.items() if any(needle in content for needle in needles)}
    assert search(secret, secret[::-1], secret.hex().encode(), base64.b64encode(secret[:30])) == set()
    # The search does find what the nodes store without encryption.
    found = search(bytes.fromhex(node.read_status()["lineage"]))
    assert "node1/saved.snapshot" in found and all(any(file.startswith(f"node{number}/data/") for file in found) for number in (1, 2, 3))


def test_a_rotation_needs_a_prepared_version(cluster: HsmCluster, node: HsmMember):
    name = node.create_key()["name"]
    assert "run `claviger key prepare`" in refusal(node.admin, "key", "rotate", name)
    prepared = node.manage_key("prepare", name)
    objects = cluster.token.list_ids()
    assert objects.count(get_object_id(prepared, 2)) == 2
    assert node.manage_key("prepare", name)["hsm_objects"] == prepared["hsm_objects"]
    assert node.check_signature(name) == 1
    node.manage_key("disable", name, "--version", 2)
    assert "no enabled next version" in refusal(node.admin, "key", "rotate", name)
    node.manage_key("enable", name, "--version", 2)
    rotated = cluster.nodes[1].app("key", "rotate", name)["key"]
    assert (rotated["primary_version"], len(rotated["versions"]), rotated["hsm_objects"]) == (2, 2, prepared["hsm_objects"])
    assert [member.check_signature(name) for member in cluster.nodes] == [2, 2, 2]
    assert node.check_signature(name, "--version", 1) == 1
    assert "no enabled next version" in refusal(node.admin, "key", "rotate", name)
    assert cluster.token.list_ids() == objects


def test_a_destruction_leaves_the_object(cluster: HsmCluster, node: HsmMember):
    name, objects = node.create_key()["name"], cluster.token.list_ids()
    assert "stays in the HSM until you delete it" in node.inspect("key", "destroy", name, "--all").stdout
    assert node.try_sign(name).startswith("FAILED_PRECONDITION")
    assert cluster.token.list_ids() == objects


def test_requests_that_would_weaken_a_key_are_refused(cluster: HsmCluster, node: HsmMember, keys: dict, tmp_path: Path):
    name, objects = keys[P256]["name"], cluster.token.list_ids()
    before = node.manage_key("get", name)
    (tmp_path / "private.pem").write_bytes(ec.generate_private_key(ec.SECP256R1()).private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    (tmp_path / "recipient.pem").write_text(format_public_key(rsa.generate_private_key(65537, 3072)))
    node.manage_key("create", "wrapper", "--algorithm", "rsa_oaep_4096_sha256_aes_256")
    create = "create", new_key_name(), "--protection", "hsm", "--algorithm"
    for command, words, expected in [
        *((node.admin, (*create, other), "EC_SIGN or RSA_SIGN") for other in ("hmac_sha256", "pq_sign_ml_dsa_44", "ecdh_p256")),
        (node.admin, (*create, "rsa_decrypt_oaep_2048"), "EC_SIGN or RSA_SIGN"),
        (node.admin, (*create, P256, "--exportable"), "cannot be set for a key in an HSM"),
        (node.admin, (*create, P256, "--rotate-every", 90), "cannot be set for a key in an HSM"),
        (node.admin, ("update", name, "--rotate-every", 90), "cannot be set for a key in an HSM"),
        (node.admin, ("import", name, tmp_path / "private.pem", "--algorithm", P256, "--wrapping-key", "wrapper"), "accepts no import"),
        (node.admin, ("export", name, "--version", 1, "--to", tmp_path / "recipient.pem", "--out", tmp_path / "out"), "cannot leave it"),
        (node.app, (*create, P256), "only a cluster administrator"),
        (node.app, ("prepare", name), "only a cluster administrator"),
    ]:
        error = refusal(command, "key", *words)
        assert error.startswith("bad_request: ") and expected in error, words
    assert node.manage_key("get", name)["versions"] == before["versions"]
    assert cluster.token.list_ids() == objects


def test_an_attached_object_signs_and_becomes_a_next_version(cluster: HsmCluster, node: HsmMember, tmp_path: Path):
    name, first, second = new_key_name(), new_id(), new_id()
    public_key = format_public_key(cluster.token.add_key(first))
    assert node.attach(name, first)["key"]["protection_level"] == "hsm"
    assert node.app("key", "public", name)["pem"] == public_key
    (tmp_path / "second.pem").write_text(format_public_key(cluster.token.add_key(second, has_public_object=False)))
    assert "pass the public key" in refusal(node.attach, name, second)
    assert node.attach(name, second, "--public-key", tmp_path / "second.pem")["next_version"] == 2
    assert [member.check_signature(name) for member in cluster.nodes] == [1, 1, 1]
    node.manage_key("rotate", name)
    assert [member.check_signature(name) for member in cluster.nodes] == [2, 2, 2]
    assert [(one["id"], one["attached"]) for one in node.manage_key("get", name)["hsm_objects"]] == [(first, True), (second, True)]


def test_attach_refuses_a_wrong_object_and_deletes_none(cluster: HsmCluster, node: HsmMember, keys: dict, tmp_path: Path):
    name, good, extractable, doubled = new_key_name(), new_id(), new_id(), new_id()
    cluster.token.add_key(good)
    (tmp_path / "other.pem").write_text(format_public_key(cluster.token.add_key(extractable, extractable=True)))
    cluster.token.add_key(doubled)
    cluster.token.add_key(doubled)
    software, objects = node.manage_key("create", new_key_name(), "--algorithm", P256)["name"], cluster.token.list_ids()
    for call, expected in [
        (lambda: node.attach(name, new_id()), "no such key with this ID"),
        (lambda: node.attach(name, extractable), "could leave the HSM"),
        (lambda: node.attach(name, doubled), "several keys"),
        *((lambda a=other: node.attach(name, good, algorithm=a), "check the algorithm") for other in ("ec_sign_p384_sha384", "rsa_sign_2048")),
        (lambda: node.attach(name, good, algorithm="ec_sign_secp256k1_sha256"), "does not match the public key"),
        (lambda: node.attach(name, good, algorithm="hmac_sha256"), "EC_SIGN or RSA_SIGN"),
        (lambda: node.attach(name, good, algorithm="aes_256_gcm"), "no such key with this ID"),
        (lambda: node.attach(name, good, "--public-key", tmp_path / "other.pem"), "does not match the public key"),
        (lambda: node.attach(name, get_object_id(keys[P256])), "a key version already uses"),
        (lambda: node.attach(software, good), "not in an HSM"),
        (lambda: node.attach(keys["ec_sign_p384_sha384"]["name"], good), "differs from the algorithm"),
    ]:
        error = refusal(call)
        assert error.startswith("bad_request: ") and expected in error, expected
    assert "administrator" in refusal(node.app, "key", "attach", name, "--hsm-id", good, "--algorithm", P256)
    assert refusal(node.admin, "key", "get", name).startswith("not_found")
    assert cluster.token.list_ids() == objects


def test_of_simultaneous_attachments_of_one_object_only_one_succeeds(cluster: HsmCluster):
    for _ in range(5):
        cluster.token.add_key(id := new_id())
        with ThreadPoolExecutor() as pool:
            calls = [pool.submit(member.attach, new_key_name(), id) for member in cluster.nodes]

        errors = [str(call.exception()) for call in calls if call.exception()]
        assert len(errors) == 2 and all("a key version already uses" in error for error in errors), errors


def test_a_key_that_is_exportable_under_wrap_needs_its_option_and_is_named(cluster: HsmCluster, node: HsmMember, tmp_path: Path):
    name, wrappable, readable, option = new_key_name(), new_id(), new_id(), "--exportable-under-wrap"
    (tmp_path / "public.pem").write_text(format_public_key(cluster.token.add_key(wrappable, wrappable=True)))
    cluster.token.add_key(readable, extractable=True)
    node.admin("key", "policy", "--tenant", "strict", "--forbid-exportable")

    assert option in refusal(node.attach, name, wrappable)
    assert "must be sensitive" in refusal(node.attach, name, readable, option)
    assert "forbid_exportable" in refusal(node.attach, "tenants/strict/keys/k", wrappable, option)

    node.attach(name, wrappable, option)
    assert [member.check_signature(name) for member in cluster.nodes] == [1, 1, 1]
    # The nodes know the object by now.
    assert option in refusal(node.attach, new_key_name(), wrappable, "--public-key", tmp_path / "public.pem")

    assert node.manage_key("get", name)["hsm_objects"][0]["exportable_under_wrap"]
    assert "can export the object of version 1 under wrap" in node.inspect("key", "get", name).stdout
    (line,) = (line for line in json.loads(node.inspect("report", "--output", "json").stdout)["lines"] if line["id"] == "hsm_keys")
    assert f"can export {name} under wrap" in line["finding"]


def test_a_batch_refuses_only_the_items_with_keys_in_the_hsm(cluster: HsmCluster):
    node = cluster.nodes[0]
    names = node.create_key()["name"], cluster.create_key("hmac_sha256")
    request = pb.BatchSignRequest(requests=[pb.SignVersionRequest(name=name, data=DATA) for name in names])
    in_hsm, in_software = CryptoStub(node.channel).BatchSign(request, timeout=60).results
    assert "call Sign" in in_hsm.error.message
    assert len(in_software.response.signature) == 32
