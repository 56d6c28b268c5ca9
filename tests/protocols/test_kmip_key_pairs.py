"""KMIP's RSA key pairs, checked against OpenSSL."""

import os
from concurrent.futures import ThreadPoolExecutor

import pytest
from claviger_tests import Node
from claviger_tests.ttlv import exchange, message
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PrivateFormat, PublicFormat
from kmip.core import enums
from kmip.core.enums import CryptographicUsageMask as Usage
from kmip.core.enums import HashingAlgorithm as Hash
from kmip.core.enums import KeyFormatType as Format
from kmip.core.enums import Operation as Op
from kmip.pie.client import ProxyKmipClient
from kmip_requests import (
    ALL,
    DENIED,
    GET,
    INVALID,
    PRIVATE,
    PUBLIC,
    RSA,
    SUPERSEDED,
    UNSUPPORTED,
    Ask,
    active,
    attribute,
    create,
    create_pair,
    locate,
    named,
    new_pair,
    oaep,
    on,
    read,
)


def encode_private(key: rsa.RSAPrivateKey, format: PrivateFormat) -> bytes:
    return key.private_bytes(Encoding.DER, format, serialization.NoEncryption())


@pytest.mark.parametrize("bits", [2048, 3072, 4096])
def test_both_halves_come_in_each_format(ask: Ask, bits: int):
    private, public = new_pair(ask, bits=bits)
    get = lambda uid, format: ask(on(uid, Op.GET, key_format_type=format))
    key = serialization.load_der_private_key(get(private, Format.PKCS_8).key_material, None)

    assert key.key_size == bits
    assert ask(on(private, Op.GET)).key_material == encode_private(key, PrivateFormat.TraditionalOpenSSL)
    assert ask(on(public, Op.GET)).key_material == key.public_key().public_bytes(Encoding.DER, PublicFormat.PKCS1)
    assert get(public, Format.X_509).key_material == key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)

    numbers = get(public, Format.TRANSPARENT_RSA_PUBLIC_KEY)
    assert rsa.RSAPublicNumbers(numbers.public_exponent, numbers.modulus) == key.public_key().public_numbers()
    assert numbers.all("attribute_name") == []
    assert get(private, Format.X_509).reasons == get(public, Format.PKCS_8).reasons == ["KEY_FORMAT_TYPE_NOT_SUPPORTED"]


def test_a_backup_server_finds_its_pair_by_one_name_and_needs_no_export(node: Node, tenant: str, ask: Ask):
    node.allow_objects(f"{tenant}=create,use")
    private, public = new_pair(ask, named("job"), active())
    find = lambda kind, *more: ask(locate(named("job"), attribute("Object Type", kind), *more)).all("unique_identifier")

    assert (find(PRIVATE), find(PUBLIC)) == ([private], [public])
    assert find(PUBLIC, attribute("Cryptographic Length", 4096)) == find(PUBLIC, named("other")) == []
    assert read(ask, public, "Link").linked_object_identifier == private
    assert read(ask, private, "Link").linked_object_identifier == public

    key = serialization.load_der_public_key(ask(locate(named("job"), attribute("Object Type", PUBLIC)), GET).key_material)
    ciphertext = key.encrypt(b"data key", padding.OAEP(padding.MGF1(hashes.SHA256()), hashes.SHA256(), None))
    assert ask(on(private, Op.DECRYPT, cryptographic_parameters=oaep(), data=ciphertext), minor=4).data == b"data key"
    assert ask(on(private, Op.GET)).reasons == DENIED

    node.allow_objects(f"{tenant}=create,destroy")
    assert ask(on(public, Op.GET)).reasons == DENIED
    assert ask(on(private, Op.DECRYPT, cryptographic_parameters=oaep(), data=ciphertext), minor=4).reasons == DENIED
    assert ask(on(public, Op.REVOKE, revocation_reason=SUPERSEDED), on(public, Op.DESTROY)).reasons == []
    assert find(PUBLIC) == []


def test_a_half_overrides_the_common_template(ask: Ask):
    common = named("both"), attribute("x-use", "common"), attribute("Cryptographic Usage Mask", Usage.DECRYPT.value)
    own = named("public"), attribute("x-use", "own"), attribute("Cryptographic Usage Mask", Usage.ENCRYPT.value)
    made = ask(create_pair(*common, public=own), (Op.ACTIVATE, {}))
    private, public = made.private_key_unique_identifier, made.public_key_unique_identifier

    assert made.unique_identifier == private
    assert [read(ask, uid, "Name").name_value for uid in (private, public)] == ["both", "public"]
    assert [read(ask, uid, "x-use").attribute_value for uid in (private, public)] == ["common", "own"]
    assert [read(ask, uid, "Cryptographic Usage Mask").attribute_value for uid in (private, public)] == [8, 4]
    assert [ask(locate(named(name), attribute("Object Type", PUBLIC))).unique_identifier for name in ("both", "public")] == [public] * 2


def test_a_refused_pair_leaves_neither_half(node: Node, tenant: str, ask: Ask):
    ask(create(named("taken")))
    for request, reasons in [
        (create_pair(bits=1024), INVALID),
        (create_pair(algorithm=enums.CryptographicAlgorithm.EC, bits=256), INVALID),
        (create_pair(public=[attribute("Cryptographic Length", 4096)]), INVALID),
        (create_pair(private=[named("free")], public=[named("taken")]), INVALID),
        (create_pair(public=[attribute("x-many", 1)] * 64), INVALID),
        (create_pair(private=[attribute("Extractable", False)]), UNSUPPORTED),
        ((Op.CREATE_KEY_PAIR, dict(template_attribute={})), UNSUPPORTED),
        ((Op.CREATE_KEY_PAIR, {}), INVALID),
    ]:
        assert ask(request, minor=4).reasons == reasons

    node.admin("tenant", "set", "--tenant", tenant, "--objects", 2)
    assert "quota" in ask(create_pair(named("free"))).result_message
    assert ask(ALL, minor=3).located_items == 1

    node.admin("tenant", "set", "--tenant", tenant, "--objects", 3)
    assert ask(create_pair(named("free"))).reasons == []
    assert "quota" in ask(create()).result_message


def test_the_audit_log_names_both_halves(node: Node, tenant: str, ask: Ask):
    private, public = new_pair(ask)
    for uid in private, public:
        (record,) = node.audit("--key", f"tenants/{tenant}/objects/{uid}", "--operation", "CreateObject").splitlines()
        assert private in record and public in record


@pytest.mark.parametrize("hash, theirs", [
    (Hash.SHA_1, hashes.SHA1()), (Hash.SHA_256, hashes.SHA256()), (Hash.SHA_384, hashes.SHA384()), (Hash.SHA_512, hashes.SHA512()),
])
def test_registered_keys_agree_with_openssl(ask: Ask, hash: Hash, theirs: hashes.HashAlgorithm):
    key = rsa.generate_private_key(65537, 2048)
    scheme = padding.OAEP(padding.MGF1(theirs), theirs, b"label")
    parameters = attribute("Cryptographic Parameters", oaep(hash, mask_generator_hashing_algorithm=hash, p_source=b"label"))

    def register(kind: enums.ObjectType, format: Format, der: bytes) -> str:
        block = dict(key_format_type=format, key_value=dict(key_material=der), cryptographic_algorithm=RSA, cryptographic_length=2048)
        payload = dict(object_type=kind, template_attribute=dict(attribute=[parameters, active()]))
        return ask((Op.REGISTER, payload | {kind.name: dict(key_block=block)}), minor=4).unique_identifier

    for format, encoding in (Format.PKCS_1, PublicFormat.PKCS1), (Format.X_509, PublicFormat.SubjectPublicKeyInfo):
        uid = register(PUBLIC, format, key.public_key().public_bytes(Encoding.DER, encoding))
        assert key.decrypt(ask(on(uid, Op.ENCRYPT, data=b"text"), minor=4).data, scheme) == b"text"

    for format, encoding in (Format.PKCS_1, PrivateFormat.TraditionalOpenSSL), (Format.PKCS_8, PrivateFormat.PKCS8):
        uid = register(PRIVATE, format, encode_private(key, encoding))
        assert ask(on(uid, Op.DECRYPT, data=key.public_key().encrypt(b"text", scheme)), minor=4).data == b"text"

    assert ask(on(register(PRIVATE, Format.PKCS_1, b"no key"), Op.DECRYPT, data=bytes(256)), minor=4).reasons == DENIED


def test_refuses_other_paddings_and_gives_one_error_for_all_bad_ciphertexts(ask: Ask):
    private, public = new_pair(ask, active())
    use = lambda uid, operation, data, parameters=None, **fields: ask(
        on(uid, operation, cryptographic_parameters=parameters or oaep(), data=data, **fields), minor=4,
    )
    good = use(public, Op.ENCRYPT, b"text").data

    failures = [use(private, Op.DECRYPT, bad) for bad in (b"", good[1:], good + b"\0", bytes(256), b"\xff" * 256, b"\0" + os.urandom(255))]
    failures += [use(private, Op.DECRYPT, good, other) for other in (oaep(Hash.SHA_512), oaep(p_source=b"other"))]
    assert {(*failure.reasons, failure.result_message) for failure in failures} == {("CRYPTOGRAPHIC_FAILURE", failures[0].result_message)}

    for parameters in (
        dict(padding_method=enums.PaddingMethod.PKCS1v15), dict(cryptographic_algorithm=RSA), oaep(mask_generator_hashing_algorithm=Hash.SHA_1),
    ):
        assert use(private, Op.DECRYPT, good, parameters).reasons == use(public, Op.ENCRYPT, b"", parameters).reasons == UNSUPPORTED

    assert use(public, Op.ENCRYPT, bytes(191)).reasons == INVALID
    assert use(public, Op.ENCRYPT, b"", authenticated_encryption_additional_data=b"row").reasons == INVALID
    assert use(private, Op.ENCRYPT, b"").reasons == use(public, Op.DECRYPT, good).reasons == DENIED

    ask(*(on(uid, Op.REVOKE, revocation_reason=SUPERSEDED) for uid in (private, public)))
    assert use(public, Op.ENCRYPT, b"").reasons == DENIED
    assert use(private, Op.DECRYPT, good).data == b"text"


def test_other_calls_overtake_the_generation_of_pairs(node: Node, ask: Ask):
    uid = ask(create()).unique_identifier

    def generate(_: int) -> list[str]:
        with node.connect(node.kmip) as connection:
            connection.settimeout(120)
            return exchange(connection, message(create_pair(bits=4096))).reasons

    with ThreadPoolExecutor(4) as pool:
        pairs = [pool.submit(generate, number) for number in range(4)]
        answered = 0
        while not all(pair.done() for pair in pairs):
            answered += len(ask(on(uid, Op.GET)).all("key_material"))

    assert [pair.result() for pair in pairs] == [[]] * 4
    # A call that waited for a generation would be answered once for each pair.
    assert answered > 20


def test_pykmip_creates_and_uses_a_pair(node: Node, tenant: str):
    with ProxyKmipClient("127.0.0.1", node.kmip, cert=node.cert, key=node.key, ca=node.ca) as client:
        public, private = client.create_key_pair(RSA, 2048, public_usage_mask=[Usage.ENCRYPT], private_usage_mask=[Usage.DECRYPT])
        client.activate(public)
        client.activate(private)

        parameters = oaep(cryptographic_algorithm=RSA)
        ciphertext, _ = client.encrypt(b"text", uid=public, cryptographic_parameters=parameters)
        assert client.decrypt(ciphertext, uid=private, cryptographic_parameters=parameters) == b"text"
