"""Audit searches find what KMIP clients have done."""

import json

from claviger_tests import Node
from claviger_tests.ttlv import exchange, message
from kmip.core.enums import Operation as Op
from kmip_requests import ACTIVATE, GCM, create, on


def test_searches_find_the_use_of_an_object_and_the_rights_to_it(node: Node, tenant: str):
    with node.connect(node.kmip) as connection:
        uid = exchange(connection, message(create(), ACTIVATE)).all("unique_identifier")[0]
        made = exchange(connection, message(on(uid, Op.ENCRYPT, cryptographic_parameters=GCM, data=b"text"), minor=2))
        decrypt = on(uid, Op.DECRYPT, cryptographic_parameters=GCM, data=made.data, iv_counter_nonce=made.iv_counter_nonce)
        assert exchange(connection, message(decrypt, on(uid, Op.GET), minor=2)).reasons == []

    def find(field, *options):
        lines = node.audit("--key", f"tenants/{tenant}/objects/{uid}", "--output", "json", *options).splitlines()
        return [json.loads(line)[field] for line in lines]

    assert find("operation", "--operation", "encrypt") == ["EncryptRaw"]
    assert find("operation", "--operation", "decrypt") == ["DecryptRaw", "ExportObject"]
    assert f"gave create,use tenants/{tenant}/objects/*" in find("destination_name", "--rights")
