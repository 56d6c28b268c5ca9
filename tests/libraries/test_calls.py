"""Every call, while all nodes answer."""

import json

import jwt
import pytest
from claviger_tests import Cluster, new_key_name
from claviger_tests.drivers import Driver, kind_and_reason
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from jwt.utils import base64url_encode

CONTEXT = {"table": "customers", "é": "漢", "empty": ""}
UNDECRYPTABLE = "refused", "undecryptable"


def test_decrypts_only_with_the_same_context(client: Driver, key: str) -> None:
    for plaintext in (b"", b"\0\xff text", bytes(65_536)):
        sealed = client.call("encrypt", name=key, plaintext=plaintext, context=CONTEXT)
        assert (sealed["version"], len(sealed["ciphertext"])) == (1, len(plaintext) + 128)
        assert client.call("decrypt", name=key, ciphertext=sealed["ciphertext"], context=CONTEXT)["plaintext"] == plaintext
        assert client.fail("decrypt", name=key, ciphertext=sealed["ciphertext"]) == UNDECRYPTABLE


def test_re_encrypts_under_a_new_version_key_or_context(cluster: Cluster, client: Driver, key: str) -> None:
    old = client.call("encrypt", name=key, plaintext=b"text", context=CONTEXT)["ciphertext"]
    other = cluster.create_key()
    cluster.admin("key", "rotate", key)
    for change, name, version, context in [
        ({}, key, 2, CONTEXT),
        ({"destination": other}, other, 1, CONTEXT),
        ({"new_context": {"row": "7"}}, key, 2, {"row": "7"}),
        ({"new_context": {}}, key, 2, {}),
    ]:
        new = client.call("re_encrypt", name=key, ciphertext=old, context=CONTEXT, **change)
        assert new["version"] == version
        assert client.call("decrypt", name=name, ciphertext=new["ciphertext"], context=context)["plaintext"] == b"text"


def test_items_of_a_batch_keep_their_order_and_fail_alone(cluster: Cluster, client: Driver, key: str) -> None:
    items = [{"name": name, "context": {"row": str(row)}} for row, name in enumerate([key, new_key_name(), key])]
    results = client.call("encrypt_batch", items=[item | {"plaintext": bytes([row])} for row, item in enumerate(items)])["results"]
    assert kind_and_reason(results[1]) == ("refused", "not_found")
    cluster.admin("key", "rotate", key)

    def with_ciphertexts(results: list[dict]) -> list[dict]:
        """The second item gets the first one's ciphertext, which has another context."""
        return [item | {"name": key, "ciphertext": results[row]["ciphertext"]} for item, row in zip(items, (0, 0, 2), strict=True)]

    results = client.call("re_encrypt_batch", items=with_ciphertexts(results))["results"]
    assert (results[0]["version"], kind_and_reason(results[1]), results[2]["version"]) == (2, UNDECRYPTABLE, 2)
    results = client.call("decrypt_batch", items=with_ciphertexts(results))["results"]
    assert (results[0]["plaintext"], kind_and_reason(results[1]), results[2]["plaintext"]) == (b"\0", UNDECRYPTABLE, b"\2")


def test_a_batch_of_3_mib_passes(client: Driver, key: str) -> None:
    results = client.call("encrypt_batch", items=[{"name": key, "plaintext": bytes(65_536)}] * 48)["results"]
    assert [len(result["ciphertext"]) for result in results] == [65_536 + 128] * 48


def test_data_keys_are_new_and_decrypt(client: Driver, key: str) -> None:
    first, second = (client.call("generate_data_key", name=key, context=CONTEXT) for _ in range(2))
    assert len(first["plaintext"]) == 32 and first["plaintext"] != second["plaintext"]
    assert client.call("decrypt", name=key, ciphertext=first["ciphertext"], context=CONTEXT)["plaintext"] == first["plaintext"]


def test_random_bytes(client: Driver) -> None:
    first, second = (client.call("random_bytes", length=48)["data"] for _ in range(2))
    assert len(first) == 48 and first != second


@pytest.mark.parametrize("algorithm", ["EC_SIGN_P256_SHA256", "EC_SIGN_ED25519", "HMAC_SHA256"])
def test_verifies_with_the_version_that_signed(client: Driver, algorithm: str) -> None:
    name = client.call("create_key", name=new_key_name(), algorithm=f"ALGORITHM_{algorithm}")["name"]
    for data in (b"", b"text"):
        signature = client.call("sign", name=name, data=data)["signature"]
        client.call("verify", name=name, data=data, signature=signature)
    assert client.fail("verify", name=name, data=b"other", signature=signature) == ("refused", "bad_signature")
    client.call("rotate_key", name=name)
    assert client.call("sign", name=name, data=b"text")["version"] == 2
    client.call("verify", name=name, data=b"text", signature=signature, version=1)
    assert client.fail("verify", name=name, data=b"text", signature=signature) == ("refused", "bad_signature")


def test_a_public_key_verifies_elsewhere(cluster: Cluster, client: Driver, signing_key: str) -> None:
    signature = client.call("sign", name=signing_key, data=b"text")["signature"]
    cluster.admin("key", "rotate", signing_key)
    pem = client.call("public_key", name=signing_key, version=1)["pem"]
    serialization.load_pem_public_key(pem.encode()).verify(signature, b"text", ec.ECDSA(hashes.SHA256()))
    assert client.call("public_key", name=signing_key)["pem"] != pem


def test_the_key_set_verifies_a_jwt(client: Driver, signing_key: str) -> None:
    message = b".".join(base64url_encode(json.dumps(part).encode()) for part in ({"alg": "ES256"}, {"sub": "ada"}))
    signature = client.call("sign", name=signing_key, data=message, jws=True)["signature"]
    [public_key] = jwt.PyJWKSet.from_json(client.call("public_key_set", name=signing_key)["jwks"]).keys
    assert jwt.decode(message + b"." + base64url_encode(signature), public_key, ["ES256"]) == {"sub": "ada"}


def test_creates_gets_and_rotates_a_key(client: Driver) -> None:
    name = new_key_name()
    for op, version in [("create_key", 1), ("get_key", 1), ("rotate_key", 2), ("rotate_key", 3), ("get_key", 3)]:
        answer = client.call(op, name=name)
        assert (answer["name"], answer["primary_version"]) == (name, version)


def test_lists_more_keys_than_a_page_holds(client: Driver) -> None:
    names = [f"tenants/many/keys/k{number:03}" for number in range(260)]
    # The first library creates them for all.
    for name in set(names) - set(client.call("list_keys", parent="tenants/many")["names"]):
        assert client.attempt("create_key", name=name).get("name") == name
    assert sorted(client.call("list_keys", parent="tenants/many")["names"]) == names
