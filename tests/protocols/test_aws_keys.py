"""Creates, tags, rotates, disables and deletes keys with boto3."""

import json
import re
import sys
import uuid
from datetime import datetime, timedelta, timezone

import pytest
from claviger_tests import Node, read_block, run
from claviger_tests.aws import AwsCaller, aws_refusal, create_manager, endpoint_variables

pytestmark = pytest.mark.usefixtures("isolated")


def tags(*names: str, value: str = "") -> list[dict[str, str]]:
    return [dict(TagKey=name, TagValue=value) for name in names]


CHANGES = dict(
    tag_resource=dict(Tags=tags("a")), untag_resource=dict(TagKeys=["a"]), update_key_description=dict(Description="new"),
    enable_key_rotation={}, disable_key_rotation={}, rotate_key_on_demand={}, disable_key={}, schedule_key_deletion={},
)
READS = "list_aliases", "list_resource_tags", "get_key_rotation_status", "list_key_rotations", "get_key_policy", "list_key_policies", "list_grants"


@pytest.fixture
def app(node: Node) -> AwsCaller:
    return create_manager(node)


def days_until(date: datetime) -> int:
    return round((date - datetime.now(timezone.utc)) / timedelta(days=1))


def run_hint(app: AwsCaller, error: str, key: str) -> None:
    app.admin(*re.search("`claviger (.*?)`", error)[1].replace("KEY", key).split())


def test_the_pages_example(node: Node):
    grant, program = (read_block("docs/protocols/aws-manage.md", "Create a key", language) for language in ("sh", "python"))
    app = AwsCaller(node, "acme", "spiffe://example.org/claviger/service/app")
    run("bash", "-euc", grant, env=node.variables("me"))
    env = endpoint_variables(node) | dict(AWS_ACCESS_KEY_ID=app.id, AWS_SECRET_ACCESS_KEY=app.secret, HOME=str(node.folder))
    assert run(sys.executable, "-c", program, env=env).strip() == app.describe("alias/shop/orders")["KeyId"]


def test_a_new_key_has_a_uuid_and_the_spec_asked_for(app: AwsCaller):
    for usage, specs in dict(
        ENCRYPT_DECRYPT="SYMMETRIC_DEFAULT",
        GENERATE_VERIFY_MAC="HMAC_256 HMAC_384 HMAC_512",
        KEY_AGREEMENT="ECC_NIST_P256 ECC_NIST_P384",
        SIGN_VERIFY="ECC_NIST_P256 ECC_NIST_P384 ECC_NIST_P521 ECC_SECG_P256K1 ECC_NIST_EDWARDS25519 ML_DSA_44 ML_DSA_65 ML_DSA_87",
    ).items():
        for spec in specs.split():
            made = app.kms.create_key(KeySpec=spec, KeyUsage=usage, Description=spec)["KeyMetadata"]
            key = made["KeyId"]
            assert key.startswith("0000") and str(uuid.UUID(key, version=4)) == key and made == app.describe(key)
            assert (made["KeySpec"], made["KeyUsage"], made["Arn"], made["KeyState"]) == (spec, usage, app.arn(key), "Enabled")
    defaults = dict(Origin="AWS_KMS", MultiRegion=False, BypassPolicyLockoutSafetyCheck=True, Tags=[], Description="")
    key = app.create_aws_key(CustomerMasterKeySpec="ECC_NIST_P256", KeyUsage="SIGN_VERIFY", **defaults)
    assert app.describe(key)["KeySpec"] == "ECC_NIST_P256"


def test_changes_need_manage_and_a_new_key_gives_no_right(app: AwsCaller):
    creator, reader, stranger = map(app.add_caller, ("0000*=manage", "0000*=verify", "db*=manage"))
    key = creator.create_aws_key()
    assert aws_refusal(creator.kms.encrypt, KeyId=key, Plaintext=b"text").startswith("AccessDeniedException")
    for caller in (reader, stranger):
        for fields in ({}, dict(Description="text")):
            assert aws_refusal(caller.kms.create_key, **fields).startswith("AccessDeniedException")
    for call, fields in CHANGES.items():
        assert aws_refusal(getattr(reader.kms, call), KeyId=key, **fields).startswith("AccessDeniedException"), call
        assert "not an alias" in aws_refusal(getattr(creator.kms, call), KeyId=f"alias/{key}", **fields), call
        getattr(creator.kms, call)(KeyId=key, **fields)
    assert app.describe(key)["KeyState"] == "PendingDeletion"
    for call in READS:
        getattr(reader.kms, call)(KeyId=key)
        assert aws_refusal(getattr(stranger.kms, call), KeyId=key).startswith("AccessDeniedException"), call


def test_descriptions_and_tags_come_back_unchanged(app: AwsCaller):
    description, first = ' Größe "<&>"\n'.ljust(8192, "é"), tags("Team", "team", " a=b ", "é" * 128, value=" É" * 128)
    key = app.create_aws_key(Description=description, Tags=first)
    listed = lambda: sorted(app.list_all("list_resource_tags", "Tags", KeyId=key, Limit=3), key=str)
    assert listed() == sorted(first, key=str)
    app.kms.tag_resource(KeyId=app.arn(key), Tags=tags("Team", "transit-derived", value="true"))
    app.kms.untag_resource(KeyId=key, TagKeys=["team", " a=b ", "absent"])
    assert app.describe(key)["Description"] == description
    app.kms.update_key_description(KeyId=key, Description="")
    assert app.describe(key)["Description"] == "" and listed() == tags("Team", "transit-derived", value="true") + first[3:]
    assert not app.admin("key", "get", key)["key"]["labels"]


def test_the_command_line_has_the_same_descriptions_and_tags(app: AwsCaller):
    app.admin("key", "create", "Orders", "--description", "All orders", "--tag", "Cost Center=a=b", "--tag", "Draft=")
    assert app.describe("Orders")["Description"] == "All orders"
    assert app.kms.list_resource_tags(KeyId="Orders")["Tags"] == tags("Cost Center", value="a=b") + tags("Draft")
    app.admin("key", "update", "Orders", "--description", "New", "--tag", "Team=Shop", "--remove-tag", "Draft")
    for flags, expected in {"--tag a=2": "twice", "--remove-tag a": "set and removed", "--label b=c": "cannot be used with"}.items():
        with pytest.raises(AssertionError, match=expected):
            app.admin("key", "update", "Orders", "--tag", "a=1", *flags.split())
    assert app.admin("key", "get", "Orders")["annotations"] == dict(description="New", tags={"Cost Center": "a=b", "Team": "Shop"}, aliases=[])


def test_only_symmetric_keys_rotate(app: AwsCaller):
    app.admin("tenant", "set", "--rotate-every", 100)
    kms, key = app.kms, app.create_aws_key()
    status = lambda: kms.get_key_rotation_status(KeyId=key)
    assert status()["RotationPeriodInDays"] == 100
    for fields, days in (({}, 365), (dict(RotationPeriodInDays=90), 90), (dict(RotationPeriodInDays=2560), 2560)):
        kms.enable_key_rotation(KeyId=key, **fields)
        assert status()["KeyRotationEnabled"] and status()["RotationPeriodInDays"] == days_until(status()["NextRotationDate"]) == days
    kms.disable_key_rotation(KeyId=key)
    assert not status()["KeyRotationEnabled"] and "NextRotationDate" not in status()

    blob = kms.encrypt(KeyId=key, Plaintext=b"text")["CiphertextBlob"]
    assert [kms.rotate_key_on_demand(KeyId=key)["KeyId"] for _ in range(3)] == [app.describe(key)["Arn"]] * 3
    assert [days_until(one["RotationDate"]) for one in app.list_all("list_key_rotations", "Rotations", KeyId=key, Limit=2)] == [0] * 3
    assert kms.decrypt(CiphertextBlob=blob)["Plaintext"] == b"text"

    signer = app.create_aws_key(KeySpec="ECC_NIST_P256", KeyUsage="SIGN_VERIFY")
    assert not kms.get_key_rotation_status(KeyId=signer)["KeyRotationEnabled"]
    kms.disable_key(KeyId=key)
    for call in (kms.enable_key_rotation, kms.disable_key_rotation, kms.rotate_key_on_demand):
        assert aws_refusal(call, KeyId=signer).startswith("UnsupportedOperationException")
        assert aws_refusal(call, KeyId=key).startswith("DisabledException")


def test_only_an_administrator_undoes_a_stop(app: AwsCaller):
    kms, key = app.kms, app.create_aws_key()
    kms.enable_key(KeyId=key)
    kms.disable_key(KeyId=key)
    error = aws_refusal(kms.enable_key, KeyId=key)
    assert error.startswith("AccessDeniedException") and app.describe(key)["KeyState"] == "Disabled"
    run_hint(app, error, key)
    assert app.describe(key)["KeyState"] == "Enabled"

    kms.schedule_key_deletion(KeyId=key)
    for call, fields in (CHANGES | dict(enable_key={})).items():
        assert re.match("KMSInvalidStateException: .*is pending deletion", aws_refusal(getattr(kms, call), KeyId=key, **fields)), call
    run_hint(app, aws_refusal(kms.cancel_key_deletion, KeyId=key), key)
    assert app.describe(key)["KeyState"] == "Enabled"

    kms.schedule_key_deletion(KeyId=key)
    app.admin("key", "restore", key, "--all")
    assert app.describe(key)["KeyState"] == "Disabled"
    assert aws_refusal(kms.enable_key, KeyId=key).startswith("AccessDeniedException")
    app.admin("key", "enable", key, "--version", 1)
    assert app.describe(key)["KeyState"] == "Enabled"


def test_a_disabled_key_that_is_pending_deletion_reports_the_deletion(app: AwsCaller):
    kms, key, signer = app.kms, app.create_aws_key(), app.create_aws_key(KeySpec="ECC_NIST_P256", KeyUsage="SIGN_VERIFY")
    uses = [
        (kms.encrypt, dict(KeyId=key, Plaintext=b"text")),
        (kms.decrypt, dict(CiphertextBlob=kms.encrypt(KeyId=key, Plaintext=b"text")["CiphertextBlob"])),
        (kms.generate_data_key, dict(KeyId=key, KeySpec="AES_256")),
        (kms.sign, dict(KeyId=signer, Message=b"text", SigningAlgorithm="ECDSA_SHA_256")),
    ]
    for change, expected in (kms.disable_key, "DisabledException"), (kms.schedule_key_deletion, "KMSInvalidStateException: .*is pending deletion"):
        change(KeyId=key)
        change(KeyId=signer)
        for call, fields in uses:
            assert re.match(expected, aws_refusal(call, **fields)), call


def test_denied_changes_are_audited_under_their_key(app: AwsCaller):
    key = app.create_aws_key()
    app.kms.disable_key(KeyId=key)
    aws_refusal(app.kms.enable_key, KeyId=key)
    aws_refusal(app.add_caller("other=manage").kms.schedule_key_deletion, KeyId=key)
    records = app.node.audit("--key", key, "--tenant", app.tenant, "--refused", "--output", "csv")
    assert "EnableKey" in records and "DestroyKeyVersion" in records, records


def test_deletion_takes_all_versions_after_the_longest_wait(app: AwsCaller):
    for key, asked, own, tenants in (("asked", 20, 10, 8), ("own", 7, 20, 8), ("tenants", 7, 10, 20)):
        app.admin("key", "create", key, "--destroy-after", own)
        app.admin("tenant", "set", "--destroy-after", tenants)
        app.kms.rotate_key_on_demand(KeyId=key)
        done = app.kms.schedule_key_deletion(KeyId=key, PendingWindowInDays=asked)
        assert (done["KeyId"], done["KeyState"], done["DeletionDate"]) == (app.arn(key), "PendingDeletion", app.describe(key)["DeletionDate"])
        assert done["PendingWindowInDays"] == days_until(done["DeletionDate"]) == 20
        assert [version["state"] for version in app.admin("key", "get", key)["key"]["versions"]] == ["destroy_scheduled"] * 2
    app.admin("tenant", "set", "--destroy-after", 7)
    assert app.kms.schedule_key_deletion(KeyId=app.create_aws_key(), PendingWindowInDays=7)["PendingWindowInDays"] == 7


def test_a_protected_key_is_not_reported_as_deleted(app: AwsCaller):
    app.admin("key", "create", "kept", "--protected")
    error = aws_refusal(app.kms.schedule_key_deletion, KeyId="kept")
    assert error.startswith("KMSInvalidStateException") and "is pending deletion" not in error
    run_hint(app, error, "kept")
    assert app.kms.schedule_key_deletion(KeyId="kept", PendingWindowInDays=7)["PendingWindowInDays"] == 30


def test_every_key_has_the_default_policy_and_no_grant(app: AwsCaller):
    kms, key = app.kms, app.create_aws_key()
    policy = kms.get_key_policy(KeyId=key, PolicyName="default")["Policy"]
    (statement,) = json.loads(policy)["Statement"]
    assert (statement["Principal"], statement["Action"]) == (dict(AWS=f"arn:aws:iam::{app.account}:root"), "kms:*")
    assert kms.list_key_policies(KeyId=key)["PolicyNames"] == ["default"] and kms.list_grants(KeyId=key)["Grants"] == []
    for call, fields in ((kms.create_key, {}), (kms.put_key_policy, dict(KeyId=key))):
        call(Policy=json.dumps(json.loads(policy) | dict(Statement=statement | dict(Action=["kms:*"])), indent=2), **fields)
        for other in (policy.replace("Allow", "Deny"), policy.replace(app.account, "0" * 12), "{"):
            assert re.match("UnsupportedOperationException: .*claviger role grant", aws_refusal(call, Policy=other, **fields))


def test_bad_input_changes_nothing(app: AwsCaller):
    kms, fifty = app.kms, tags(*map(str, range(10, 60)))
    key = dict(KeyId=app.create_aws_key(Tags=fifty))
    bad_tags = tags("a", "a"), tags(""), tags("a" * 129), tags("a", value="v" * 257), tags("aws:a"), fifty + tags("a")
    for call, fields, expected in [
        *((kms.create_key, dict(Tags=bad), "TagException") for bad in bad_tags),
        (kms.tag_resource, dict(key, Tags=tags("10", "51st", value="new")), "TagException"),
        (kms.create_key, dict(Description="d" * 8193), "ValidationException"),
        (kms.update_key_description, dict(key, Description="d" * 8193), "ValidationException"),
        (kms.create_key, dict(KeySpec="HMAC_224", KeyUsage="GENERATE_VERIFY_MAC"), "ValidationException: KeySpec must be one of"),
        (kms.create_key, dict(KeySpec="HMAC_256", CustomerMasterKeySpec="HMAC_512"), "ValidationException: KeySpec differs"),
        (kms.create_key, dict(KeySpec="RSA_2048"), "ValidationException: KeyUsage"),
        (kms.create_key, dict(KeyUsage="SIGN_VERIFY"), "ValidationException: KeyUsage must be ENCRYPT_DECRYPT"),
        (kms.create_key, dict(Origin="EXTERNAL"), "UnsupportedOperationException: Origin"),
        (kms.create_key, dict(MultiRegion=True), "UnsupportedOperationException: MultiRegion"),
        *((kms.schedule_key_deletion, dict(key, PendingWindowInDays=days), "ValidationException") for days in (6, 31)),
        *((kms.enable_key_rotation, dict(key, RotationPeriodInDays=days), "ValidationException") for days in (89, 2561)),
        (kms.get_key_policy, dict(key, PolicyName="other"), "NotFoundException"),
        (kms.disable_key, dict(KeyId="absent"), "NotFoundException"),
    ]:
        assert aws_refusal(call, **fields).startswith(expected), fields
    app.admin("tenant", "set", "--keys", 1)
    assert aws_refusal(kms.create_key).startswith("LimitExceededException")
    assert len(kms.list_keys()["Keys"]) == 1 and kms.list_resource_tags(**key)["Tags"] == fifty


def test_a_retry_repeats_the_answer_but_not_the_change(app: AwsCaller):
    kms, answers = app.kms, []

    def lose_first_answer(response: tuple, attempts: int, **_: object) -> int | None:
        """Returns the seconds until botocore's next attempt."""
        answers.append(response[0].text)
        return 0 if attempts == 1 else None

    kms.meta.events.register_first("needs-retry.kms", lose_first_answer)
    keys = [app.create_aws_key(), app.create_aws_key(), app.create_aws_key(Description="text")]
    kms.create_alias(AliasName="alias/a", TargetKeyId=keys[0])
    kms.rotate_key_on_demand(KeyId=keys[0])
    assert len(answers) == 10 and answers[::2] == answers[1::2]
    assert sorted(key["KeyId"] for key in kms.list_keys()["Keys"]) == sorted(keys)
    assert len(kms.list_key_rotations(KeyId=keys[0])["Rotations"]) == 1

    kms.meta.events.register("before-send.kms", lambda request, **_: request.headers.__delitem__("amz-sdk-invocation-id"))
    app.create_aws_key()
    assert len(kms.list_keys()["Keys"]) == 5


def test_two_callers_with_one_invocation_id_get_two_keys(app: AwsCaller):
    other = app.add_caller("*=manage")
    for caller in (app, other):
        caller.kms.meta.events.register("before-send.kms", lambda request, **_: request.headers.update({"amz-sdk-invocation-id": "same"}))
    assert app.create_aws_key() == app.create_aws_key() != other.create_aws_key()
