"""Clients of AWS KMS that are too large for CI, against a node that is set up by the lines of docs/protocols/aws.md."""

import base64
import json
import sys
from pathlib import Path

import boto3
import pytest
from botocore.client import BaseClient
from claviger_tests import ENVIRONMENT, b64, free_port, run, running
from claviger_tests.jwt_issuer import JwtIssuer
from claviger_tests.manual_node import ManualNode
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from installed import PRODUCTS
from s3 import ACCESS_KEY, SECRET_KEY, S3Client

pytestmark = pytest.mark.usefixtures("isolated")

PAGE, SOURCES, BUILT = "protocols/aws", Path(__file__).parent / "aws", PRODUCTS / "aws"
ORDERS = "tenants/acme/keys/orders"
DATA, CONTEXT = b"order 17", {"table": "größe <&>"}
WAYS = ["With an access key", "With a JWT"]


@pytest.fixture
def way() -> str:
    return WAYS[0]


@pytest.fixture
def env(manual: ManualNode, way: str, monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """What the page exports. This process has it too."""
    manual.config += manual.read_block(PAGE, "Turn it on", "toml")
    manual.restart()
    manual.shell("".join(manual.read_blocks(PAGE, "Turn it on", "sh")))
    if way == "With a JWT":
        (manual.folder / "token").write_text(JwtIssuer(manual, "prod").sign(sub="system:serviceaccount:shop:app"))
    manual.shell(manual.read_block(PAGE, way, "sh").replace("/var/run/secrets/claviger", str(manual.folder)))
    for name, value in manual.exported.items():
        monkeypatch.setenv(name, value)
    return manual.product_variables() | dict(AWS_EC2_METADATA_DISABLED="true")


@pytest.fixture
def kms(env: dict[str, str]) -> BaseClient:
    return boto3.Session().client("kms")


def create_trust_store(manual: ManualNode) -> list[str]:
    """Returns the options for `java`."""
    run("keytool", "-importcert", "-noprompt", "-file", manual.ca, "-keystore", "trust.p12", "-storepass", "made-up", cwd=manual.folder)
    return [f"-Djavax.net.ssl.trustStore={manual.folder}/trust.p12", "-Djavax.net.ssl.trustStorePassword=made-up"]


def build_command(manual: ManualNode, language: str) -> list[object]:
    if language == "Go":
        return [BUILT / "go-client"]
    return ["java", *create_trust_store(manual), "-cp", f"{BUILT}/java/*", SOURCES / "java/Main.java"]


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("language", ["Go", "Java"])
def test_an_sdk_and_boto3_read_each_others_results(manual: ManualNode, env: dict[str, str], kms: BaseClient, language: str):
    blob = kms.encrypt(KeyId="orders", Plaintext=DATA, EncryptionContext=CONTEXT)["CiphertextBlob"]
    made = json.loads(run(*build_command(manual, language), b64(blob), env=env))
    blob, data_key, wrapped, signature = (base64.b64decode(made[name]) for name in ("blob", "data_key", "wrapped", "signature"))
    assert kms.decrypt(CiphertextBlob=blob, EncryptionContext=CONTEXT)["Plaintext"] == DATA
    assert kms.decrypt(CiphertextBlob=wrapped)["Plaintext"] == data_key
    serialization.load_der_public_key(kms.get_public_key(KeyId="release")["PublicKey"]).verify(signature, DATA, ec.ECDSA(hashes.SHA256()))
    described = kms.describe_key(KeyId="release")["KeyMetadata"]
    assert (made["account"], made["created"], made["keys"]) == (described["AWSAccountId"], described["CreationDate"].timestamp(), 2)


@pytest.mark.parametrize("way", WAYS)
def test_the_encryption_sdk_for_node_reads_what_that_for_python_wrote(
    manual: ManualNode, env: dict[str, str], kms: BaseClient, monkeypatch: pytest.MonkeyPatch
):
    monkeypatch.syspath_prepend(BUILT / "python")
    import aws_encryption_sdk

    manual.admin("key", "create", "tenants/acme/keys/spare")
    # The first key makes the data key, and the second one, under another region's name, encrypts it.
    first, second = (kms.describe_key(KeyId=name)["KeyMetadata"]["Arn"] for name in ("orders", "spare"))
    arns = [first, second.replace("eu-west-1", "us-east-2")]
    provider = aws_encryption_sdk.StrictAwsKmsMasterKeyProvider(key_ids=arns)
    message, _ = aws_encryption_sdk.EncryptionSDKClient().encrypt(source=DATA * 10_000, key_provider=provider, encryption_context=CONTEXT)
    (manual.folder / "message").write_bytes(message)
    manual.admin("key", "rotate", ORDERS)
    env |= dict(NODE_PATH=f"{BUILT}/node/node_modules", NODE_EXTRA_CA_CERTS=manual.ca)
    for arn in arns:
        assert run("node", SOURCES / "node/decrypt.js", arn, manual.folder / "message", env=env).encode() == DATA * 10_000


def test_tink_encrypts_with_an_envelope(kms: BaseClient):
    import tink
    from tink import aead
    from tink.integration import awskms

    aead.register()
    uri = "aws-kms://" + kms.describe_key(KeyId="orders")["KeyMetadata"]["Arn"]
    remote = awskms.new_client(boto3_client=kms).get_aead(uri)
    for cipher in (remote, aead.KmsEnvelopeAead(aead.aead_key_templates.AES256_GCM, remote)):
        ciphertext = cipher.encrypt(DATA, bytes(4000))
        assert cipher.decrypt(ciphertext, bytes(4000)) == DATA
        with pytest.raises(tink.TinkError):
            cipher.decrypt(ciphertext, b"other")


def test_the_recipes_for_tink_and_the_encryption_sdk(manual: ManualNode, env: dict[str, str]):
    heading = "Tink and the AWS Encryption SDK"
    manual.shell(manual.read_block("recipes", heading, "sh"))
    env |= manual.exported | dict(PYTHONPATH=f"{ENVIRONMENT['PYTHONPATH']}:{BUILT}/python")
    assert run(sys.executable, "-c", manual.read_block("recipes", heading, "python"), env=env) == "b'with Tink'\nb'with the Encryption SDK'\n"

    program = manual.folder / "Orders.java"
    program.write_text(manual.read_block("recipes", "Tink for Java", "java"))
    assert run("java", *create_trust_store(manual), "-cp", f"{BUILT}/tink/*", program, env=env) == "with Tink\n"


@pytest.mark.parametrize("way", WAYS)
def test_the_aws_command_encrypts_and_decrypts(manual: ManualNode, env: dict[str, str]):
    (manual.folder / "note.txt").write_bytes(DATA)
    script = f'aws() {{ {sys.executable} -S -m awscli "$@"; }}\n' + manual.read_block(PAGE, "The aws command", "sh")
    env["PYTHONPATH"] = str(PRODUCTS / "python")
    assert run("bash", "-euo", "pipefail", "-c", script, env=env, cwd=manual.folder).encode() == DATA


@pytest.mark.parametrize("way", WAYS)
def test_opentofu_encrypts_its_state_and_opens_it_after_a_rotation(manual: ManualNode, env: dict[str, str]):
    tofu = lambda verb, *words: run("tofu", verb, "-no-color", *words, env=env | dict(CHECKPOINT_DISABLE="1"), cwd=manual.folder)
    config = manual.read_block("protocols/opentofu", "With the AWS KMS API", "hcl")
    (manual.folder / "main.tf").write_text(config + 'output "word" { value = "first-secret" }\n')
    tofu("init")
    tofu("apply", "-auto-approve")
    assert "first-secret" not in (manual.folder / "terraform.tfstate").read_text()
    manual.admin("key", "rotate", ORDERS)
    assert tofu("output", "-raw", "word") == "first-secret"
    manual.admin("key", "disable", ORDERS)
    with pytest.raises(AssertionError, match="DisabledException"):
        tofu("output", "-raw", "word")


def test_seaweedfs_opens_objects_until_their_key_is_disabled(manual: ManualNode, env: dict[str, str]):
    user = dict(name="user", credentials=[dict(accessKey=ACCESS_KEY, secretKey=SECRET_KEY)], actions=["Admin"])
    config = manual.read_block("protocols/seaweedfs", "With the AWS KMS API", "json")
    (manual.folder / "s3.json").write_text(json.dumps(json.loads(config) | dict(identities=[user])))
    (manual.folder / "volumes").mkdir()
    port = free_port()
    s3 = S3Client(manual, port)
    command = (
        "weed", "server", "-dir=volumes", "-ip=127.0.0.1", "-master.telemetry=false", "-master.volumeSizeLimitMB=32",
        "-s3", "-s3.config=s3.json", f"-s3.port={port}", f"-s3.port.grpc={free_port()}",
    )
    with running(manual.folder / "weed.log", lambda: s3.run("aws s3 mb s3://photos"), *command, env=env):
        s3.upload_photo("aws s3 cp cat.jpg s3://photos/ --sse aws:kms --sse-kms-key-id orders")
        s3.check_photo()
        manual.admin("key", "disable", ORDERS)
        with pytest.raises(AssertionError, match="GetObject operation|IncompleteRead"):
            s3.check_photo()
