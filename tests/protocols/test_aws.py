"""The API of AWS KMS, with boto3, sops and cosign. Results are checked with another library, or through another API."""

import base64
import hashlib
import time
from datetime import datetime, timezone
from pathlib import Path

import boto3
import pytest
import requests
from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from claviger_tests import APP, DATA, DevelopmentNode, Node, needs, read_block, run, wait_until
from claviger_tests.aws import AwsCaller, aws_refusal, create_manager, endpoint_variables
from claviger_tests.jwt_issuer import JwtIssuer
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding

pytestmark = pytest.mark.usefixtures("isolated")

CONTEXT = {"table": "größe <&>", "empty": ""}
OAEP = padding.OAEP(padding.MGF1(hashes.SHA256()), hashes.SHA256(), None)
RSA = "RSAES_OAEP_SHA_256"
POD = "system:serviceaccount:shop:app"
ROLE = "arn:aws:iam::000000000000:role/unused"


@pytest.fixture(scope="module")
def app(node: Node) -> AwsCaller:
    caller = AwsCaller(node)
    caller.create_key("orders")
    return caller


@pytest.fixture(scope="module")
def issuer(node: Node, app: AwsCaller) -> JwtIssuer:
    prod = JwtIssuer(node, "prod")
    prod.subject(POD, APP, "--tenant", "acme")
    return prod


def jwt_variables(issuer: JwtIssuer, folder: Path) -> dict[str, str]:
    (folder / "jwt").write_text(issuer.sign(sub=POD) + "\n")
    return dict(AWS_WEB_IDENTITY_TOKEN_FILE=str(folder / "jwt"), AWS_ROLE_ARN=ROLE)


def test_every_name_of_a_key_encrypts_and_the_blob_names_it(app: AwsCaller):
    elsewhere = f"arn:aws-cn:kms:cn-north-1:{app.account}:key/orders"
    for name, arn in {
        "orders": app.arn("orders"), "alias/orders": app.arn("orders"), elsewhere: elsewhere, elsewhere.replace("key/", "alias/"): elsewhere,
    }.items():
        made = app.kms.encrypt(KeyId=name, Plaintext=bytes(4096), EncryptionContext=CONTEXT, GrantTokens=["ignored"], DryRun=False)
        assert (made["KeyId"], made["EncryptionAlgorithm"]) == (arn, "SYMMETRIC_DEFAULT")
        for given, answered in (({}, app.arn("orders")), (dict(KeyId=name), arn)):
            opened = app.kms.decrypt(CiphertextBlob=made["CiphertextBlob"], EncryptionContext=CONTEXT, **given)
            assert (opened["Plaintext"], opened["KeyId"]) == (bytes(4096), answered)


def test_the_command_line_and_this_api_open_each_others_ciphertexts(node: Node, app: AwsCaller, tmp_path: Path):
    claviger = lambda *words: run("claviger", *words, "-k", "tenants/acme/keys/orders", "-c", "a=b", env=node.variables(), cwd=tmp_path)
    (tmp_path / "blob").write_bytes(app.kms.encrypt(KeyId="orders", Plaintext=DATA, EncryptionContext=dict(a="b"))["CiphertextBlob"])
    claviger("decrypt", "blob", "-o", "plain")
    claviger("encrypt", "plain", "-o", "bare")
    bare = dict(CiphertextBlob=(tmp_path / "bare").read_bytes(), EncryptionContext=dict(a="b"))
    assert app.kms.decrypt(KeyId="orders", **bare)["Plaintext"] == DATA
    assert aws_refusal(app.kms.decrypt, **bare).startswith("InvalidCiphertextException: CiphertextBlob names no key: give KeyId")


def test_data_keys_and_random_bytes_have_the_length_asked_for(app: AwsCaller):
    for size, length in ((dict(KeySpec="AES_256"), 32), (dict(KeySpec="AES_128"), 16), (dict(NumberOfBytes=1024), 1024)):
        made = app.kms.generate_data_key(KeyId="orders", EncryptionContext=CONTEXT, **size)
        assert len(made["Plaintext"]) == length and made["KeyId"] == app.arn("orders")
        assert app.kms.decrypt(CiphertextBlob=made["CiphertextBlob"], EncryptionContext=CONTEXT)["Plaintext"] == made["Plaintext"]
    wrapped = app.kms.generate_data_key_without_plaintext(KeyId="orders", KeySpec="AES_256")
    assert len(app.kms.decrypt(CiphertextBlob=wrapped["CiphertextBlob"])["Plaintext"]) == 32
    first, second = (app.kms.generate_random(NumberOfBytes=24)["Plaintext"] for _ in range(2))
    assert len(first) == 24 and first != second


def test_blobs_follow_a_key_through_rotation_retirement_and_deletion(node: Node, app: AwsCaller):
    key, kms = app.create_key("life"), app.kms
    state = lambda: kms.describe_key(KeyId="life")["KeyMetadata"]
    old = kms.encrypt(KeyId="life", Plaintext=DATA)["CiphertextBlob"]
    node.admin("key", "rotate", key)
    new = kms.re_encrypt(CiphertextBlob=old, DestinationKeyId="life")["CiphertextBlob"]
    node.admin("key", "update", key, "--min-decrypt-version", 2)
    assert aws_refusal(kms.decrypt, CiphertextBlob=old).startswith("InvalidCiphertextException")
    assert kms.decrypt(CiphertextBlob=new)["Plaintext"] == DATA
    assert (state()["KeyState"], state()["Enabled"]) == ("Enabled", True)

    node.admin("key", "disable", key)
    assert aws_refusal(kms.decrypt, CiphertextBlob=new).startswith("DisabledException")
    assert (state()["KeyState"], state()["Enabled"]) == ("Disabled", False)
    node.admin("key", "enable", key)
    node.admin("key", "destroy", key, "--all")
    assert aws_refusal(kms.encrypt, KeyId="life", Plaintext=DATA).startswith("KMSInvalidStateException: the key is pending deletion")
    assert state()["KeyState"] == "PendingDeletion" and (state()["DeletionDate"] - state()["CreationDate"]).days == 30


def test_a_destroyed_key_and_its_aliases_are_not_found(tmp_path: Path):
    node = DevelopmentNode(tmp_path)
    with node.started("--short-periods"):
        app = AwsCaller(node)
        key = app.create_key("brief", "aes_256_gcm", "--destroy-after", "1s")
        for alias in ("first", "second", "third/name"):
            app.admin("key", "alias", "create", alias, "brief")
        node.admin("key", "destroy", key, "--all")
        wait_until("the key is destroyed", lambda: not app.kms.list_keys()["Keys"], seconds=60)
        for name in ("brief", "alias/first", "alias/third/name"):
            assert aws_refusal(app.kms.describe_key, KeyId=name).startswith("NotFoundException")
            assert aws_refusal(app.kms.encrypt, KeyId=name, Plaintext=DATA).startswith("NotFoundException")
        assert app.kms.list_aliases()["Aliases"] == []
        app.create_key("first")
        app.admin("key", "alias", "create", "second", "first")
        assert app.describe("alias/first")["KeyId"] == app.describe("alias/second")["KeyId"] == "first"


def test_another_account_needs_a_grant_and_an_unambiguous_number(node: Node, app: AwsCaller):
    other = AwsCaller(node, "other", APP + "-other")
    other.create_key("shared")
    blob = other.kms.encrypt(KeyId="shared", Plaintext=DATA, EncryptionContext=CONTEXT)["CiphertextBlob"]
    assert aws_refusal(app.kms.encrypt, KeyId=other.arn("shared"), Plaintext=DATA).startswith("AccessDeniedException")
    assert aws_refusal(app.kms.decrypt, CiphertextBlob=blob, EncryptionContext=CONTEXT).startswith("AccessDeniedException")

    node.admin("role", "grant", APP, "tenants/other/keys/shared=encrypt,decrypt")
    moved = app.kms.re_encrypt(CiphertextBlob=blob, SourceKeyId=other.arn("shared"), SourceEncryptionContext=CONTEXT, DestinationKeyId="orders")
    assert (moved["SourceKeyId"], moved["KeyId"]) == (other.arn("shared"), app.arn("orders"))
    assert app.kms.decrypt(CiphertextBlob=moved["CiphertextBlob"])["Plaintext"] == DATA
    node.admin("role", "grant", APP, f"tenants/{other.account}/keys/*=encrypt")
    assert "several tenants" in aws_refusal(app.kms.encrypt, KeyId=other.arn("shared"), Plaintext=DATA)


def test_pages_list_each_usable_key_once(node: Node):
    lister = AwsCaller(node, "123456789012", APP + "-lister")
    for name, algorithm in dict(a="aes_256_gcm", b="hmac_sha256", c="ec_sign_ed25519", kem="ml_kem_768").items():
        lister.create_key(name, algorithm)
    pages = list(lister.kms.get_paginator("list_keys").paginate(Limit=1))
    listed = sorted((key["KeyId"], key["KeyArn"]) for page in pages for key in page["Keys"])
    assert listed == [(name, f"arn:aws:kms:eu-west-1:123456789012:key/{name}") for name in "abc"] and len(pages) > 3
    assert aws_refusal(lister.kms.describe_key, KeyId="kem").startswith("UnsupportedOperationException")
    described = lister.kms.describe_key(KeyId="alias/a")["KeyMetadata"]
    assert described | dict(CreationDate=None) == dict(
        AWSAccountId="123456789012", KeyId="a", Arn=lister.arn("a"), CreationDate=None, Enabled=True, Description="", KeyState="Enabled",
        KeyUsage="ENCRYPT_DECRYPT", KeySpec="SYMMETRIC_DEFAULT", CustomerMasterKeySpec="SYMMETRIC_DEFAULT", Origin="AWS_KMS",
        KeyManager="CUSTOMER", EncryptionAlgorithms=["SYMMETRIC_DEFAULT"], MultiRegion=False,
    )
    assert abs(described["CreationDate"] - datetime.now(timezone.utc)).days == 0


@pytest.mark.parametrize("ours, spec, algorithm, digest, parameters", [
    ("ec_sign_ed25519", "ECC_NIST_EDWARDS25519", "ED25519_SHA_512", None, ()),
    ("pq_sign_ml_dsa_65", "ML_DSA_65", "ML_DSA_SHAKE_256", None, ()),
    ("ec_sign_p256_sha256", "ECC_NIST_P256", "ECDSA_SHA_256", "sha256", (ec.ECDSA(hashes.SHA256()),)),
    ("ec_sign_p384_sha384", "ECC_NIST_P384", "ECDSA_SHA_384", "sha384", (ec.ECDSA(hashes.SHA384()),)),
    ("ec_sign_p521_sha512", "ECC_NIST_P521", "ECDSA_SHA_512", "sha512", (ec.ECDSA(hashes.SHA512()),)),
    ("ec_sign_secp256k1_sha256", "ECC_SECG_P256K1", "ECDSA_SHA_256", "sha256", (ec.ECDSA(hashes.SHA256()),)),
    ("rsa_sign_pkcs1_2048_sha256", "RSA_2048", "RSASSA_PKCS1_V1_5_SHA_256", "sha256", (padding.PKCS1v15(), hashes.SHA256())),
    ("rsa_sign_pss_2048_sha256", "RSA_2048", "RSASSA_PSS_SHA_256", "sha256", (padding.PSS(padding.MGF1(hashes.SHA256()), 32), hashes.SHA256())),
])
def test_signatures_verify_with_the_first_public_key_also_after_a_rotation(
    node: Node, app: AwsCaller, ours: str, spec: str, algorithm: str, digest: str | None, parameters: tuple
):
    key, kms, request = app.create_key(ours, ours), app.kms, dict(KeyId=ours, SigningAlgorithm=algorithm)
    published = kms.get_public_key(KeyId=ours)
    assert (published["KeySpec"], published["KeyUsage"], published["SigningAlgorithms"]) == (spec, "SIGN_VERIFY", [algorithm])
    node.admin("key", "rotate", key)
    assert kms.get_public_key(KeyId=ours)["PublicKey"] == published["PublicKey"]
    hashed = dict(Message=hashlib.new(digest or "sha512", DATA).digest(), MessageType="DIGEST")
    for message in [dict(Message=DATA), hashed][: 2 if digest else 1]:
        signature = kms.sign(**request, **message)["Signature"]
        serialization.load_der_public_key(published["PublicKey"]).verify(signature, DATA, *parameters)
        assert kms.verify(**request, **message, Signature=signature)["SignatureValid"]
    assert aws_refusal(kms.verify, **request, Message=b"other", Signature=signature).startswith("KMSInvalidSignatureException")
    assert aws_refusal(kms.sign, **request, Message=b"short", MessageType="DIGEST").startswith("ValidationException: a Message of the type DIGEST")
    for other in {"ECDSA_SHA_384", "ECDSA_SHA_512", "RSASSA_PSS_SHA_256", "RSASSA_PSS_SHA_512"} - {algorithm}:
        wrong = aws_refusal(kms.sign, KeyId=ours, Message=DATA, SigningAlgorithm=other)
        assert wrong.startswith("InvalidKeyUsageException") and wrong.endswith(algorithm)


def test_a_mac_verifies_after_a_rotation_and_is_no_signature(node: Node, app: AwsCaller):
    key, request = app.create_key("mac", "hmac_sha384"), dict(KeyId="mac", MacAlgorithm="HMAC_SHA_384")
    mac = app.kms.generate_mac(**request, Message=DATA)["Mac"]
    node.admin("key", "rotate", key)
    assert len(mac) == 48 and app.kms.generate_mac(**request, Message=DATA)["Mac"] == mac
    assert app.kms.verify_mac(**request, Message=DATA, Mac=mac)["MacValid"]
    assert aws_refusal(app.kms.verify_mac, **request, Message=b"other", Mac=mac).startswith("KMSInvalidMacException")
    for algorithm, expected in dict(HMAC_SHA_384="ValidationException", ECDSA_SHA_384="InvalidKeyUsageException").items():
        assert aws_refusal(app.kms.sign, KeyId="mac", Message=DATA, SigningAlgorithm=algorithm).startswith(expected)
    assert aws_refusal(app.kms.get_public_key, KeyId="mac").startswith("InvalidKeyUsageException")
    node.admin("key", "update", key, "--min-decrypt-version", 2)
    assert aws_refusal(app.kms.generate_mac, **request, Message=DATA).startswith("KMSInvalidStateException")


def test_an_rsa_key_opens_plain_oaep_and_stops_encrypting_after_a_rotation(node: Node, app: AwsCaller):
    key, kms, request = app.create_key("rsa", "rsa_decrypt_oaep_2048_sha256"), app.kms, dict(KeyId="rsa", EncryptionAlgorithm=RSA)
    theirs = serialization.load_der_public_key(kms.get_public_key(KeyId="rsa")["PublicKey"]).encrypt(DATA, OAEP)
    ours = kms.encrypt(**request, Plaintext=DATA)["CiphertextBlob"]
    assert len(ours) == 256
    for call, fields in ((kms.encrypt, dict(Plaintext=DATA)), (kms.decrypt, dict(CiphertextBlob=ours)), (kms.generate_data_key, dict(NumberOfBytes=16))):
        assert aws_refusal(call, KeyId="rsa", **fields).startswith("InvalidKeyUsageException")
    assert aws_refusal(kms.encrypt, **request, Plaintext=bytes(191)) == "ValidationException: Plaintext can have up to 190 bytes for this key"
    assert "EncryptionContext must be empty" in aws_refusal(kms.encrypt, **request, Plaintext=DATA, EncryptionContext=CONTEXT)

    node.admin("key", "rotate", key)
    assert [kms.decrypt(**request, CiphertextBlob=blob)["Plaintext"] for blob in (theirs, ours)] == [DATA, DATA]
    moved = kms.re_encrypt(CiphertextBlob=ours, SourceKeyId="rsa", SourceEncryptionAlgorithm=RSA, DestinationKeyId="orders")["CiphertextBlob"]
    assert kms.decrypt(CiphertextBlob=moved)["Plaintext"] == DATA
    back = dict(CiphertextBlob=moved, DestinationKeyId="rsa")
    assert aws_refusal(kms.re_encrypt, **back).startswith("InvalidKeyUsageException")
    for error in (aws_refusal(kms.encrypt, **request, Plaintext=DATA), aws_refusal(kms.re_encrypt, **back, DestinationEncryptionAlgorithm=RSA)):
        assert error.startswith("KMSInvalidStateException") and "was rotated" in error


@pytest.mark.parametrize("ours, curve", [("ecdh_p256", ec.SECP256R1()), ("ecdh_p384", ec.SECP384R1())])
def test_both_sides_derive_the_same_secret(app: AwsCaller, ours: str, curve: ec.EllipticCurve):
    app.create_key(ours, ours)
    mine, request = ec.generate_private_key(curve), dict(KeyId=ours, KeyAgreementAlgorithm="ECDH")
    public = mine.public_key().public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)
    expected = mine.exchange(ec.ECDH(), serialization.load_der_public_key(app.kms.get_public_key(KeyId=ours)["PublicKey"]))
    assert app.kms.derive_shared_secret(**request, PublicKey=public)["SharedSecret"] == expected
    assert aws_refusal(app.kms.derive_shared_secret, **request, PublicKey=public[:-1]).startswith("ValidationException: PublicKey must be")


def test_a_deleted_denied_or_expired_credential_stops_working(node: Node, app: AwsCaller):
    brief = node.access_key(APP, "--expires", "1s")
    caller = AwsCaller(node)
    identity = caller.connect("sts").get_caller_identity()
    assert [identity[field] for field in ("Account", "Arn", "UserId")] == [app.account, f"arn:aws:iam::{app.account}:user/app", caller.id]
    node.admin("role", "deny", caller.key_hash)
    assert aws_refusal(caller.kms.list_keys).startswith("AccessDeniedException")
    node.admin("role", "allow", caller.key_hash)
    caller.connect("kms").list_keys()
    node.admin("credential", "delete", caller.id)
    assert aws_refusal(caller.connect("kms").list_keys).startswith("InvalidSignatureException")

    expiring = app.connect("kms", aws_access_key_id=brief["id"], aws_secret_access_key=brief["secret"])
    wait_until("the session expires", lambda: aws_refusal(expiring.describe_key, KeyId="absent").startswith("ExpiredTokenException"), seconds=60)


def test_a_credential_without_a_tenant_uses_the_default_one(node: Node, app: AwsCaller):
    node.admin("role", "grant", APP, "tenants/default/keys/plain=encrypt")
    node.admin("key", "create", "plain")
    made = node.access_key(APP)
    kms = app.connect("kms", aws_access_key_id=made["id"], aws_secret_access_key=made["secret"])
    assert b"default" in kms.encrypt(KeyId="plain", Plaintext=DATA)["CiphertextBlob"]


def test_boto3_needs_only_a_jwt(node: Node, app: AwsCaller, issuer: JwtIssuer, tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    for name, value in (endpoint_variables(node) | jwt_variables(issuer, tmp_path)).items():
        monkeypatch.setenv(name, value)
    blob = boto3.Session().client("kms").encrypt(KeyId="alias/orders", Plaintext=DATA)["CiphertextBlob"]
    assert app.kms.decrypt(CiphertextBlob=blob)["Plaintext"] == DATA


def test_a_session_of_a_jwt_is_bounded_and_ends_with_its_subject(node: Node, app: AwsCaller, issuer: JwtIssuer):
    subject = issuer.subject("job", APP, "--tenant", "acme")["id"]
    sts = app.connect("sts")
    assume = lambda jwt=issuer.sign(sub="job"), **more: sts.assume_role_with_web_identity(RoleArn=ROLE, RoleSessionName="job", WebIdentityToken=jwt, **more)
    for asked, granted in ((900, 900), (43200, 3600)):
        before = time.time()
        keys = assume(DurationSeconds=asked, PolicyArns=[])["Credentials"]
        assert before - 1 <= keys["Expiration"].timestamp() - granted <= time.time() + 1
    connect = lambda token: app.connect("kms", aws_access_key_id=keys["AccessKeyId"], aws_secret_access_key=keys["SecretAccessKey"], aws_session_token=token)
    assert connect(keys["SessionToken"]).describe_key(KeyId="orders")["KeyMetadata"]["Arn"] == app.arn("orders")
    for other_token in (None, str(int(keys["SessionToken"]) - 1)):
        assert aws_refusal(connect(other_token).list_keys).startswith("InvalidSignatureException")

    assert aws_refusal(assume, jwt=issuer.sign(sub="job", exp=int(time.time()) - 3600)).startswith("ExpiredTokenException")
    for jwt in (issuer.sign(sub="job", aud="other"), issuer.sign(sub="stranger"), "not a JWT"):
        assert aws_refusal(assume, jwt=jwt).startswith("InvalidIdentityToken")
    for more in (dict(Policy="{}"), dict(PolicyArns=[dict(arn=ROLE)]), dict(DurationSeconds=899), dict(ProviderId="other")):
        assert aws_refusal(assume, **more).startswith("ValidationError")
    assert aws_refusal(sts.get_session_token).startswith("InvalidAction")
    node.admin("credential", "delete", subject)
    assert aws_refusal(connect(keys["SessionToken"]).list_keys).startswith("InvalidSignatureException")


@pytest.mark.parametrize("method, place", [("POST", "data"), ("POST", "params"), ("GET", "params")])
def test_a_small_client_logs_in_with_json_and_adds_its_token_after_signing(node: Node, app: AwsCaller, issuer: JwtIssuer, method: str, place: str):
    options = dict(headers=dict(Accept="application/json"), verify=node.ca, timeout=30)
    form = dict(Action="AssumeRoleWithWebIdentity", Version="2011-06-15", RoleArn=ROLE)
    log_in = lambda jwt: requests.request(method, node.aws_url, **{place: form | dict(WebIdentityToken=jwt)}, **options).json()
    assert log_in("not a JWT")["Error"]["Code"] == "InvalidIdentityToken"
    keys = log_in(issuer.sign(sub=POD))["AssumeRoleWithWebIdentityResponse"]["AssumeRoleWithWebIdentityResult"]["Credentials"]
    assert time.time() < keys["Expiration"] <= time.time() + 3600

    request = AWSRequest("POST", node.aws_url + "/", options.pop("headers"), b"Action=GetCallerIdentity")
    SigV4Auth(Credentials(keys["AccessKeyId"], keys["SecretAccessKey"]), "sts", "eu-west-1").add_auth(request)
    ask = lambda token, url=request.url: requests.post(url, request.data, headers=dict(request.headers) | {"X-Amz-Security-Token": token}, **options).json()
    assert ask(keys["SessionToken"])["GetCallerIdentityResponse"]["GetCallerIdentityResult"]["Account"] == app.account
    assert ask(str(int(keys["SessionToken"]) + 1))["Error"]["Code"] == "InvalidSignatureException"
    assert ask(keys["SessionToken"], request.url + "?Action=GetCallerIdentity")["Error"]["Code"] == "IncompleteSignatureException"


@pytest.mark.parametrize("way", ["access key", "JWT"])
def test_sops_encrypts_and_decrypts_as_the_page_says(node: Node, app: AwsCaller, issuer: JwtIssuer, tmp_path: Path, way: str):
    needs("sops")
    env = jwt_variables(issuer, tmp_path) if way == "JWT" else dict(AWS_ACCESS_KEY_ID=app.id, AWS_SECRET_ACCESS_KEY=app.secret)
    env |= endpoint_variables(node) | dict(HOME=str(tmp_path))
    (tmp_path / "secrets.yaml").write_text("password: first try\n")
    assert run("bash", "-euc", read_block("docs/protocols/sops.md", "With the AWS KMS API"), env=env, cwd=tmp_path) == "password: first try\n"
    assert " try" not in (tmp_path / "secrets.yaml").read_text()


@pytest.mark.parametrize("creator", ["claviger", "cosign"])
def test_cosign_signs_as_the_page_says_and_openssl_verifies(node: Node, app: AwsCaller, tmp_path: Path, creator: str):
    needs("cosign")
    app = create_manager(node) if creator == "cosign" else app
    (tmp_path / "app.tar").write_bytes(DATA)
    env = endpoint_variables(node) | dict(AWS_ACCESS_KEY_ID=app.id, AWS_SECRET_ACCESS_KEY=app.secret, HOME=str(tmp_path))
    if creator == "cosign":
        run("cosign", "generate-key-pair", "--kms", "awskms:///alias/release", env=env, cwd=tmp_path)
    else:
        app.create_key("release", "ec_sign_p256_sha256")
    run("bash", "-euc", read_block("docs/protocols/cosign.md", "With the AWS KMS API"), env=env, cwd=tmp_path)
    (tmp_path / "app.der").write_bytes(base64.b64decode((tmp_path / "app.sig").read_text()))
    assert run("openssl", "dgst", "-sha256", "-verify", "cosign.pub", "-signature", "app.der", "app.tar", cwd=tmp_path) == "Verified OK\n"
