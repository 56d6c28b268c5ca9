"""Unmodified clients at a learner that is cut off from the voter, under the rule `serve_cut_off`."""

import base64
import contextlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

import grpc
import hvac
import pytest
import requests
import token_port
from all_clients import ENCODED, GRANTS, Clients
from botocore.exceptions import ClientError
from claviger_tests import APP, DATA, KEYS, P256, Member, b64, wait_until
from claviger_tests.aws import connect_aws
from claviger_tests.clients import connect_google
from claviger_tests.cut_off import VoterAndLearner
from claviger_tests.encoding import SERVING
from claviger_tests.jwt_issuer import JwtIssuer
from claviger_tests.kubernetes import ApiServer
from claviger_tests.openbao import SealedServer
from claviger_tests.pkcs11.cryptoki import Module, format_settings
from claviger_tests.pkcs11.keys import check_signature
from cryptography.hazmat.primitives.serialization import load_der_public_key
from google.api_core.exceptions import ServiceUnavailable
from kmip.core import enums
from kmip.core.factories.attributes import AttributeFactory
from kmip.pie import objects
from kmip.pie.client import ProxyKmipClient
from kmip.pie.exceptions import KmipOperationFailure
from kms_plugin import plugin, write_encryption_config
from openbao_seals import format_seal

pytestmark = pytest.mark.usefixtures("isolated")

POD = "system:serviceaccount:shop:app"
DATABASE_KEY = bytes(range(32))
# The learner knows this tenant's key `k` and one object, but not the rights that `app` gets to them during the cut.
OTHER_TENANT = "other"


@dataclass
class Before:
    """What the cluster had before the first cut, besides the keys `k`, `rotated` and `signer`."""

    access_key: dict
    other_access_key: dict
    issuer: JwtIssuer
    object_id: str
    other_object_id: str


@dataclass
class Missed:
    """What the voter has made during a cut."""

    key: str
    object_id: str
    access_key: dict
    # Of the newest version of the key `rotated`.
    version: int
    transit_ciphertext: str
    aws_ciphertext: bytes
    google_ciphertext: bytes
    # By version 2 of the key `signer`.
    signature: str


def connect_kmip(node: Member) -> ProxyKmipClient:
    return ProxyKmipClient("127.0.0.1", node.kmip, cert=node.cert, key=node.key, ca=node.ca)


def to_google_name(key: str, tenant: str = "default") -> str:
    return f"projects/{tenant}/locations/global/keyRings/default/cryptoKeys/{key}"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[VoterAndLearner]:
    with VoterAndLearner(tmp_path_factory.mktemp("cut-off")) as cluster:
        cluster.start_with_rule()
        yield cluster


@pytest.fixture(scope="module")
def before(cluster: VoterAndLearner) -> Before:
    voter = cluster.voter
    for name in f"{KEYS}/k", f"{KEYS}/rotated", f"{KEYS}/unseal", f"{KEYS}/etcd", f"tenants/{OTHER_TENANT}/keys/k":
        voter.manage_key("create", name)
    voter.manage_key("create", f"{KEYS}/signer", "--algorithm", P256)

    voter.allow_objects(f"{OTHER_TENANT}=create")
    other_object_id = voter.app("object", "create", "theirs", "--tenant", OTHER_TENANT)["object"]["id"]
    voter.admin("role", "set", APP, *GRANTS)
    with connect_kmip(voter) as kmip:
        object_id = kmip.register(objects.SymmetricKey(enums.CryptographicAlgorithm.AES, 256, DATABASE_KEY, name="database"))

    access_key = voter.access_key()
    connect_aws("kms", voter, access_key).create_alias(AliasName="alias/shop", TargetKeyId="k")
    issuer = JwtIssuer(voter, "prod")
    issuer.subject(POD)
    return Before(access_key, voter.access_key(APP, "--tenant", OTHER_TENANT), issuer, object_id, other_object_id)


@pytest.fixture
def far(cluster: VoterAndLearner, before: Before) -> Clients:
    """New clients at the learner. Tests that follow each other share one cut."""
    cluster.cut_link()
    return Clients(cluster.learner, before.access_key)


@pytest.fixture(scope="module")
def missed(cluster: VoterAndLearner, before: Before) -> Missed:
    """Tests that use it come before any other test that restores the link."""
    cluster.cut_link()
    near = Clients(cluster.voter, before.access_key)
    key = near.create_key()
    with connect_kmip(near.node) as kmip:
        object_id = kmip.create(enums.CryptographicAlgorithm.AES, 256, name="made during the cut")

    near.node.admin("role", "grant", APP, f"tenants/{OTHER_TENANT}/keys/k=encrypt,decrypt")
    version = near.node.manage_key("rotate", f"{KEYS}/rotated")["primary_version"]
    near.node.manage_key("rotate", f"{KEYS}/signer")
    return Missed(
        key, object_id, near.node.access_key(), version,
        transit_ciphertext=near.encrypt("rotated")["ciphertext"],
        aws_ciphertext=near.aws.encrypt(KeyId="rotated", Plaintext=DATA)["CiphertextBlob"],
        google_ciphertext=near.encrypt_with_google("rotated").ciphertext,
        signature=near.transit.sign_data("signer", ENCODED, mount_point="default")["data"]["signature"],
    )


def test_health_checks_pass_unless_they_ask_for_current_data(far: Clients):
    node = far.node
    for url in f"{node.url}/v1/sys/health", f"{node.token_url}/v1/sys/health", f"{node.aws_url}/health":
        check = lambda **query: requests.get(url, query, cert=(node.cert, node.key), verify=node.ca, timeout=60).status_code
        assert check() == 200, url
        assert check(current="true") == 503, url

    assert node.is_serving()
    assert not node.is_serving("claviger.current")
    with token_port.open_channel(node) as channel:
        assert token_port.check_health(channel) == SERVING


def test_transit_uses_keys(far: Clients):
    transit, mount = far.transit, dict(mount_point="default")
    assert transit.read_key("k", **mount)["data"]["latest_version"] == 1
    assert "k" in transit.list_keys(**mount)["data"]["keys"]
    assert transit.decrypt_data("k", far.encrypt("k")["ciphertext"], **mount)["data"]["plaintext"] == ENCODED

    data_key = transit.generate_data_key("k", "plaintext", **mount)["data"]
    batch = transit.decrypt_data("k", batch_input=[dict(ciphertext=data_key["ciphertext"])], **mount)["data"]
    assert batch["batch_results"][0]["plaintext"] == data_key["plaintext"]

    signature = transit.sign_data("signer", ENCODED, **mount)["data"]["signature"]
    assert transit.verify_signed_data("signer", ENCODED, signature=signature, **mount)["data"]["valid"]
    assert not transit.verify_signed_data("signer", b64(b"other"), signature=signature, **mount)["data"]["valid"]


def test_aws_uses_keys_by_their_alias(far: Clients):
    kms = far.aws
    assert kms.describe_key(KeyId="alias/shop")["KeyMetadata"]["KeyId"] == "k"
    assert "alias/shop" in [alias["AliasName"] for alias in kms.list_aliases()["Aliases"]]

    ciphertext = kms.encrypt(KeyId="alias/shop", Plaintext=DATA)["CiphertextBlob"]
    assert kms.decrypt(CiphertextBlob=ciphertext)["Plaintext"] == DATA

    data_key = kms.generate_data_key(KeyId="alias/shop", KeySpec="AES_256")
    assert kms.decrypt(KeyId="alias/shop", CiphertextBlob=data_key["CiphertextBlob"])["Plaintext"] == data_key["Plaintext"]


def test_google_uses_keys(far: Clients):
    google, name = connect_google(far.node.channel), to_google_name("k")
    assert google.get_crypto_key(name=name, retry=None).primary.name == f"{name}/cryptoKeyVersions/1"
    assert google.decrypt(name=name, ciphertext=far.encrypt_with_google("k").ciphertext, retry=None).plaintext == DATA


def test_a_restarted_kmip_client_finds_and_gets_its_key(far: Clients, before: Before):
    name = AttributeFactory().create_attribute(enums.AttributeType.NAME, "database")
    with connect_kmip(far.node) as kmip:
        assert kmip.locate(attributes=[name]) == [before.object_id]
        assert "Cryptographic Length" in kmip.get_attribute_list(before.object_id)

        _, (length,) = kmip.get_attributes(before.object_id, ["Cryptographic Length"])
        assert length.attribute_value.value == 256
        assert kmip.get(before.object_id).value == DATABASE_KEY


def test_programs_log_in_and_use_their_tokens(far: Clients, before: Before):
    node, access_key, jwt = far.node, before.access_key, before.issuer.sign(sub=POD)
    vault = hvac.Client(node.token_url, token="", verify=node.ca)
    logins = vault.auth.approle.login(access_key["id"], access_key["secret"]), vault.auth.kubernetes.login("any", jwt)

    for token in access_key["token"], jwt, *(login["auth"]["client_token"] for login in logins):
        vault.token = token
        assert vault.auth.token.lookup_self()["data"]["display_name"] == APP
        assert vault.auth.token.renew_self()["auth"]
        assert vault.secrets.transit.encrypt_data("k", ENCODED, mount_point="default")["data"]["ciphertext"]
        with token_port.open_channel(node) as channel:
            assert token_port.call(channel, token)

    sts = connect_aws("sts", node, access_key)
    session = sts.assume_role_with_web_identity(RoleArn="unused", RoleSessionName="app", WebIdentityToken=jwt)["Credentials"]
    session_key = dict(id=session["AccessKeyId"], secret=session["SecretAccessKey"])
    kms = connect_aws("kms", node, session_key, aws_session_token=session["SessionToken"])
    assert kms.encrypt(KeyId="alias/shop", Plaintext=DATA)["CiphertextBlob"]


def test_the_pkcs11_module_starts_and_signs(far: Clients, tmp_path: Path):
    public_key = load_der_public_key(far.aws.get_public_key(KeyId="signer")["PublicKey"])
    with Module(tmp_path, format_settings(far.node)) as module:
        session = module.open_session()
        check_signature(session, session.find_key("signer"), public_key)


def list_final_answers(calls: dict[str, Callable[[], object]], is_retryable: Callable[[Exception], bool]) -> dict[str, object]:
    """The outcome of each call that does not tell its client to try again."""
    final = {}
    for name, call in calls.items():
        try:
            final[name] = call()
        except Exception as error:
            if not is_retryable(error):
                final[name] = error
    return final


def test_transit_answers_503_for_what_the_learner_has_missed(far: Clients, missed: Missed):
    transit, mount, node = far.transit, dict(mount_point="default"), far.node
    vault = hvac.Client(node.token_url, token=missed.access_key["token"], verify=node.ca)
    calls = dict(
        key=lambda: transit.generate_data_key(missed.key, "plaintext", **mount),
        description=lambda: transit.read_key(missed.key, **mount),
        version=lambda: far.encrypt("rotated", key_version=missed.version),
        ciphertext=lambda: transit.decrypt_data("rotated", missed.transit_ciphertext, **mount),
        batch=lambda: transit.decrypt_data("rotated", batch_input=[dict(ciphertext=missed.transit_ciphertext)], **mount),
        signature=lambda: transit.verify_signed_data("signer", ENCODED, signature=missed.signature, **mount),
        signing_version=lambda: transit.sign_data("signer", ENCODED, key_version=2, **mount),
        right=lambda: transit.encrypt_data("k", ENCODED, mount_point=OTHER_TENANT),
        token=lambda: vault.secrets.transit.encrypt_data("k", ENCODED, **mount),
        login=lambda: vault.auth.approle.login(missed.access_key["id"], missed.access_key["secret"]),
    )
    assert list_final_answers(calls, lambda error: isinstance(error, hvac.exceptions.VaultDown)) == {}


def test_aws_answers_503_for_what_the_learner_has_missed(far: Clients, before: Before, missed: Missed):
    kms = far.aws
    calls = dict(
        key=lambda: kms.encrypt(KeyId=missed.key, Plaintext=DATA),
        description=lambda: kms.describe_key(KeyId=missed.key),
        alias=lambda: kms.generate_data_key(KeyId=f"alias/to-{missed.key}", KeySpec="AES_256"),
        ciphertext=lambda: kms.decrypt(CiphertextBlob=missed.aws_ciphertext),
        right=lambda: connect_aws("kms", far.node, before.other_access_key).encrypt(KeyId="k", Plaintext=DATA),
        access_key=lambda: connect_aws("kms", far.node, missed.access_key).encrypt(KeyId="k", Plaintext=DATA),
    )
    is_retryable = lambda error: isinstance(error, ClientError) and error.response["ResponseMetadata"]["HTTPStatusCode"] == 503
    assert list_final_answers(calls, is_retryable) == {}


def test_google_answers_unavailable_for_what_the_learner_has_missed(far: Clients, missed: Missed):
    google, version = connect_google(far.node.channel), f"rotated/cryptoKeyVersions/{missed.version}"
    calls = dict(
        key=lambda: far.encrypt_with_google(missed.key),
        description=lambda: google.get_crypto_key(name=to_google_name(missed.key), retry=None),
        version=lambda: far.encrypt_with_google(version),
        version_description=lambda: google.get_crypto_key_version(name=to_google_name(version), retry=None),
        ciphertext=lambda: google.decrypt(name=to_google_name("rotated"), ciphertext=missed.google_ciphertext, retry=None),
        right=lambda: google.encrypt(name=to_google_name("k", OTHER_TENANT), plaintext=DATA, retry=None),
    )
    assert list_final_answers(calls, lambda error: isinstance(error, ServiceUnavailable)) == {}


def test_grpc_answers_unavailable_for_what_the_learner_has_missed(far: Clients, missed: Missed):
    with token_port.open_channel(far.node) as channel:
        calls = dict(
            key=lambda: far.node.encrypt(f"{KEYS}/{missed.key}"),
            right=lambda: far.node.encrypt(f"tenants/{OTHER_TENANT}/keys/k"),
            token=lambda: token_port.call(channel, missed.access_key["token"]),
        )
        is_retryable = lambda error: isinstance(error, grpc.RpcError) and error.code() == grpc.StatusCode.UNAVAILABLE
        assert list_final_answers(calls, is_retryable) == {}


def test_kmip_answers_general_failure_for_what_the_learner_has_missed(far: Clients, before: Before, missed: Missed):
    """KMIP has no reason for "unavailable"."""
    name = AttributeFactory().create_attribute(enums.AttributeType.NAME, "made during the cut")
    with connect_kmip(far.node) as kmip:
        calls = dict(
            object=lambda: kmip.get(missed.object_id),
            attributes=lambda: kmip.get_attributes(missed.object_id),
            name=lambda: kmip.locate(attributes=[name]),
            right=lambda: kmip.get(before.other_object_id),
        )
        is_retryable = lambda error: isinstance(error, KmipOperationFailure) and error.reason == enums.ResultReason.GENERAL_FAILURE
        assert list_final_answers(calls, is_retryable) == {}


def test_the_pkcs11_module_reports_a_device_error_for_a_key_that_the_learner_has_missed(far: Clients, missed: Missed, tmp_path: Path):
    with Module(tmp_path, format_settings(far.node, keys=[missed.key])) as module:
        assert module.open_session().C_FindObjectsInit(None, 0) == "DEVICE_ERROR"
        module.expect_log("cut off")


def test_the_missed_changes_arrive_when_the_link_returns(cluster: VoterAndLearner, far: Clients, missed: Missed):
    cluster.restore_link()

    assert far.aws.generate_data_key(KeyId=f"alias/to-{missed.key}", KeySpec="AES_256")["Plaintext"]
    assert far.aws.decrypt(CiphertextBlob=missed.aws_ciphertext)["Plaintext"] == DATA
    assert far.transit.encrypt_data("k", ENCODED, mount_point=OTHER_TENANT)["data"]["ciphertext"]


@pytest.mark.usefixtures("before")
def test_openbao_restarts_and_reads_its_data(cluster: VoterAndLearner, tmp_path: Path):
    cluster.restore_link()
    object_id = cluster.voter.app("object", "create", "unseal", "--tenant", "default")["object"]["id"]
    policy, text = "sys/policies/acl/reader", 'path "secret/*" { capabilities = ["read"] }'

    servers = {}
    for seal in "transit", "kmip":
        (tmp_path / seal).mkdir()
        config = format_seal(seal, cluster.learner, "default", object_id)
        bao = servers[config] = SealedServer(tmp_path / seal)
        with bao.started(config, health=501):
            bao.initialize()
            wait_until("OpenBao stores the policy", lambda: bao.call("PUT", policy, json=dict(policy=text)).ok)

    cluster.cut_link()
    for config, bao in servers.items():
        with bao.started(config):
            assert bao.call("GET", policy).json()["data"]["policy"] == text


@pytest.mark.usefixtures("before")
def test_kube_apiserver_and_its_plugin_restart_and_read_their_secrets(cluster: VoterAndLearner, tmp_path: Path):
    server, socket = ApiServer(tmp_path), tmp_path / "kms.sock"
    encryption_flag = write_encryption_config(tmp_path, socket)
    secrets = "api/v1/namespaces/default/secrets"
    store = lambda name: server.api("POST", secrets, dict(metadata=dict(name=name), stringData=dict(password=name))).raise_for_status()

    @contextlib.contextmanager
    def started() -> Iterator[None]:
        with plugin(cluster.learner, f"{KEYS}/etcd", socket), server.run_apiserver(encryption_flag):
            yield

    cluster.restore_link()
    with server.run_etcd():
        with started():
            store("before")

        cluster.cut_link()
        with started():
            store("during")
            for name in "before", "during":
                assert base64.b64decode(server.api("GET", f"{secrets}/{name}").json()["data"]["password"]).decode() == name
