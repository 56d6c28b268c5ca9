"""Every hash, padding and curve through boto3, hvac and `claviger`. The keys are imported, so OpenSSL can check both directions."""

import base64
import hashlib
import itertools
from pathlib import Path

import pytest
from claviger_tests import DATA, Node, b64, base64url
from claviger_tests.aws import RIGHTS, AwsCaller, aws_refusal
from claviger_tests.clients import connect_hvac
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa, utils
from hvac.api.secrets_engines import Transit

pytestmark = pytest.mark.usefixtures("isolated")

HASHES = {256: hashes.SHA256(), 384: hashes.SHA384(), 512: hashes.SHA512()}
CURVES = dict(
    ec_sign_p256_sha256=ec.SECP256R1(), ec_sign_p384_sha384=ec.SECP384R1(), ec_sign_p521_sha512=ec.SECP521R1(),
    ec_sign_secp256k1_sha256=ec.SECP256K1(),
)
SIGNER, DECRYPTER = "rsa_sign_2048", "rsa_decrypt_oaep_2048"
# Each key is named after its algorithm.
KEYS = {name: ec.generate_private_key(curve) for name, curve in CURVES.items()}
KEYS |= {name: rsa.generate_private_key(65537, 2048) for name in (SIGNER, DECRYPTER)}
SCHEMES = [*((name, "ecdsa") for name in CURVES), (SIGNER, "pkcs1"), (SIGNER, "pss"), (SIGNER, "max")]


@pytest.fixture(scope="module")
def app(node: Node) -> AwsCaller:
    caller, file = AwsCaller(node, "transit", grants=f"*=manage,{RIGHTS}"), node.folder / "private.pem"
    wrapper = caller.create_key("wrapper", "rsa_oaep_4096_sha256_aes_256")
    for name, key in KEYS.items():
        file.write_bytes(key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()))
        caller.admin("key", "import", name, "--algorithm", name, "--wrapping-key", wrapper, file)
    return caller


@pytest.fixture
def transit(node: Node, app: AwsCaller) -> Transit:
    return connect_hvac(node).secrets.transit


def digest(bits: int) -> bytes:
    return hashlib.new(f"sha{bits}", DATA).digest()


def salt_bytes(kind: str, bits: int) -> int:
    """A number, because OpenSSL accepts any salt when it is told to verify with the longest."""
    return 256 - bits // 8 - 2 if kind == "max" else bits // 8


def parameters(kind: str, bits: int) -> tuple:
    if kind == "ecdsa":
        return (ec.ECDSA(HASHES[bits]),)
    return padding.PKCS1v15() if kind == "pkcs1" else padding.PSS(padding.MGF1(HASHES[bits]), salt_bytes(kind, bits)), HASHES[bits]


@pytest.mark.parametrize("name, kind", SCHEMES)
def test_transit_signs_and_verifies_with_each_hash(transit: Transit, name: str, kind: str):
    for bits, prehashed in itertools.product(HASHES, (False, True)):
        request = dict(name=name, hash_input=b64(digest(bits) if prehashed else DATA), hash_algorithm=f"sha2-{bits}", prehashed=prehashed)
        request |= dict(signature_algorithm="pkcs1v15" if kind == "pkcs1" else "pss")
        ours = transit.sign_data(**request, salt_length=str(salt_bytes(kind, bits)))["data"]["signature"]
        KEYS[name].public_key().verify(base64.b64decode(ours.removeprefix("vault:v1:")), DATA, *parameters(kind, bits))
        for signed_bits, salt in itertools.product(HASHES, ("auto", "hash")):
            theirs = "vault:v1:" + b64(KEYS[name].sign(DATA, *parameters(kind, signed_bits)))
            valid = transit.verify_signed_data(**request, signature=theirs, salt_length=salt)["data"]["valid"]
            assert valid == (signed_bits == bits and (kind, salt) != ("max", "hash"))


@pytest.mark.parametrize("name, size", [("ec_sign_p521_sha512", 66), ("ec_sign_secp256k1_sha256", 32)])
def test_a_jws_signature_has_two_numbers_of_the_curves_size(transit: Transit, name: str, size: int):
    request = dict(name=name, hash_input=b64(DATA), marshaling_algorithm="jws")
    raw = base64.urlsafe_b64decode(transit.sign_data(**request)["data"]["signature"].removeprefix("vault:v1:") + "==")
    assert len(raw) == 2 * size
    KEYS[name].public_key().verify(utils.encode_dss_signature(*map(int.from_bytes, (raw[:size], raw[size:]))), DATA, *parameters("ecdsa", 256))
    theirs = b"".join(number.to_bytes(size) for number in utils.decode_dss_signature(KEYS[name].sign(DATA, *parameters("ecdsa", 256))))
    assert transit.verify_signed_data(**request, signature="vault:v1:" + base64url(theirs))["data"]["valid"]


def test_transit_describes_keys_in_vaults_words(transit: Transit):
    for name, key_type in {SIGNER: "rsa-2048", "ec_sign_p521_sha512": "ecdsa-p521"}.items():
        described = transit.read_key(name)["data"]
        assert (described["type"], described["algorithm"]) == (key_type, name.upper())
        assert serialization.load_pem_public_key(described["keys"]["1"]["public_key"].encode()) == KEYS[name].public_key()


@pytest.mark.parametrize("name, kind", SCHEMES)
def test_the_command_line_signs_and_verifies_with_each_hash(node: Node, app: AwsCaller, tmp_path: Path, name: str, kind: str):
    data, ours, theirs = (tmp_path / file for file in ("data", "ours", "theirs"))
    data.write_bytes(DATA)
    flags = dict(ecdsa=[], pkcs1=["--padding=pkcs1"], pss=["--padding=pss", "--salt-length=digest"], max=["--salt-length=max"])[kind]
    claviger = lambda bits, *words: node.app(*words, f"--key=tenants/transit/keys/{name}", f"--hash=sha{bits}", *flags)
    for bits in HASHES:
        claviger(bits, "sign", data, "-o", ours)
        KEYS[name].public_key().verify(ours.read_bytes(), DATA, *parameters(kind, bits))
        ours.unlink()
        theirs.write_bytes(KEYS[name].sign(DATA, *parameters(kind, bits)))
        claviger(bits, "verify", "--digest", digest(bits).hex(), "--signature", theirs)
    with pytest.raises(AssertionError, match="bad_signature"):
        claviger(256, "verify", data, "--signature", theirs)


def test_the_command_line_refuses_a_scheme_that_the_key_lacks(node: Node, app: AwsCaller):
    app.create_key("single", "rsa_sign_pss_2048_sha256")
    app.create_key("ed", "ec_sign_ed25519")
    for name, flags, expected in [
        *(("single", flag, "RSA_SIGN_2048") for flag in ("--hash=sha512", "--padding=pkcs1", "--salt-length=max")),
        ("ed", "--hash=sha512", "only for ECDSA and RSA"),
        ("ec_sign_p256_sha256", "--padding=pss", "only for RSA"),
        (SIGNER, "--padding=pkcs1 --salt-length=max", "salt"),
    ]:
        with pytest.raises(AssertionError, match=expected):
            node.app("sign", f"--key=tenants/transit/keys/{name}", *flags.split(), __file__)


def test_an_rsa_key_from_create_key_signs_with_six_algorithms(app: AwsCaller):
    kms, paddings = app.kms, dict(pkcs1="PKCS1_V1_5", pss="PSS")
    schemes = {f"RSASSA_{name}_SHA_{bits}": (kind, bits) for kind, name in paddings.items() for bits in HASHES}
    kms.create_alias(AliasName="alias/signer", TargetKeyId=app.create_aws_key(KeySpec="RSA_3072", KeyUsage="SIGN_VERIFY"))
    published = kms.get_public_key(KeyId="alias/signer")
    public = serialization.load_der_public_key(published["PublicKey"])
    assert (published["SigningAlgorithms"], public.key_size) == (list(schemes), 3072)
    for algorithm, (kind, bits) in schemes.items():
        request, theirs = dict(KeyId="alias/signer", SigningAlgorithm=algorithm), KEYS[SIGNER].sign(DATA, *parameters(kind, bits))
        for message in (dict(Message=DATA), dict(Message=digest(bits), MessageType="DIGEST")):
            public.verify(kms.sign(**request, **message)["Signature"], DATA, *parameters(kind, bits))
            assert kms.verify(KeyId=SIGNER, SigningAlgorithm=algorithm, Signature=theirs, **message)["SignatureValid"]
        for other in set(schemes) - {algorithm}:
            assert aws_refusal(kms.verify, KeyId=SIGNER, SigningAlgorithm=other, Signature=theirs, Message=DATA).startswith("KMSInvalidSignature")
        for other_bits in set(HASHES) - {bits}:
            assert aws_refusal(kms.sign, **request, Message=digest(other_bits), MessageType="DIGEST").startswith("ValidationException")
    assert aws_refusal(kms.sign, KeyId=SIGNER, Message=DATA, SigningAlgorithm="RSASSA_PSS_SHA_1").startswith("ValidationException")


def test_oaep_uses_only_the_hash_that_the_caller_names(app: AwsCaller):
    kms, private = app.kms, KEYS[DECRYPTER]
    oaep = {f"RSAES_OAEP_SHA_{n}": padding.OAEP(padding.MGF1(one), one, None) for n, one in ((1, hashes.SHA1()), (256, hashes.SHA256()))}
    assert app.describe(app.create_aws_key(KeySpec="RSA_2048", KeyUsage="ENCRYPT_DECRYPT"))["EncryptionAlgorithms"] == list(oaep)
    for (algorithm, other), longest in zip(itertools.permutations(oaep), (bytes(214), bytes(190))):
        request, theirs = dict(KeyId=DECRYPTER, EncryptionAlgorithm=algorithm), private.public_key().encrypt(DATA, oaep[algorithm])
        assert private.decrypt(kms.encrypt(**request, Plaintext=longest)["CiphertextBlob"], oaep[algorithm]) == longest
        assert aws_refusal(kms.encrypt, **request, Plaintext=longest + b"!").startswith("ValidationException")
        assert kms.decrypt(**request, CiphertextBlob=theirs)["Plaintext"] == DATA
        assert aws_refusal(kms.decrypt, KeyId=DECRYPTER, EncryptionAlgorithm=other, CiphertextBlob=theirs).startswith("InvalidCiphertextException")
        source = dict(CiphertextBlob=theirs, SourceKeyId=DECRYPTER, SourceEncryptionAlgorithm=algorithm)
        moved = kms.re_encrypt(**source, DestinationKeyId=DECRYPTER, DestinationEncryptionAlgorithm=other)["CiphertextBlob"]
        assert private.decrypt(moved, oaep[other]) == DATA
    app.create_key("sha256-only", "rsa_decrypt_oaep_2048_sha256")
    for name in ("sha256-only", SIGNER):
        assert aws_refusal(kms.decrypt, KeyId=name, EncryptionAlgorithm="RSAES_OAEP_SHA_1", CiphertextBlob=theirs).startswith("InvalidKeyUsageException")
    assert aws_refusal(kms.sign, KeyId=DECRYPTER, Message=DATA, SigningAlgorithm="RSASSA_PSS_SHA_256").startswith("InvalidKeyUsageException")
