"""The PKCS #11 module signs with every algorithm and mechanism, and refuses bad input with the right code and log line."""

import hashlib
import itertools
from collections.abc import Iterator

import pytest
from claviger_tests import DATA, P256, Node, Relay
from claviger_tests.pkcs11.cryptoki import (
    CKA,
    CKF,
    CKG,
    CKM,
    CKO,
    CKS,
    CKU,
    FUNCTIONS,
    UNAVAILABLE,
    Module,
    Session,
    format_settings,
    mechanism,
    word,
)
from claviger_tests.pkcs11.keys import Tenant, verify_ecdsa
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

HASHES = {256: hashes.SHA256(), 384: hashes.SHA384(), 512: hashes.SHA512()}
ED25519, RSA, PSS, PKCS1 = "ec_sign_ed25519", "rsa_sign_2048", "rsa_sign_pss_2048_sha256", "rsa_sign_pkcs1_2048_sha256"
CURVES = P256, "ec_sign_p384_sha384", "ec_sign_p521_sha512", "ec_sign_secp256k1_sha256"
# Each RSA algorithm, with its paddings and hashes.
RSA_SCHEMES = {f"rsa_sign_{size}": list(itertools.product(("pkcs1", "pss"), HASHES)) for size in (2048, 3072, 4096)} | {
    f"rsa_sign_{kind}_{size}_sha{bits}": [(kind, bits)]
    for kind in ("pkcs1", "pss")
    for size, bits in ((2048, 256), (3072, 256), (4096, 256), (4096, 512))
}
# RFC 8017 §9.2, note 1.
DIGEST_INFO = {
    1: "3021300906052b0e03021a05000414",
    256: "3031300d060960864801650304020105000420",
    384: "3041300d060960864801650304020205000430",
    512: "3051300d060960864801650304020305000440",
}
PARTS = [DATA[:3], b"", DATA[3:]]
ABSURD = 2**64 - 1


def digest(bits: int) -> bytes:
    return hashlib.new(f"sha{bits}", DATA).digest()


def digest_info(bits: int) -> bytes:
    return bytes.fromhex(DIGEST_INFO[bits]) + digest(bits)


def pss(bits: int, salt_bytes: int, name: str = "RSA_PKCS_PSS") -> list:
    return mechanism(name, getattr(CKM, f"SHA{bits}"), getattr(CKG, f"MGF1_SHA{bits}"), salt_bytes)


@pytest.fixture(scope="module")
def keys(node: Node) -> Tenant:
    """Each key is named after its algorithm. The RSA keys of one size share their material, because it is slow to generate."""
    tenant, file = Tenant(node, **{name: name for name in (ED25519, *CURVES)}), node.folder / "private.pem"
    tenant.key("create", "wrapper", "--algorithm", "rsa_oaep_4096_sha256_aes_256", "--deadline-ms", 120_000)
    for size in 2048, 3072, 4096:
        file.write_bytes(rsa.generate_private_key(65537, size).private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
        for name in (name for name in RSA_SCHEMES if str(size) in name):
            tenant.key("import", name, "--algorithm", name, "--wrapping-key", "wrapper", file)
    return tenant


@pytest.fixture(scope="module")
def relay(node: Node) -> Iterator[Relay]:
    with Relay(node.address) as one:
        yield one


@pytest.fixture(scope="module")
def module(node: Node, keys: Tenant, relay: Relay) -> Iterator[Module]:
    with Module(node.folder, format_settings(node, addr=relay.address, tenant=keys.name)) as one:
        yield one


@pytest.fixture
def session(module: Module) -> Iterator[Session]:
    """A test must read each line that it makes the module log."""
    yield module.open_session()
    assert module.read_log() == ""


@pytest.mark.parametrize("algorithm", CURVES)
def test_ecdsa_signs_with_every_hash(keys: Tenant, session: Session, algorithm: str):
    key, public_key = session.find_key(algorithm), keys.get_public_key(algorithm)
    for bits, hash in HASHES.items():
        for name, data in ("ECDSA", digest(bits)), (f"ECDSA_SHA{bits}", DATA), (f"ECDSA_SHA{bits}", PARTS):
            verify_ecdsa(public_key, session.sign(key, mechanism(name), data), hash)
    point = public_key.public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)
    assert session.read(key, "EC_POINT") == (b"\x04\x81" if len(point) > 127 else b"\x04") + bytes([len(point)]) + point
    info = public_key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    assert session.read(key, "PUBLIC_KEY_INFO") == info and session.read(key, "EC_PARAMS") + b"\x03" in info


def test_ed25519_signs_up_to_64_kib(keys: Tenant, module: Module):
    session = module.open_session(1)
    key, public_key = session.find_key(ED25519), keys.get_public_key(ED25519)
    for data in b"", DATA, bytes(65536):
        public_key.verify(session.sign(key, mechanism("EDDSA"), data), data)
    public_key.verify(session.sign(key, mechanism("EDDSA", 0, 0, 0), PARTS), DATA)
    assert session.read(key, "EC_POINT") == b"\x04\x20" + public_key.public_bytes(Encoding.Raw, PublicFormat.Raw)


@pytest.mark.parametrize("algorithm", RSA_SCHEMES)
def test_rsa_signs_with_every_scheme_of_its_key(keys: Tenant, session: Session, algorithm: str):
    key, public_key, used = session.find_key(algorithm), keys.get_public_key(algorithm), set()
    for kind, bits in RSA_SCHEMES[algorithm]:
        longest_salt = [public_key.key_size // 8 - bits // 8 - 2] if len(RSA_SCHEMES[algorithm]) > 1 else []
        schemes = [
            (padding.PSS(padding.MGF1(HASHES[bits]), salt), pss(bits, salt), digest(bits), pss(bits, salt, f"SHA{bits}_RSA_PKCS_PSS"))
            for salt in (bits // 8, *longest_salt)
        ]
        if kind == "pkcs1":
            schemes = [(padding.PKCS1v15(), mechanism("RSA_PKCS"), digest_info(bits), mechanism(f"SHA{bits}_RSA_PKCS"))]
        for expected, plain, prepared, hashing in schemes:
            for how, data in (plain, prepared), (hashing, DATA), (hashing, PARTS):
                public_key.verify(session.sign(key, how, data), DATA, expected, HASHES[bits])
                used.add(how[0])
    assert set(memoryview(session.read(key, "ALLOWED_MECHANISMS")).cast("L")) == used
    assert session.read(key, "MODULUS") == public_key.public_numbers().n.to_bytes(public_key.key_size // 8)
    assert session.read(key, "PUBLIC_EXPONENT") == b"\x01\x00\x01"


def try_verify(session: Session, key: int, how: list, data: bytes | list[bytes], signature: bytes) -> str:
    session.module.require(session.C_VerifyInit(how, key))
    if isinstance(data, bytes):
        return session.C_Verify(data, len(data), signature, len(signature))

    for part in data:
        session.module.require(session.C_VerifyUpdate(part, len(part)))
    return session.C_VerifyFinal(signature, len(signature))


@pytest.mark.parametrize(("algorithm", "how", "data"), [
    *((curve, mechanism(name), data) for curve in CURVES for name, data in (("ECDSA", digest(256)), ("ECDSA_SHA512", PARTS))),
    (ED25519, mechanism("EDDSA"), DATA),
    (ED25519, mechanism("EDDSA"), PARTS),
    (RSA, mechanism("RSA_PKCS"), digest_info(384)),
    (RSA, pss(512, 64, "SHA512_RSA_PKCS_PSS"), PARTS),
    (RSA, pss(256, 222), digest(256)),
    (PSS, pss(256, 32), digest(256)),
    (PKCS1, mechanism("SHA256_RSA_PKCS"), DATA),
])
def test_the_public_key_verifies_only_the_right_signature(module: Module, algorithm: str, how: list, data: bytes | list[bytes]):
    session = module.open_session(int(algorithm == ED25519))
    private, public = session.find_key(algorithm), session.find_key(algorithm, CKO.PUBLIC_KEY)
    signature = session.sign(private, how, data)
    other_data = data[:-1] if isinstance(data, list) else data[:-1] + bytes([data[-1] ^ 1])

    assert try_verify(session, public, how, data, signature) == "OK"
    assert try_verify(session, public, how, other_data, signature) == "SIGNATURE_INVALID"
    assert try_verify(session, public, how, data, bytes(len(signature))) == "SIGNATURE_INVALID"
    assert try_verify(session, public, how, data, signature[1:]) == "SIGNATURE_LEN_RANGE"
    assert session.C_VerifyFinal(signature, len(signature)) == "OPERATION_NOT_INITIALIZED"
    assert session.C_VerifyInit(how, private) == "KEY_FUNCTION_NOT_PERMITTED"


def test_the_hashes_of_pss_are_known_but_not_offered(module: Module, session: Session):
    module.require(module.C_GetMechanismList(0, listed := [0] * 32, [32]))
    for hash in CKM.SHA256, CKM.SHA384, CKM.SHA512:
        assert module.C_GetMechanismInfo(0, hash, [0] * 3) == "OK" and hash not in listed


REFUSALS = {
    "another key type": (P256, mechanism("RSA_PKCS"), DATA, "MECHANISM_INVALID", "CKA_ALLOWED_MECHANISMS"),
    "raw RSA": (RSA, mechanism("RSA_X_509"), bytes(256), "MECHANISM_INVALID", "raw RSA is not supported"),
    "hashing with SHA-1": (RSA, mechanism("SHA1_RSA_PKCS"), DATA, "MECHANISM_INVALID", "mechanism 0x6"),
    "another padding": (PSS, mechanism("RSA_PKCS"), digest_info(256), "MECHANISM_INVALID", "or an rsa_sign_2048 key"),
    "hashing with another hash": (PKCS1, mechanism("SHA384_RSA_PKCS"), DATA, "MECHANISM_INVALID", "or an rsa_sign_2048 key"),
    "DigestInfo of another hash": (PKCS1, mechanism("RSA_PKCS"), digest_info(512), "MECHANISM_PARAM_INVALID", "not support SHA-512"),
    "PSS with another hash": (PSS, pss(384, 48), digest(384), "MECHANISM_PARAM_INVALID", "not support SHA-384"),
    "PSS with two hashes": (RSA, pss(384, 48, "SHA256_RSA_PKCS_PSS"), DATA, "MECHANISM_PARAM_INVALID", "the same hash"),
    "another MGF": (RSA, mechanism("RSA_PKCS_PSS", CKM.SHA256, CKG.MGF1_SHA1, 32), digest(256), "MECHANISM_PARAM_INVALID", "MGF1"),
    "the longest salt": (PSS, pss(256, 222), digest(256), "MECHANISM_PARAM_INVALID", "rsa_pss_saltlen:digest"),
    "no salt": (RSA, pss(256, 0), digest(256), "MECHANISM_PARAM_INVALID", "rsa_pss_saltlen:digest"),
    "no parameter": (RSA, mechanism("RSA_PKCS_PSS"), digest(256), "MECHANISM_PARAM_INVALID", "CK_RSA_PKCS_PSS_PARAMS"),
    "a needless parameter": (P256, mechanism("ECDSA", 1), digest(256), "MECHANISM_PARAM_INVALID", "no parameter"),
    "Ed25519ph": (ED25519, mechanism("EDDSA", 1, 0, 0), DATA, "MECHANISM_PARAM_INVALID", "parameter"),
    "a bare digest": (RSA, mechanism("RSA_PKCS"), digest(256), "DATA_INVALID", "not a DigestInfo"),
    "a short DigestInfo": (RSA, mechanism("RSA_PKCS"), digest_info(256)[:-1], "DATA_INVALID", "not a DigestInfo"),
    "a long DigestInfo": (RSA, mechanism("RSA_PKCS"), digest_info(256) + b"\0", "DATA_INVALID", "not a DigestInfo"),
    "DigestInfo of SHA-1": (RSA, mechanism("RSA_PKCS"), digest_info(1), "DATA_INVALID", "SHA-256, SHA-384 or SHA-512"),
    "an empty digest": (P256, mechanism("ECDSA"), b"", "DATA_LEN_RANGE", "empty"),
    "an empty DigestInfo": (RSA, mechanism("RSA_PKCS"), [], "DATA_LEN_RANGE", "empty"),
    "a short digest for PSS": (RSA, pss(256, 32), digest(1), "DATA_LEN_RANGE", "not a SHA-256 digest"),
    "a long digest for P-521": (CURVES[2], mechanism("ECDSA"), bytes(65), "DATA_LEN_RANGE", "longer than 64 bytes"),
    "a long message": (ED25519, mechanism("EDDSA"), bytes(65537), "DATA_LEN_RANGE", "64 KiB"),
    "a long message in parts": (ED25519, mechanism("EDDSA"), [bytes(65536), b"x"], "DATA_LEN_RANGE", "64 KiB"),
}


@pytest.mark.parametrize("case", REFUSALS)
def test_bad_input_ends_the_operation_and_logs_one_line(module: Module, case: str):
    label, how, data, code, reason = REFUSALS[case]
    session = module.open_session(int(label == ED25519))
    assert session.try_sign(session.find_key(label), how, data)[0] == code
    assert DATA.decode() not in module.expect_log(f"cannot sign with {label}: ", reason)


@pytest.mark.parametrize("in_parts", [False, True])
def test_asking_for_the_length_calls_no_node_and_keeps_the_operation(keys: Tenant, session: Session, relay: Relay, in_parts: bool):
    key, public_key = session.find_key(P256), keys.get_public_key(P256)
    finish = session.C_SignFinal if in_parts else lambda *output: session.C_Sign(DATA, len(DATA), *output)
    sent = relay.count_request_bytes()
    assert session.C_SignInit(mechanism("ECDSA_SHA256"), key) == "OK"
    assert not in_parts or session.C_SignUpdate(DATA, len(DATA)) == "OK"
    assert (finish(None, length := [ABSURD]), length) == ("OK", [64])
    assert (finish(short := bytearray(63), length := [63]), length, short) == ("BUFFER_TOO_SMALL", [64], bytes(63))
    assert session.C_SignInit(mechanism("ECDSA"), key) == "OPERATION_ACTIVE"
    assert relay.count_request_bytes() == sent
    assert finish(signature := bytearray(64), [64]) == "OK"
    assert relay.count_request_bytes() > sent
    verify_ecdsa(public_key, bytes(signature), hashes.SHA256())
    assert finish(None, [0]) == "OPERATION_NOT_INITIALIZED"


@pytest.mark.parametrize("function, arguments", [
    ("C_Sign", (None, 32, bytearray(64), [64])),
    ("C_Sign", (DATA, ABSURD, bytearray(64), [64])),
    ("C_Sign", (DATA, 2**32 - 1, None, [0])),
    ("C_Sign", (DATA, len(DATA), bytearray(64), None)),
    ("C_SignUpdate", (None, 1)),
    ("C_SignUpdate", (DATA, ABSURD)),
    ("C_SignFinal", (None, None)),
    ("C_SignInit", (None, 0)),
])
def test_a_null_pointer_or_an_absurd_length_ends_the_operation(session: Session, function: str, arguments: tuple):
    assert session.C_SignInit(mechanism("ECDSA_SHA256"), session.find_key(P256)) == "OK"
    assert getattr(session, function)(*arguments) == "ARGUMENTS_BAD"
    assert session.C_SignFinal(None, [0]) == "OPERATION_NOT_INITIALIZED"


def test_other_calls_refuse_null_pointers_and_absurd_lengths(module: Module, session: Session):
    key = session.find_key(P256)
    answers = [
        module.C_GetFunctionList(None), module.C_GetInfo(None), module.C_GetSlotList(1, None, None), module.C_GetSlotInfo(0, None),
        module.C_GetTokenInfo(0, None), module.C_GetMechanismList(0, None, None), module.C_GetMechanismInfo(0, CKM.ECDSA, None),
        module.C_OpenSession(0, CKF.SERIAL_SESSION, None, None, None), module.C_Finalize([0]), session.C_GetSessionInfo(None),
        session.C_GetAttributeValue(key, None, 1), session.C_GetAttributeValue(key, [CKA.ID, None, 0], ABSURD),
        session.C_FindObjectsInit(None, 1), session.C_FindObjectsInit([CKA.ID, None, 20], 1),
        session.C_FindObjectsInit([CKA.ID, DATA, ABSURD], 1), session.C_FindObjects(None, 1, [0]), session.C_FindObjects([0], 1, None),
        session.C_SignInit([CKM.ECDSA, None, 24], key), session.C_SignInit([CKM.ECDSA, DATA, ABSURD], key),
    ]
    assert answers == ["ARGUMENTS_BAD"] * len(answers)


def test_a_wrong_handle_gets_its_own_code(module: Module, session: Session):
    key, how = session.find_key(P256), mechanism("ECDSA")
    for wrong in 0, session.handle, ABSURD:
        assert session.C_SignInit(how, wrong) == "KEY_HANDLE_INVALID"
        assert session.C_GetAttributeValue(wrong, [CKA.ID, None, 0], 1) == "OBJECT_HANDLE_INVALID"
    assert session.C_SignInit(how, session.find_key(P256, CKO.PUBLIC_KEY)) == "KEY_FUNCTION_NOT_PERMITTED"
    assert module.C_OpenSession(2, CKF.SERIAL_SESSION, None, None, [0]) == "SLOT_ID_INVALID"
    assert module.C_Finalize(None) == "OK"
    assert session.C_SignInit(how, key) == "CRYPTOKI_NOT_INITIALIZED"
    assert module.open_session().find_key(P256) == key
    answers = session.C_SignInit(how, key), session.C_FindObjectsInit(None, 0), session.C_SignFinal(None, [0]), session.C_CloseSession()
    assert set(answers) == {"SESSION_HANDLE_INVALID"}


@pytest.mark.parametrize("label, attribute, code", [
    (P256, "VALUE", "ATTRIBUTE_SENSITIVE"),
    (RSA, "PRIVATE_EXPONENT", "ATTRIBUTE_SENSITIVE"),
    (RSA, "COEFFICIENT", "ATTRIBUTE_SENSITIVE"),
    (P256, "MODULUS", "ATTRIBUTE_TYPE_INVALID"),
    (P256, "HW_FEATURE_TYPE", "ATTRIBUTE_TYPE_INVALID"),
    (P256, "ID", "BUFFER_TOO_SMALL"),
])
def test_a_refused_attribute_leaves_the_others_filled(session: Session, label: str, attribute: str, code: str):
    template = [CKA.CLASS, bytearray(8), 8, getattr(CKA, attribute), bytearray(19), 19, CKA.SIGN, bytearray(2), 2]
    assert session.C_GetAttributeValue(session.find_key(label), template, 3) == code
    assert template == [CKA.CLASS, word(CKO.PRIVATE_KEY), 8, getattr(CKA, attribute), bytes(19), UNAVAILABLE, CKA.SIGN, b"\1\0", 1]


def test_any_pin_logs_in(session: Session):
    def read_state() -> int:
        assert session.C_GetSessionInfo(info := [0] * 4) == "OK"
        return info[1]

    for pin in None, b"", b"wrong":
        assert (session.C_Login(CKU.USER, pin, len(pin or b"")), read_state()) == ("OK", CKS.RO_USER_FUNCTIONS)
        assert (session.C_Logout(), read_state()) == ("OK", CKS.RO_PUBLIC_SESSION)


def test_the_other_functions_are_not_supported(module: Module):
    supported = """GetFunctionList Initialize Finalize GetInfo GetSlotList GetSlotInfo GetTokenInfo GetMechanismList GetMechanismInfo
        OpenSession CloseSession CloseAllSessions GetSessionInfo Login Logout GetAttributeValue FindObjectsInit FindObjects
        FindObjectsFinal SignInit Sign SignUpdate SignFinal VerifyInit Verify VerifyUpdate VerifyFinal""".split()
    answers = [getattr(module, name)(*[0] * 8) for name in FUNCTIONS if name.removeprefix("C_") not in supported]
    assert answers == ["FUNCTION_NOT_SUPPORTED"] * 41
