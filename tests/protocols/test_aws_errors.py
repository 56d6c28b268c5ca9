"""Bad input at the port for AWS KMS. botocore signs the requests that no SDK would send."""

import base64
import json
import re
import uuid
from collections.abc import Callable
from datetime import datetime, timedelta, timezone
from email.utils import parsedate_to_datetime
from pathlib import Path

import botocore.auth
import pytest
import requests
from botocore import xform_name
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from claviger_tests import APP, DevelopmentNode, Node, b64, run
from claviger_tests.aws import AwsCaller, aws_refusal

pytestmark = pytest.mark.usefixtures("isolated")

GOOD = dict(KeyId="orders", Plaintext="YQ==")
SERVED = {
    "Encrypt", "Decrypt", "ReEncrypt", "GenerateDataKey", "GenerateDataKeyWithoutPlaintext", "GenerateRandom", "Sign", "Verify",
    "GenerateMac", "VerifyMac", "GetPublicKey", "DeriveSharedSecret", "DescribeKey", "ListKeys",
    "CreateKey", "DisableKey", "EnableKey", "ScheduleKeyDeletion", "CreateAlias", "UpdateAlias", "DeleteAlias", "ListAliases",
    "TagResource", "UntagResource", "ListResourceTags", "UpdateKeyDescription", "GetKeyPolicy", "PutKeyPolicy", "ListKeyPolicies", "ListGrants",
    "EnableKeyRotation", "DisableKeyRotation", "RotateKeyOnDemand", "GetKeyRotationStatus", "ListKeyRotations",
}
Change = Callable[[AWSRequest], object]


@pytest.fixture(scope="module")
def app(node: Node) -> AwsCaller:
    caller = AwsCaller(node)
    caller.create_key("orders")
    return caller


def send(
    app: AwsCaller, call: str = "Encrypt", body: object = GOOD, headers: dict[str, str] | None = None,
    after_signing: Change | None = None, service: str = "kms",
) -> requests.Response:
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    request = AWSRequest("POST", app.node.aws_url + "/", {"X-Amz-Target": f"TrentService.{call}"} | (headers or {}), data)
    botocore.auth.SigV4Auth(Credentials(app.id, app.secret), service, "eu-west-1").add_auth(request)
    if after_signing:
        after_signing(request)
    return requests.post(request.url, request.data, headers=dict(request.headers), verify=app.node.ca, timeout=30)


def describe_error(response: requests.Response, status: int = 400) -> str:
    assert response.status_code == status, response.text
    return "{__type}: {message}".format(**response.json())


def edit(header: str, old: str, new: str) -> Change:
    return lambda request: request.headers.replace_header(header, re.sub(old, new, request.headers[header], count=1))


def nest(levels: int) -> object:
    return [nest(levels - 1)] if levels else 1


@pytest.mark.parametrize("call, body, expected", [
    ("Encrypt", b"{", "SerializationException: the body"),
    ("Encrypt", b"[]", "SerializationException: the body"),
    ("Encrypt", b'{"KeyId": "\xff"}', "SerializationException: the body"),
    ("Encrypt", b"[" * 60_000, "SerializationException: the body"),
    ("Encrypt", GOOD | dict(Deep=nest(8)), "SerializationException: the body"),
    ("Encrypt", GOOD | dict(Deep=nest(7)), "ValidationException: Deep is unknown"),
    ("Encrypt", GOOD | {"hunter2 <b>": 1}, "ValidationException: a field is unknown"),
    ("Encrypt", GOOD | dict(Plaintext="a-_"), "SerializationException: Plaintext must be base64"),
    ("Encrypt", GOOD | dict(KeyId=7), "SerializationException: KeyId must be a string"),
    ("Encrypt", GOOD | dict(EncryptionContext=dict(a=1)), "SerializationException: EncryptionContext"),
    ("Encrypt", GOOD | dict(EncryptionContext=dict(a="b" * 8192)), "ValidationException: EncryptionContext is too large"),
    ("Encrypt", b"", "ValidationException: KeyId is missing"),
    ("Encrypt", GOOD | dict(Plaintext=""), "ValidationException: Plaintext must have 1 to 4096"),
    ("Encrypt", GOOD | dict(Plaintext=b64(bytes(4097))), "ValidationException: Plaintext must have 1 to 4096"),
    ("Encrypt", GOOD | dict(Plaintext="A" * 65_536), "ValidationException: the body has more than 64 KiB"),
    ("Encrypt", GOOD | dict(KeyId="Orders"), "NotFoundException"),
    ("Encrypt", GOOD | dict(KeyId="my orders"), "ValidationException: KeyId must be NAME"),
    ("Encrypt", GOOD | dict(KeyId="k" * 129), "ValidationException: KeyId must be NAME"),
    ("Encrypt", GOOD | dict(KeyId="alias/aws/s3"), "InvalidAliasNameException"),
    ("Encrypt", GOOD | dict(KeyId="arn:aws:kms:eu-west-1:acme:key/orders"), "InvalidArnException"),
    ("Encrypt", GOOD | dict(KeyId='arn:aws:kms:":123456789012:key/orders'), "InvalidArnException"),
    ("Encrypt", GOOD | dict(KeyId="absent"), "NotFoundException: refused: there is no key tenants/acme/keys/absent"),
    ("Encrypt", GOOD | dict(EncryptionAlgorithm="RSAES_OAEP_SHA_256"), "InvalidKeyUsageException"),
    ("Encrypt", GOOD | dict(EncryptionAlgorithm="ROT13"), "ValidationException"),
    ("Encrypt", GOOD | dict(DryRun=True), "UnsupportedOperationException: DryRun"),
    ("GenerateDataKey", dict(KeyId="orders", KeySpec="AES_256", Recipient={}), "UnsupportedOperationException: Recipient"),
    ("GenerateDataKey", dict(KeyId="orders"), "ValidationException: KeySpec"),
    ("GenerateDataKey", dict(KeyId="orders", KeySpec="AES_256", NumberOfBytes=32), "ValidationException: KeySpec"),
    ("GenerateDataKey", dict(KeyId="orders", NumberOfBytes=15), "ValidationException: NumberOfBytes must be from 16 to 1024"),
    ("GenerateRandom", dict(NumberOfBytes=-1), "ValidationException: NumberOfBytes must be from 1 to 1024"),
    ("GenerateRandom", dict(NumberOfBytes="8"), "SerializationException: NumberOfBytes"),
    ("Sign", dict(KeyId="orders", Message="YQ==", SigningAlgorithm="ECDSA_SHA_256", MessageType="EXTERNAL_MU"), "ValidationException: MessageType"),
    ("ListKeys", dict(Marker="next"), "InvalidMarkerException"),
    ("ListKeys", dict(Marker=b64(bytes(32))), "InvalidMarkerException"),
    ("ListAliases", dict(Marker="next"), "InvalidMarkerException"),
    ("ListAliases", dict(Limit=0), "ValidationException: Limit"),
    ("ListResourceTags", dict(KeyId="orders", Marker="next"), "InvalidMarkerException"),
    ("TagResource", dict(KeyId="orders", Tags=[dict(Key="a", Value="b")]), "SerializationException: Tags"),
    ("UntagResource", dict(KeyId="orders", TagKeys="a"), "SerializationException: TagKeys"),
    ("Frobnicate", {}, "UnknownOperationException"),
], ids=lambda value: value if isinstance(value, str) else "")
def test_a_bad_body_is_refused_by_name(app: AwsCaller, call: str, body: object, expected: str):
    assert describe_error(send(app, call, body)).startswith(expected)


@pytest.mark.parametrize("change, expected", [
    (lambda request: request.headers.__delitem__("Authorization"), "MissingAuthenticationTokenException"),
    (lambda request: setattr(request, "data", request.data + b" "), "InvalidSignatureException"),
    (lambda request: setattr(request, "url", request.url + "?X-Amz-Signature=00"), "IncompleteSignatureException: presigned"),
    (lambda request: setattr(request, "url", request.url + "kms"), "UnknownOperationException"),
    (lambda request: request.headers.add_header("Host", "other"), "InvalidSignatureException"),
    (lambda request: request.headers.add_header("X-Amz-Security-Token", "1"), "InvalidSignatureException: the session token"),
    (lambda request: request.headers.add_header("X-Amz-Content-SHA256", "UNSIGNED-PAYLOAD"), "InvalidSignatureException: x-amz-content-sha256"),
    (edit("X-Amz-Target", "Encrypt", "Decrypt"), "InvalidSignatureException"),
    (edit("X-Amz-Date", "T", " "), "IncompleteSignatureException: X-Amz-Date"),
    (edit("Authorization", "HMAC", "ECDSA-P256"), "IncompleteSignatureException: Authorization"),
    (edit("Authorization", ".$", ""), "IncompleteSignatureException: Authorization"),
    (edit("Authorization", r"/\d{8}/", "/20200101/"), "InvalidSignatureException: Credential"),
    (edit("Authorization", "host;", ""), "IncompleteSignatureException: the header host"),
    (edit("Authorization", "x-amz-date;", ""), "IncompleteSignatureException: the header x-amz-date"),
    (edit("Authorization", ";x-amz-target", ""), "IncompleteSignatureException: the header x-amz-target"),
    (edit("Authorization", "host;", "host;host;"), "IncompleteSignatureException: SignedHeaders"),
    (edit("Authorization", "host;", "host;lost;"), "IncompleteSignatureException: a header in SignedHeaders is missing"),
], ids=lambda value: value if isinstance(value, str) else "")
def test_a_bad_signature_is_refused_and_ends_the_connection(app: AwsCaller, change: Change, expected: str):
    response = send(app, after_signing=change)
    assert describe_error(response).startswith(expected) and response.headers["Connection"] == "close"


def test_a_signature_holds_for_its_service_and_for_headers_with_spaces(app: AwsCaller):
    assert describe_error(send(app, service="s3")).startswith("InvalidSignatureException: Credential must be ID/DAY/REGION/kms")
    good = send(app, headers={"X-Note": "a   b \t c"})
    assert good.ok and "Connection" not in good.headers


def test_an_unknown_id_and_a_wrong_secret_get_the_same_answer(app: AwsCaller):
    others = dict(aws_access_key_id="CLAV" + "A" * 16), dict(aws_access_key_id="made-up"), dict(aws_secret_access_key="made-up")
    (answer,) = {aws_refusal(app.connect("kms", **other).list_keys) for other in others}
    assert answer.startswith("InvalidSignatureException")


def test_leftover_credentials_of_amazon_are_named(app: AwsCaller):
    for leftover, expected in (
        (dict(aws_session_token="IQoJb3JpZ2luX2Vj"), "not one of Claviger's: unset AWS_SESSION_TOKEN"),
        (dict(aws_session_token="1767225600"), "with an access key, unset AWS_SESSION_TOKEN"),
        (dict(aws_access_key_id="AKIA" + "A" * 16), "one of Amazon's"),
    ):
        for call in (app.connect("kms", **leftover).list_keys, app.connect("sts", **leftover).get_caller_identity):
            error = aws_refusal(call)
            assert error.startswith("InvalidSignatureException") and expected in error and "IQoJ" not in error
    assert send(app, after_signing=lambda request: request.headers.add_header("X-Amz-Security-Token", "")).ok


def test_a_value_that_is_still_in_base64_is_named(app: AwsCaller):
    text = base64.b64encode(app.kms.encrypt(KeyId="orders", Plaintext=b"text")["CiphertextBlob"])
    for fields in (dict(CiphertextBlob=text), dict(CiphertextBlob=b'"%s"\n' % text, KeyId="orders")):
        assert aws_refusal(app.kms.decrypt, **fields).startswith("InvalidCiphertextException: CiphertextBlob is still Base64")
    app.create_key("mac", "hmac_sha256")
    signed = dict(KeyId="mac", Message=b"text", MacAlgorithm="HMAC_SHA_256")
    text = base64.b64encode(app.kms.generate_mac(**signed)["Mac"])
    assert aws_refusal(app.kms.verify_mac, Mac=text, **signed).startswith("KMSInvalidMacException: Mac is still Base64")


def test_each_answer_has_its_own_id_and_the_spelling_that_mongodb_needs(app: AwsCaller):
    responses = [send(app), send(app, "Frobnicate"), send(app, body=bytes(70_000)), send(app, service="s3")]
    assert all("Content-Length" in list(response.headers) for response in responses)
    ids = [response.headers["x-amzn-RequestId"] for response in responses]
    ids.append(app.connect("sts").get_caller_identity()["ResponseMetadata"]["RequestId"])
    assert len({uuid.UUID(text) for text in ids}) == len(ids)


@pytest.mark.parametrize("minutes, expected", [(-4, None), (4, None), (-6, "Signature expired"), (7, "Signature not yet current")])
def test_clocks_may_differ_by_five_minutes(app: AwsCaller, monkeypatch: pytest.MonkeyPatch, minutes: int, expected: str | None):
    now = datetime.now(timezone.utc)
    monkeypatch.setattr(botocore.auth, "get_current_datetime", lambda: now + timedelta(minutes=minutes))
    response = send(app)
    assert describe_error(response).startswith(f"InvalidSignatureException: {expected}") if expected else response.ok
    assert abs(parsedate_to_datetime(response.headers["Date"]) - now) < timedelta(minutes=4)


def test_a_blob_opens_only_unchanged_and_with_its_key_and_context(app: AwsCaller):
    app.create_key("others")
    blob = app.kms.encrypt(KeyId="orders", Plaintext=b"text")["CiphertextBlob"]
    for fields in (
        dict(CiphertextBlob=blob, EncryptionContext=dict(a="b")), dict(CiphertextBlob=blob[:-1]), dict(CiphertextBlob=blob[:12]),
        dict(CiphertextBlob=blob.replace(b"orders", b"others")), dict(CiphertextBlob=b"\x01\x02\x02\x00" * 40, KeyId="orders"),
    ):
        assert aws_refusal(app.kms.decrypt, **fields).startswith("InvalidCiphertextException")
    assert aws_refusal(app.kms.decrypt, CiphertextBlob=blob, KeyId="others").startswith("IncorrectKeyException")
    assert aws_refusal(app.kms.re_encrypt, CiphertextBlob=blob, SourceKeyId="others", DestinationKeyId="orders").startswith("IncorrectKeyException")


def test_a_wrapped_data_key_comes_without_its_plaintext(app: AwsCaller):
    assert set(send(app, "GenerateDataKeyWithoutPlaintext", dict(KeyId="orders", KeySpec="AES_256")).json()) == {"CiphertextBlob", "KeyId"}


def test_a_key_outside_of_the_grants_is_denied_whether_it_exists_or_not(node: Node, app: AwsCaller):
    narrow = AwsCaller(node, "acme", APP + "-narrow")
    node.admin("role", "set", APP + "-narrow", "--grant", "tenants/acme/keys/mine=encrypt")
    for key in ("orders", "absent"):
        assert aws_refusal(narrow.kms.sign, KeyId=key, Message=b"a", SigningAlgorithm="ECDSA_SHA_256").startswith("AccessDeniedException")
    assert aws_refusal(narrow.kms.encrypt, KeyId="mine", Plaintext=b"a").startswith("NotFoundException")


def test_every_other_call_of_aws_names_a_command_that_exists(app: AwsCaller):
    commands = set()
    for call in set(app.kms.meta.service_model.operation_names) - SERVED:
        error = aws_refusal(getattr(app.kms, xform_name(call)))
        kind = "AccessDenied" if call == "CancelKeyDeletion" else "UnsupportedOperation"
        assert error.startswith(f"{kind}Exception: {call} is not supported: ")
        commands.update(re.findall("`(claviger .*?)`", error))
    assert {"claviger key import", "claviger role grant"} <= commands
    for command in commands:
        manual = run(*command.split()[:3], "--help")
        assert all(flag in manual for flag in re.findall(r"--[\w-]+", command))


def test_each_refusal_has_one_audit_record(tmp_path: Path):
    node = DevelopmentNode(tmp_path)
    with node.started():
        app = AwsCaller(node)
        send(app, "Sign", {}, headers={"X-Request-Id": "unreadable"})
        send(app, "Decrypt", dict(KeyId="absent", CiphertextBlob="YQ=="))
        send(app, "Verify", after_signing=edit("Authorization", "eu-west", "us-west"))
        for operation, words in dict(
            SignVersion=(APP, "bad_request", "unreadable"), Decrypt=(APP, "not_found", "acme/keys/absent"), Verify=("unauthenticated",)
        ).items():
            (record,) = node.audit("--operation", operation, "--output", "csv").splitlines()[1:]
            assert all(word in record for word in words), record
        assert app.secret not in (tmp_path / "node.log").read_text()


def test_a_sealed_node_sends_clients_elsewhere(tmp_path: Path):
    node = DevelopmentNode(tmp_path)
    health = lambda: requests.get(f"{node.aws_url}/health", verify=node.ca, timeout=30).status_code
    with node.started():
        app = AwsCaller(node)
        assert health() == 200
        node.admin("operator", "seal", "--all")
        response = send(app)
        assert describe_error(response, 503).startswith("DependencyTimeoutException") and response.headers["Connection"] == "close"
        assert aws_refusal(app.connect("sts").get_caller_identity).startswith("DependencyTimeoutException")
        assert health() == 503
