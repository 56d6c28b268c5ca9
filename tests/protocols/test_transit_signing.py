"""Signatures, MACs and random bytes through Transit: hvac and cosign, checked with another library."""

import base64
import hashlib
import json
import re
from pathlib import Path

import hvac
import pytest
from claviger_tests import APP, DATA, Node, b64, needs, read_blocks, run
from claviger_tests.clients import connect_hvac
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, utils
from hvac.api.secrets_engines import Transit

INPUT = b64(DATA)
PSS = padding.PSS(padding.MGF1(hashes.SHA256()), padding.PSS.DIGEST_LENGTH)


@pytest.fixture
def vault(node: Node) -> hvac.Client:
    node.admin("role", "set", APP, "--grant", "tenants/transit/keys/*=manage,sign,verify,encrypt,decrypt")
    return connect_hvac(node)


@pytest.fixture
def transit(vault: hvac.Client) -> Transit:
    return vault.secrets.transit


def post(vault: hvac.Client, path: str, **fields: object) -> dict:
    return vault.write_data(f"transit/{path}", data=fields)["data"]


def load_public_key(transit: Transit, name: str, version: str = "1"):
    described = transit.read_key(name)["data"]["keys"][version]
    if described["name"] == "ed25519":
        return ed25519.Ed25519PublicKey.from_public_bytes(base64.b64decode(described["public_key"]))
    return serialization.load_pem_public_key(described["public_key"].encode())


@pytest.mark.parametrize("key_type, options, parameters", [
    ("ed25519", {}, ()),
    ("ecdsa-p256", dict(signature_algorithm="pkcs1v15"), (ec.ECDSA(hashes.SHA256()),)),
    ("ecdsa-p384", dict(hash_algorithm="sha2-384"), (ec.ECDSA(hashes.SHA384()),)),
    ("ecdsa-p521", {}, (ec.ECDSA(hashes.SHA256()),)),
    ("rsa_sign_2048", {}, (PSS, hashes.SHA256())),
    ("rsa-2048", dict(salt_length="hash"), (PSS, hashes.SHA256())),
    ("rsa_sign_pkcs1_2048_sha256", dict(signature_algorithm="pkcs1v15"), (padding.PKCS1v15(), hashes.SHA256())),
])
def test_signature_verifies_with_the_published_key(vault: hvac.Client, transit: Transit, key_type: str, options: dict, parameters: tuple):
    assert post(vault, f"keys/{key_type}", type=key_type)["supports_signing"]
    signature = transit.sign_data(key_type, INPUT, **options)["data"]["signature"]
    load_public_key(transit, key_type).verify(base64.b64decode(signature.removeprefix("vault:v1:")), DATA, *parameters)
    valid = [transit.verify_signed_data(key_type, data, signature, **options)["data"]["valid"] for data in (INPUT, "b3RoZXI=")]
    assert valid == [True, False]


def test_jws_signature_of_a_digest_has_two_fixed_numbers(transit: Transit):
    transit.create_key("jwt", key_type="ecdsa-p256")
    digest = base64.b64encode(hashlib.sha256(DATA).digest()).decode()
    signature = transit.sign_data("jwt", digest, prehashed=True, marshaling_algorithm="jws")["data"]["signature"]
    assert re.fullmatch(r"vault:v1:[\w-]{86}", signature)
    raw = base64.urlsafe_b64decode(signature.removeprefix("vault:v1:") + "==")
    der = utils.encode_dss_signature(int.from_bytes(raw[:32], "big"), int.from_bytes(raw[32:], "big"))
    load_public_key(transit, "jwt").verify(der, DATA, ec.ECDSA(hashes.SHA256()))
    assert transit.verify_signed_data("jwt", INPUT, signature, marshaling_algorithm="jws")["data"]["valid"]
    in_der = "vault:v1:" + base64.urlsafe_b64encode(der).decode().rstrip("=")
    assert not transit.verify_signed_data("jwt", INPUT, in_der, marshaling_algorithm="jws")["data"]["valid"]


def test_rotated_key_signs_with_each_version_until_it_is_retired(vault: hvac.Client, transit: Transit):
    transit.create_key("rotated", key_type="ed25519")
    transit.rotate_key("rotated")
    old, new = (transit.sign_data("rotated", INPUT, key_version=version)["data"] for version in (1, None))
    assert (old["key_version"], new["key_version"]) == (1, 2)
    exported = lambda version: list(vault.read(f"transit/export/public-key/rotated{version}")["data"]["keys"])
    assert (exported(""), exported("/latest"), exported("/1")) == (["1", "2"], ["2"], ["1"])
    assert transit.verify_signed_data("rotated", INPUT, old["signature"])["data"]["valid"]
    transit.update_key_configuration("rotated", min_decryption_version=2)
    assert exported("") == ["2"]
    with pytest.raises(hvac.exceptions.InvalidRequest):
        transit.verify_signed_data("rotated", INPUT, old["signature"])


def test_only_jsign_gets_a_key_without_its_algorithm(vault: hvac.Client, transit: Transit):
    transit.create_key("authenticode", key_type="ecdsa-p256")
    described = transit.read_key("authenticode")["data"]
    assert described.pop("algorithm") == "EC_SIGN_P256_SHA256"
    jsign = {"User-Agent": "Jsign (https://ebourg.github.io/jsign/)"}
    assert vault.adapter.get("/v1/transit/keys/authenticode", headers=jsign)["data"] == described


def test_batch_of_macs_answers_each_item(vault: hvac.Client, transit: Transit):
    post(vault, "keys/mac", type="hmac", key_size=32)
    mac = transit.generate_hmac("mac", INPUT)["data"]["hmac"]
    made = post(vault, "hmac/mac/sha2-256", batch_input=[dict(input=INPUT, reference="a"), dict(input="")])["batch_results"]
    assert made[0] == dict(hmac=mac, reference="a") and made[1]["hmac"] != mac
    items = [dict(input=INPUT, hmac=mac), dict(input="", hmac=mac), dict(input="!", hmac=mac)]
    checked = post(vault, "verify/mac", batch_input=items)["batch_results"]
    assert [item.get("valid") for item in checked] == [True, False, None] and "base64" in checked[2]["error"]


def test_many_bad_items_do_not_use_up_the_allowance_for_refused_calls(node: Node, vault: hvac.Client):
    post(vault, "keys/index", type="hmac", key_size=32)
    mac = post(vault, "hmac/index", input=INPUT)["hmac"]
    items = [dict(input="", hmac=mac), dict(input="!", hmac=mac)] * 3_000

    checked = post(vault, "verify/index", batch_input=items)["batch_results"]

    assert [item.get("valid") for item in checked] == [False, None] * 3_000
    records = [json.loads(line) for line in node.audit("--key=index", "--tenant=transit", "--refused", "--output=json").splitlines()]
    # Totals, which the node writes above the allowance, name no key.
    assert sum(record["count"] for record in records if record["outcome"] == "bad_signature") == 3_000


def test_signing_ignores_what_vault_ignores_and_marks_only_the_bad_item(vault: hvac.Client):
    post(vault, "keys/lenient", type="ed25519")
    signature = post(vault, "sign/lenient", input=INPUT)["signature"]

    for name, value in dict(context="YQ==", prehashed=True).items():
        answer = vault.write_data("transit/sign/lenient", data={"input": INPUT, name: value})
        assert answer["data"]["signature"] == signature
        assert name in answer["warnings"][0]

    results = post(vault, "sign/lenient", batch_input=[{}] + [dict(input=INPUT)] * 150)["batch_results"]
    assert [one.get("signature") for one in results] == [None] + [signature] * 150


def test_keys_that_do_not_come_from_vault_keep_their_hash_and_salt(node: Node, vault: hvac.Client, transit: Transit, tmp_path: Path):
    post(vault, "keys/own-mac", type="HMAC_SHA512")
    assert len(post(vault, "hmac/own-mac", input=INPUT, hash_algorithm="sha2-512")["hmac"]) == len("vault:v1:") + 88

    run("openssl", "genpkey", "-algorithm", "RSA", "-out", "rsa.pem", cwd=tmp_path)
    node.admin("key", "create", "wrapper", "--algorithm", "RSA_OAEP_4096_SHA256_AES_256", "--tenant", "transit")
    node.admin("key", "import", "brought", tmp_path / "rsa.pem", "--algorithm", "RSA_SIGN_2048", "--wrapping-key", "wrapper", "--tenant", "transit")
    signature = post(vault, "sign/brought", input=INPUT)["signature"]
    load_public_key(transit, "brought").verify(base64.b64decode(signature.removeprefix("vault:v1:")), DATA, PSS, hashes.SHA256())


def test_request_that_does_not_fit_the_key_names_what_would(vault: hvac.Client):
    for name, key_type in dict(p384="ecdsa-p384", ed="ed25519", pss="rsa-2048", mac512="HMAC_SHA512", aes="aes256-gcm96").items():
        post(vault, f"keys/{name}", type=key_type)
    for wanted, path, fields in [
        ("sha2-256, sha2-384 or sha2-512", "sign/p384/sha1", {}),
        ("must be sha2-256.*RSA_SIGN_2048", "sign/pss/sha2-512", dict(hash_algorithm="sha2-256")),
        ("must be a digest", "sign/p384/sha2-384", dict(prehashed=True)),
        ("RSA_SIGN_2048", "sign/pss", dict(signature_algorithm="pkcs1v15")),
        ("auto or hash", "sign/pss", dict(salt_length=20)),
        ("auto or hash", "sign/pss", dict(salt_length=222)),
        ("must be sha2-512", "hmac/mac512", {}),
        ("use the path hmac", "sign/mac512", {}),
        ("must be of type hmac", "hmac/aes", {}),
        ("must be of type hmac", "verify/ed", dict(hmac="vault:v1:AAAA")),
        ("cannot sign", "sign/aes", {}),
        ("no key", "sign/absent", {}),
        ("asn1 or jws", "sign/ed", dict(marshaling_algorithm="SECRET")),
        ("vault:vN", "verify/ed", dict(signature="SECRET")),
        ("not both", "verify/ed", dict(signature="vault:v1:AAAA", hmac="vault:v1:AAAA")),
        ("must be sha2-512", "hmac/mac512", dict(batch_input=[dict(input="")])),
        ("ecdsa-p521", "keys/new", dict(type="ecdsa-p224")),
        ("derived", "keys/new", dict(type="ed25519", derived=True)),
        ("131,072", "random/131073", {}),
        ("platform", "random/dice/8", {}),
    ]:
        with pytest.raises(hvac.exceptions.InvalidRequest, match=wanted) as refused:
            post(vault, path, input=INPUT, **fields)
        assert "SECRET" not in refused.value.errors[0]


def test_signing_and_verifying_need_their_own_rights(node: Node, transit: Transit):
    transit.create_key("guarded", key_type="ed25519")
    signature = transit.sign_data("guarded", INPUT)["data"]["signature"]
    node.admin("role", "set", APP, "--grant", "tenants/transit/keys/guarded=verify")
    assert transit.verify_signed_data("guarded", INPUT, signature)["data"]["valid"]
    for name in ("guarded", "absent"):
        with pytest.raises(hvac.exceptions.Forbidden):
            transit.sign_data(name, INPUT)
    assert "denied" in node.audit("--key", "tenants/transit/keys/guarded", "--operation", "sign")


def test_random_bytes_have_the_length_and_form_asked_for(vault: hvac.Client, transit: Transit):
    first, second = (transit.generate_random_bytes()["data"]["random_bytes"] for _ in range(2))
    assert len(base64.b64decode(first)) == 32 and first != second
    assert re.fullmatch("[0-9a-f]{14}", post(vault, "random/platform/7", format="hex")["random_bytes"])


def test_encrypt_creates_a_missing_key_only_with_the_right_to_manage(node: Node, vault: hvac.Client, transit: Transit):
    for refused in [dict(plaintext="hello!"), dict(plaintext="", key_version=5), dict(context="YQ==", batch_input=[dict(plaintext="")])]:
        with pytest.raises(hvac.exceptions.InvalidRequest):
            post(vault, "encrypt/fresh", **refused)
    assert "was created" in transit.encrypt_data("fresh", INPUT, context="YQ==")["warnings"][0]
    assert transit.read_key("fresh")["data"]["derived"] and not transit.encrypt_data("fresh", INPUT, context="YQ==")["warnings"]
    node.admin("role", "set", APP, "--grant", "tenants/transit/keys/*=encrypt")
    with pytest.raises(hvac.exceptions.InvalidRequest, match="no key"):
        transit.encrypt_data("misspelt", INPUT)


def test_cosign_makes_a_key_signs_and_verifies_as_its_page_says(node: Node, vault: hvac.Client, tmp_path: Path):
    needs("cosign")
    (tmp_path / "app.tar").write_bytes(DATA)
    _, commands = read_blocks("docs/protocols/cosign.md", "cosign")
    env = dict(HOME=str(tmp_path), VAULT_ADDR=node.url, VAULT_TOKEN="unused", VAULT_CACERT=node.ca)
    # Nothing but the node may be asked: the proxy's port is closed.
    env |= dict(VAULT_CLIENT_CERT=node.cert, VAULT_CLIENT_KEY=node.key, HTTPS_PROXY="http://127.0.0.1:9")
    run("bash", "-euc", commands, env=env, cwd=tmp_path)
    public = serialization.load_pem_public_key((tmp_path / "cosign.pub").read_bytes())
    public.verify(base64.b64decode((tmp_path / "app.sig").read_text()), DATA, ec.ECDSA(hashes.SHA256()))

    vault.secrets.transit.rotate_key("release")
    _, sign, verify = commands.splitlines()
    run("bash", "-euc", f"{sign}\n{verify} && exit 1\nVAULT_KEY_PREFIX=vault:v2: {verify}", env=env, cwd=tmp_path)
    post(vault, "keys/release-rsa", type="RSA_SIGN_PKCS1_2048_SHA256")
    run("bash", "-euc", f"{sign}\n{verify}".replace("//release", "//release-rsa"), env=env, cwd=tmp_path)


@pytest.mark.parametrize("key_type, size", [("hmac", 32), ("HMAC_SHA384", 48), ("HMAC_SHA512", 64), ("ed25519", None)])
def test_only_hmac_keys_have_a_key_size(vault: hvac.Client, key_type: str, size: int | None):
    post(vault, f"keys/sized-{key_type}", type=key_type, key_size=size)

    assert vault.secrets.transit.read_key(f"sized-{key_type}")["data"].get("key_size") == size
