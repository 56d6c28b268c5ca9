"""The answers that KMIP's profiles require: derived attributes, Query, and two result reasons."""

import hashlib
import os
import time

import pytest
from claviger_tests import Node
from claviger_tests.ttlv import item, message
from kmip.core import enums
from kmip.core.enums import Operation as Op
from kmip_requests import ACTIVATE, CBC, DENIED, Ask, attribute, create, locate, new_pair, on, read, register

ON_REQUEST = ["Digest", "Original Creation Date", "Random Number Generator"]


def register_password(password: bytes) -> tuple:
    block = dict(key_format_type=enums.KeyFormatType.OPAQUE, key_value=dict(key_material=password))
    secret = dict(secret_data_type=enums.SecretDataType.PASSWORD, key_block=block)
    return Op.REGISTER, dict(object_type=enums.ObjectType.SECRET_DATA, template_attribute={}, secret_data=secret)


def test_derived_attributes_come_only_by_name_and_in_their_versions(ask: Ask):
    names = lambda uid, minor, **fields: ask(on(uid, Op.GET_ATTRIBUTES, **fields), minor=minor).all("attribute_name")

    for uid in ask(create()).unique_identifier, *new_pair(ask):
        assert [names(uid, minor, attribute_name=ON_REQUEST) for minor in (1, 2, 3)] == [ON_REQUEST[:count] for count in (1, 2, 3)]
        assert not set(ON_REQUEST) & {*names(uid, 4), *ask(on(uid, Op.GET_ATTRIBUTE_LIST), minor=4).all("attribute_name")}
        assert read(ask, uid, "Digest").digest_value == hashlib.sha256(ask(on(uid, Op.GET)).key_material).digest()

        created = attribute(ON_REQUEST[1], float(read(ask, uid, "Initial Date").attribute_value))
        assert uid in ask(locate(created), minor=4).all("unique_identifier")

    assert names(ask(register(os.urandom(32))).unique_identifier, 4, attribute_name=ON_REQUEST) == ["Digest"]


def test_the_mark_of_a_generated_key_takes_no_room_from_the_client(ask: Ask):
    uid = ask(create(*[attribute("x-many", 1)] * 63)).unique_identifier

    assert ask(create(*[attribute("x-many", 1)] * 64)).reasons == []
    assert ask(on(uid, Op.ADD_ATTRIBUTE, attribute=attribute("x-many", 1))).reasons == []


@pytest.mark.parametrize("make, material, needs_export", [
    (register, os.urandom(32), False),
    (register, b"short", True),
    # HMAC replaces such a key by its digest.
    (register, os.urandom(65), True),
    (register_password, os.urandom(32), True),
], ids=["key", "short key", "long key", "password"])
def test_a_digest_that_reveals_its_secret_needs_export(node: Node, tenant: str, ask: Ask, make, material: bytes, needs_export: bool):
    uid = ask(make(material)).unique_identifier
    digest = hashlib.sha256(material).digest()
    assert read(ask, uid, "Digest").digest_value == digest

    node.allow_objects(f"{tenant}=create,use,destroy")
    assert read(ask, uid, "Digest").all("digest_value") == ([] if needs_export else [digest])

    ask(on(uid, Op.DESTROY))
    assert read(ask, uid, "Digest").all("attribute_name") == []


def test_query_ends_with_server_information(node: Node, tenant: str):
    with node.connect(node.kmip) as connection:
        connection.sendall(message((Op.QUERY, dict(query_function=enums.QueryFunction.QUERY_SERVER_INFORMATION))))
        assert connection.recv(4096).endswith(item("server_information", {}))


def test_the_activation_date_changes_only_before_the_activation(ask: Ask):
    modify = on(ask(create()).unique_identifier, Op.MODIFY_ATTRIBUTE, attribute=attribute("Activation Date", time.time()))

    assert ask(modify).reasons == []
    assert ask(modify).reasons == DENIED


def test_refuses_to_decrypt_without_an_iv(ask: Ask):
    decrypt = Op.DECRYPT, dict(cryptographic_parameters=CBC, data=bytes(16))

    assert ask(create(), ACTIVATE, decrypt, minor=4).reasons == ["INVALID_MESSAGE"]
