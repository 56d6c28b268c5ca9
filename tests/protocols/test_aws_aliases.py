"""Aliases, with boto3 and `claviger key alias`: what they point to, who may change them, and how they are listed."""

import json

import hvac
import pytest
from claviger_tests import APP, Node
from claviger_tests.aws import AwsCaller, aws_refusal, create_manager
from hvac.api.secrets_engines import Transit

pytestmark = pytest.mark.usefixtures("isolated")

ALIAS = "alias/Shop/orders"
SIGNER = dict(KeySpec="ECC_NIST_P256", KeyUsage="SIGN_VERIFY")


@pytest.fixture
def app(node: Node) -> AwsCaller:
    return create_manager(node)


@pytest.fixture
def key(app: AwsCaller) -> str:
    """The key that ALIAS points to."""
    made = app.create_aws_key()
    app.kms.create_alias(AliasName=ALIAS, TargetKeyId=made)
    return made


def connect_transit(app: AwsCaller) -> Transit:
    return hvac.Client(app.node.token_url, token=f"claviger_{app.id}_{app.secret}", verify=app.node.ca).secrets.transit


def list_targets(app: AwsCaller, **fields: object) -> list[tuple[str, str]]:
    return sorted((alias["AliasName"], alias["TargetKeyId"]) for alias in app.list_all("list_aliases", "Aliases", **fields))


def test_an_alias_moves_and_old_ciphertexts_keep_their_key(app: AwsCaller, key: str):
    kms, new = app.kms, app.create_aws_key()
    (listed,) = kms.list_aliases()["Aliases"]
    assert listed["AliasArn"] == f"arn:aws:kms:eu-west-1:{app.account}:{ALIAS}"
    blob = kms.encrypt(KeyId=listed["AliasArn"], Plaintext=b"text")["CiphertextBlob"]
    assert kms.decrypt(KeyId=ALIAS, CiphertextBlob=blob)["KeyId"] == app.arn(key)

    kms.update_alias(AliasName=ALIAS, TargetKeyId=app.arn(new))
    assert kms.generate_data_key(KeyId=ALIAS, KeySpec="AES_256")["KeyId"] == app.arn(new)
    assert aws_refusal(kms.decrypt, KeyId=ALIAS, CiphertextBlob=blob).startswith("IncorrectKeyException")
    assert kms.re_encrypt(CiphertextBlob=blob, SourceKeyId=key, DestinationKeyId=ALIAS)["KeyId"] == app.arn(new)
    assert (list_targets(app, KeyId=key), list_targets(app, KeyId=new)) == ([], [(ALIAS, new)])

    kms.schedule_key_deletion(KeyId=new)
    assert list_targets(app) == [(ALIAS, new)]
    kms.update_alias(AliasName=ALIAS, TargetKeyId=key)
    kms.delete_alias(AliasName=ALIAS)
    assert aws_refusal(kms.describe_key, KeyId=ALIAS).startswith("NotFoundException") and list_targets(app, KeyId=key) == []
    assert kms.decrypt(KeyId=key, CiphertextBlob=blob)["Plaintext"] == b"text"


def test_an_alias_gives_no_right_and_does_not_reveal_its_key(app: AwsCaller, key: str):
    for name in ("alias/Shop", "alias/other", "alias/other/orders"):
        app.kms.create_alias(AliasName=name, TargetKeyId=key)
    by_key, by_name = app.add_caller(f"{key}=encrypt"), app.add_caller("Shop*=encrypt")
    blob = by_key.kms.encrypt(KeyId=ALIAS, Plaintext=b"text")["CiphertextBlob"]
    assert aws_refusal(by_key.kms.decrypt, KeyId=ALIAS, CiphertextBlob=blob).startswith("AccessDeniedException")
    assert len(list_targets(by_key)) == 4 and list_targets(by_name) == []

    encrypt = lambda name: aws_refusal(by_name.kms.encrypt, KeyId=f"alias/{name}", Plaintext=b"text")
    for name in ("Shop", "Shop/orders", "other", "other/orders"):
        assert encrypt(name).startswith("AccessDeniedException") and key not in encrypt(name), name
    for suffix in ("", "/orders"):
        assert encrypt(f"Shopping{suffix}").startswith("NotFoundException")
        assert encrypt(f"absent{suffix}") == encrypt(f"other{suffix}").replace("/other", "/absent")


def test_keys_and_aliases_share_their_names(app: AwsCaller, key: str):
    kms = app.kms
    app.create_key("Named")
    kms.create_alias(AliasName="alias/taken", TargetKeyId=key)
    for name in ("Named", "taken", key):
        assert aws_refusal(kms.create_alias, AliasName=f"alias/{name}", TargetKeyId=key).startswith("AlreadyExistsException")
    assert aws_refusal(kms.update_alias, AliasName="alias/Named", TargetKeyId=key).startswith("ValidationException")
    assert aws_refusal(kms.delete_alias, AliasName="alias/Named").startswith("ValidationException")
    assert list_targets(app) == [("alias/Named", "Named"), (ALIAS, key), ("alias/taken", key)]

    with pytest.raises(AssertionError, match="already"):
        app.create_key("taken")
    transit = connect_transit(app)
    for call, arguments, expected in ((transit.create_key, (), "alias"), (transit.encrypt_data, ("aGk=",), "no key")):
        with pytest.raises(hvac.exceptions.InvalidRequest, match=expected):
            call("taken", *arguments, mount_point=app.tenant)
    assert aws_refusal(kms.describe_key, KeyId="taken").startswith("NotFoundException") and app.describe("alias/taken")["KeyId"] == key
    kms.delete_alias(AliasName="alias/taken")
    app.create_key("taken")
    assert app.describe("alias/taken")["KeyId"] == "taken"


def test_the_longest_names_work(app: AwsCaller):
    name, alias = "Key.".ljust(128, "k"), "alias/" + "_A/-".ljust(250, "a")
    app.create_key(name)
    app.kms.create_alias(AliasName=alias, TargetKeyId=name)
    kms = app.add_caller(f"{name}=encrypt,decrypt").kms
    for given in (name, f"alias/{name}", app.arn(name), alias):
        blob = kms.encrypt(KeyId=given, Plaintext=bytes(4096))["CiphertextBlob"]
        assert kms.decrypt(CiphertextBlob=blob)["KeyId"] == app.arn(name)
    app.kms.delete_alias(AliasName=alias)
    assert alias.replace("alias/", "aliases/") in json.dumps(app.admin("audit", "search", "--key", name, "--operation", "DeleteAlias"))


def test_changes_need_manage_on_all_keys(app: AwsCaller, key: str):
    narrow, wide = app.add_caller("Shop*=manage 0000*=manage *=encrypt,decrypt"), app.add_caller("*=manage")
    for call, fields in dict(update_alias=dict(TargetKeyId=key), delete_alias={}, create_alias=dict(TargetKeyId=key)).items():
        assert aws_refusal(getattr(narrow.kms, call), AliasName=ALIAS, **fields).startswith("AccessDeniedException"), call
        getattr(wide.kms, call)(AliasName=ALIAS, **fields)


@pytest.mark.parametrize("right, spec", [("decrypt", {}), ("sign", SIGNER)])
def test_a_program_cannot_redirect_others_to_its_own_key(app: AwsCaller, right: str, spec: dict):
    own, other = app.create_aws_key(**spec), app.create_aws_key(**spec)
    kms = app.add_caller(f"*=manage {own}={right} {other}=encrypt,verify").kms
    for call in (kms.create_alias, kms.update_alias):
        assert aws_refusal(call, AliasName=ALIAS, TargetKeyId=own).startswith("AccessDeniedException")
        call(AliasName=ALIAS, TargetKeyId=other)
    app.kms.update_alias(AliasName=ALIAS, TargetKeyId=own)


def test_a_program_cannot_capture_a_deleted_alias_with_a_new_key(app: AwsCaller, key: str):
    app.kms.create_alias(AliasName="alias/orders", TargetKeyId=key)
    app.kms.delete_alias(AliasName="alias/orders")
    for grants in ("orders*=manage", "*=manage orders*=decrypt"):
        with pytest.raises(hvac.exceptions.InvalidRequest, match="alias"):
            connect_transit(app.add_caller(grants)).create_key("orders", mount_point=app.tenant)
    connect_transit(app).create_key("orders", mount_point=app.tenant)


def test_uses_are_audited_under_the_key_and_changes_under_the_alias(node: Node, app: AwsCaller, key: str):
    new, alias, keys = app.create_aws_key(), f"tenants/{app.tenant}/aliases/Shop/orders", f"tenants/{app.tenant}/keys/"
    app.kms.encrypt(KeyId=ALIAS, Plaintext=b"text")
    app.kms.update_alias(AliasName=ALIAS, TargetKeyId=new)
    app.kms.delete_alias(AliasName=ALIAS)
    for name, operation, words in [
        (keys + key, "Encrypt", (keys + key, APP)),
        (alias, "CreateAlias", (alias, f"to {keys}{key}")),
        (alias, "UpdateAlias", (alias, f"from {keys}{key}", f"to {keys}{new}")),
        (keys + key, "UpdateAlias", (alias, f"from {keys}{key}")),
        (keys + new, "UpdateAlias", (alias, f"to {keys}{new}")),
        (alias, "DeleteAlias", (alias, f"from {keys}{new}")),
    ]:
        records = node.audit("--key", name, "--operation", operation, "--output", "csv")
        assert all(word in records for word in words), records


def test_a_denied_use_is_audited_under_the_key(app: AwsCaller, key: str):
    assert "a grant on the key that the alias names" in aws_refusal(app.add_caller("other=encrypt").kms.encrypt, KeyId=ALIAS, Plaintext=b"text")
    assert ",denied," in app.node.audit("--key", key, "--tenant", app.tenant, "--output", "csv")


def test_an_update_to_the_same_key_advances_the_date(app: AwsCaller, key: str):
    """SPIRE deletes keys whose alias has an old date."""
    (before,) = app.kms.list_aliases()["Aliases"]
    app.kms.update_alias(AliasName=ALIAS, TargetKeyId=key)
    (after,) = app.kms.list_aliases(KeyId=key)["Aliases"]
    assert after.pop("LastUpdatedDate") > before.pop("LastUpdatedDate") and after == before


def test_pages_list_each_alias_once_and_a_key_has_up_to_fifty(app: AwsCaller, key: str):
    kms, crowded = app.kms, app.create_aws_key()
    fifty = [(f"alias/n/{n:02}", crowded) for n in range(50)]
    for name, _ in fifty:
        kms.create_alias(AliasName=name, TargetKeyId=crowded)
    assert aws_refusal(kms.create_alias, AliasName="alias/n/50", TargetKeyId=crowded).startswith("LimitExceededException")
    assert aws_refusal(kms.update_alias, AliasName=ALIAS, TargetKeyId=crowded).startswith("LimitExceededException")
    kms.update_alias(AliasName="alias/n/00", TargetKeyId=crowded)
    for name in "xy":
        app.create_key(name)
    for limit in (7, 50, 51, 52, 100):
        assert list_targets(app, Limit=limit) == [(ALIAS, key), *fifty, ("alias/x", "x"), ("alias/y", "y")]
        assert list_targets(app, KeyId=crowded, Limit=limit) == fifty
    # SPIRE deletes a key if this page is empty.
    for target in (key, crowded, "x"):
        assert [alias["TargetKeyId"] for alias in kms.list_aliases(KeyId=app.arn(target), Limit=1)["Aliases"]] == [target]


def test_bad_input_changes_nothing(node: Node, app: AwsCaller, key: str):
    kms, other, deleted = app.kms, create_manager(node), app.create_aws_key()
    other.admin("role", "grant", f"{APP}-{app.tenant}", "*=manage")
    kms.schedule_key_deletion(KeyId=deleted)
    for name in ("orders", "alias/", "alias/a.b", "alias/a b", "alias/é", "alias/aws/s3", "alias/" + "a" * 251):
        assert aws_refusal(kms.create_alias, AliasName=name, TargetKeyId=key).startswith("InvalidAliasNameException"), name
    for target, expected in {
        ALIAS: "ValidationException: TargetKeyId", other.arn(other.create_aws_key()): "ValidationException: TargetKeyId",
        "absent": "NotFoundException", deleted: "KMSInvalidStateException: the key is pending deletion",
    }.items():
        assert aws_refusal(kms.create_alias, AliasName="alias/new", TargetKeyId=target).startswith(expected)
        assert aws_refusal(kms.update_alias, AliasName=ALIAS, TargetKeyId=target).startswith(expected)
    assert aws_refusal(kms.update_alias, AliasName=ALIAS, TargetKeyId=app.create_aws_key(**SIGNER)).startswith("ValidationException")
    assert aws_refusal(kms.update_alias, AliasName=ALIAS.lower(), TargetKeyId=key).startswith("NotFoundException")
    assert aws_refusal(other.kms.delete_alias, AliasName=ALIAS).startswith("NotFoundException")
    assert list_targets(app) == [(ALIAS, key)]


def test_the_command_line_has_the_same_aliases(app: AwsCaller, key: str):
    named, full = app.create_key("named"), f"tenants/{app.tenant}/aliases/Shop/orders"
    app.admin("key", "alias", "create", "a/b", key)
    app.admin("key", "alias", "update", ALIAS, "named")
    assert list_targets(app) == [(ALIAS, "named"), ("alias/a/b", key), ("alias/named", "named")]
    app.node.admin("key", "alias", "delete", f"tenants/{app.tenant}/aliases/a/b")
    assert [(alias["name"], alias["key"]) for alias in app.admin("key", "alias", "list")["aliases"]] == [(full, named)]
    assert app.admin("key", "get", "named")["annotations"]["aliases"] == ["Shop/orders"]
    for words, expected in {
        f"update {full} tenants/other/keys/named": "same tenant", "create aws/s3 named": "not starting with aws/", "delete a/b": "key alias list",
    }.items():
        with pytest.raises(AssertionError, match=expected):
            app.admin("key", "alias", *words.split())
