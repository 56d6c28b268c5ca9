"""KMIP: the request patterns of products that do not run here, rights, ciphers, and bad input."""

import hashlib
import hmac
import os
import time

import pytest
from claviger_tests import Node
from claviger_tests.ttlv import exchange, item, message, raw
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from kmip.core import enums
from kmip.core.enums import Operation as Op
from kmip.pie import objects
from kmip.pie.client import ProxyKmipClient
from kmip_requests import ACTIVATE, AES, ALL, CBC, GCM, GET, SUPERSEDED, SYMMETRIC, Ask, attribute, create, locate, named, on, register


def test_percona_pages_through_its_group_in_1_0(ask: Ask):
    group = attribute("Object Group", "mysql")
    ask(create())
    # More than a node reads in one step.
    made = [ask(register(os.urandom(32), named(f"INNODBKey-{n}"), group)).unique_identifier for n in range(260)]
    search = lambda at: locate(attribute("Object Type", SYMMETRIC), group, maximum_items=16, offset_items=at)
    found = [uid for at in range(0, 288, 16) for uid in ask(search(at)).all("unique_identifier")]
    assert sorted(found) == sorted(made) and found.index(made[-1]) < found.index(made[130]) < found.index(made[0])
    assert ask(on(made[7], Op.GET_ATTRIBUTES, attribute_name="Name")).name_value == "INNODBKey-7"
    assert ask(ALL, maximum_response_size=8192).reasons == ["RESPONSE_TOO_LARGE"]


def test_pg_tde_gets_a_key_that_it_never_activates_and_names_stay_unique(ask: Ask):
    key = os.urandom(16)
    ask(register(key, named("principal")))
    assert ask(register(os.urandom(16), named("principal"))).reasons == ["INVALID_FIELD"]
    assert ask(locate(named("principal")), GET).key_material == key


def test_pykmip_registers_many_objects_without_a_name(node: Node, tenant: str, ask: Ask):
    kinds = (
        lambda value: objects.SymmetricKey(AES, 256, value),
        lambda value: objects.SecretData(value, enums.SecretDataType.PASSWORD),
        lambda value: objects.OpaqueObject(value, enums.OpaqueDataType.NONE),
        objects.X509Certificate,
    )
    with ProxyKmipClient("127.0.0.1", node.kmip, cert=node.cert, key=node.key, ca=node.ca) as client:
        stored = {client.register(kind(value)): value for kind in kinds for value in (os.urandom(32), os.urandom(32))}
        assert len(stored) == 8 and all(client.get(uid).value == value for uid, value in stored.items())
    assert ask(locate(named("Symmetric Key"))).unique_identifier == next(iter(stored))


def test_ceph_finds_a_key_that_an_operator_has_made(node: Node, tenant: str, ask: Ask):
    uid = node.app("object", "create", "bucket-key", "--tenant", tenant)["object"]["id"]
    found = ask(locate(named("bucket-key")))
    assert [tag for tag, _ in found] == [
        "protocol_version_major", "protocol_version_minor", "time_stamp", "batch_count",
        "operation", "result_status", "unique_identifier",
    ]
    assert ask(locate(named("bucket-key")), minor=3).located_items == 1
    node.app("object", "export", uid, "--tenant", tenant, "--out", node.folder / "bucket-key")
    assert ask(on(found.unique_identifier, Op.GET)).key_material == (node.folder / "bucket-key").read_bytes()


def test_vsphere_survives_an_unknown_operation(ask: Ask):
    assert ask((Op.DISCOVER_VERSIONS, {}), minor=1).all("protocol_version_minor") == [1, 4, 3, 2, 1, 0]
    uid = ask(create(attribute("Comment", "new in 1.4")), minor=4).unique_identifier
    assert ask(on(uid, Op.OBTAIN_LEASE), minor=1).reasons == ["OPERATION_NOT_SUPPORTED"]
    assert ask(on(uid, Op.GET_ATTRIBUTES, attribute_name="State"), minor=1).attribute_value == 1
    names = lambda minor: ask(on(uid, Op.GET_ATTRIBUTE_LIST), minor=minor).all("attribute_name")
    assert set(names(4)) - set(names(1)) == {"Comment"}


def test_a_storage_array_searches_by_its_own_attributes_in_one_batch(ask: Ask):
    for disk in (1, 2):
        ask(register(bytes([disk]) * 32), (Op.ADD_ATTRIBUTE, dict(attribute=attribute("x-disk", disk))))
    query = Op.QUERY, dict(query_function=enums.QueryFunction.QUERY_OBJECTS)
    found = ask(query, locate(attribute("x-disk", 1)), GET, (Op.GET_ATTRIBUTES, dict(attribute_name="x-disk")))
    assert (found.key_material, found.attribute_value) == (b"\1" * 32, 1)


def test_a_batch_stops_or_continues_and_never_hits_the_wrong_object(ask: Ask):
    option = enums.BatchErrorContinuationOption
    batch = create(), create(bits=7), (Op.DESTROY, {})
    assert ask(*batch).all("result_status") == [0, 1]
    assert ask(*batch, batch_error_continuation_option=option.CONTINUE).reasons == ["INVALID_FIELD", "MISSING_DATA"]
    assert ask(*batch, batch_error_continuation_option=option.UNDO).reasons == ["FEATURE_NOT_SUPPORTED"]
    assert ask(ALL, minor=3).located_items == 2


def test_states_and_the_audit_log(node: Node, tenant: str, ask: Ask):
    uid = ask(create(named("once"))).unique_identifier
    encrypt = on(uid, Op.ENCRYPT, cryptographic_parameters=GCM, data=b"text")
    assert ask(encrypt, minor=2).reasons == ["PERMISSION_DENIED"]
    made = ask(on(uid, Op.ACTIVATE), on(uid, Op.GET), encrypt, minor=2)
    decrypt = on(uid, Op.DECRYPT, cryptographic_parameters=GCM, data=made.data, iv_counter_nonce=made.iv_counter_nonce)
    assert ask(on(uid, Op.DESTROY)).reasons == ["PERMISSION_DENIED"]
    assert ask(on(uid, Op.REVOKE, revocation_reason=SUPERSEDED), decrypt, minor=2).data == b"text"
    assert ask(encrypt, minor=2).reasons == ask(on(uid, Op.ACTIVATE)).reasons == ["PERMISSION_DENIED"]
    assert ask(on(uid, Op.DESTROY), create(named("once"))).reasons == []
    assert ask(on(uid, Op.GET)).reasons == ask(decrypt, minor=2).reasons == ["ITEM_NOT_FOUND"]
    assert node.admin("object", "get", uid, "--tenant", tenant)["object"]["state"] == "destroyed"
    records = node.audit("--key", f"tenants/{tenant}/objects/{uid}")
    assert all(call in records for call in ("CreateObject", "ExportObject", "DecryptRaw", "DestroyObject"))


def test_each_right_allows_only_its_own_operations(node: Node, tenant: str, ask: Ask):
    uid = ask(create(), ACTIVATE).all("unique_identifier")[0]
    needs = {
        "create": create(),
        "use": on(uid, Op.ENCRYPT, cryptographic_parameters=GCM, data=b""),
        "export": on(uid, Op.GET),
        "destroy": on(uid, Op.REVOKE, revocation_reason=SUPERSEDED),
    }
    for given in needs:
        node.allow_objects(f"{tenant}={given}")
        for right, operation in needs.items():
            assert ask(operation, minor=2).reasons == ([] if right == given else ["PERMISSION_DENIED"])
    with node.connect(node.kmip, "me") as administrator:
        assert exchange(administrator, message(needs["export"])).reasons == ["PERMISSION_DENIED"]
    for denied in (
        lambda: node.admin("object", "export", uid, "--tenant", tenant, "--out", node.folder / "never"),
        lambda: node.app("key", "get", f"tenants/{tenant}/keys/any"),
    ):
        with pytest.raises(AssertionError, match="denied"):
            denied()


def test_the_user_name_chooses_only_among_the_callers_tenants(node: Node, tenant: str, ask: Ask):
    get = on(ask(create()).unique_identifier, Op.GET)
    user = lambda name: dict(credential=dict(
        credential_type=enums.CredentialType.USERNAME_AND_PASSWORD, credential_value=dict(username=name),
    ))
    node.allow_objects("other=export")
    assert ask(get, authentication=user(tenant)).reasons == ["PERMISSION_DENIED"]
    assert ask(get, authentication=user("no-tenant")).reasons == ask(on("1", Op.GET)).reasons == ["ITEM_NOT_FOUND"]
    node.allow_objects("other=export", f"{tenant}=export")
    assert "user name" in ask(get).result_message
    assert ask(get, authentication=user("other")).reasons == ["ITEM_NOT_FOUND"]
    assert len(ask(get, authentication=user(tenant)).key_material) == 32


@pytest.mark.parametrize("size", [16, 24, 32])
def test_ciphers_and_macs_agree_with_openssl(ask: Ask, size: int):
    key, iv = os.urandom(size), os.urandom(16)
    uid = ask(register(key, attribute("Cryptographic Parameters", CBC)), ACTIVATE).all("unique_identifier")[0]
    use = lambda operation, minor=4, **fields: ask(on(uid, operation, **fields), minor=minor)
    cbc = Cipher(algorithms.AES(key), modes.CBC(iv)).encryptor().update(b"text" + b"\x0c" * 12)
    assert use(Op.ENCRYPT, data=b"text", iv_counter_nonce=iv).data == cbc
    assert use(Op.DECRYPT, data=cbc, iv_counter_nonce=iv).data == b"text"
    for bad in (b"", cbc[:15]):
        assert use(Op.DECRYPT, data=bad, iv_counter_nonce=iv).reasons == ["CRYPTOGRAPHIC_FAILURE"]

    gcm = dict(cryptographic_parameters=GCM, iv_counter_nonce=iv[:12])
    assert use(Op.ENCRYPT, minor=2, data=b"text", **gcm).data == AESGCM(key).encrypt(iv[:12], b"text", None)
    made = use(Op.ENCRYPT, data=b"text", **gcm, authenticated_encryption_additional_data=b"row")
    tag = made.authenticated_encryption_tag
    assert made.data + tag == AESGCM(key).encrypt(iv[:12], b"text", b"row")
    assert use(Op.DECRYPT, data=made.data, **gcm, authenticated_encryption_tag=tag).reasons == ["CRYPTOGRAPHIC_FAILURE"]

    sha = dict(cryptographic_parameters=dict(hashing_algorithm=enums.HashingAlgorithm.SHA_384), data=b"text")
    mac = hmac.digest(key, b"text", "sha384")
    assert use(Op.MAC, **sha).mac_data == mac
    assert [use(Op.MAC_VERIFY, **sha, mac_data=one).validity_indicator for one in (mac, mac[:16], b"")] == [1, 2, 2]
    assert ask((Op.HASH, sha), minor=2).data == hashlib.sha384(b"text").digest()
    assert len(ask((Op.RNG_RETRIEVE, dict(data_length=size)), minor=2).data) == size


def test_a_bad_value_fails_its_operation_and_stores_nothing(ask: Ask):
    for reason, operations in {
        "INVALID_FIELD": [
            create(bits=-256), create(named("")), create(named("n" * 256)), create(*map(named, "abcdefghi")),
            create(attribute("x-big", bytes(1025))), create(*[attribute("x-many", 1)] * 65),
            create(attribute("State", enums.State.ACTIVE)), register(b""), register(bytes(32769)),
            (Op.GET, dict(unique_identifier=7)), (Op.RNG_RETRIEVE, dict(data_length=1 << 30)),
        ],
        "MISSING_DATA": [GET, (Op.CREATE, {})],
        "FEATURE_NOT_SUPPORTED": [
            create(attribute("Extractable", False)), create(attribute("Activation Date", time.time() + 86400)),
            on("1", Op.GET, key_wrapping_specification={}),
        ],
    }.items():
        assert [ask(operation, minor=4).reasons for operation in operations] == [[reason]] * len(operations)
    assert ask(ALL, minor=3).located_items == 0


def test_a_bad_message_is_refused_whole(ask: Ask):
    deep: dict = {}
    for _ in range(14):
        deep = dict(attribute_value=deep)
    encoded = lambda data: dict(unique_identifier=bytearray(data))
    for payload in (
        deep, dict(attribute_name=[""] * 4096), dict(unique_identifier="x" * 1025), dict(unique_identifier=["a", "b"]),
        encoded(item("unique_identifier", "a")[:-1] + b"\1"), encoded(item("unique_identifier", "a" * 9)[:16]),
        encoded(raw("key_format_type", 5, bytes(8))), encoded(raw("unique_identifier", 7, b"\xff")),
    ):
        assert ask(create(), (Op.GET, payload)).reasons == ["INVALID_MESSAGE"]
    for response in (ask(*[create()] * 33), ask(), ask(create(), batch_count=2), ask(create(), major=2)):
        assert response.reasons == ["INVALID_MESSAGE"]
    assert ask(ALL, minor=3).located_items == 0


@pytest.mark.parametrize("start", [b"GET / HTTP/1.1\r\n\r\n", bytes.fromhex("42007801fffffff8")])
def test_a_bad_frame_ends_the_connection(node: Node, start: bytes):
    with node.connect(node.kmip) as connection:
        assert exchange(connection, start).reasons == ["INVALID_MESSAGE"]
        assert connection.recv(1) == b""
