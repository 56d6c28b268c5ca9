"""Other wordings of the default key policy are read back as they were sent."""

import json
from pathlib import Path

import pytest
from claviger_tests import TOP, DevelopmentNode, Node, run
from claviger_tests.aws import AwsCaller, aws_refusal, create_manager

pytestmark = pytest.mark.usefixtures("isolated")


@pytest.fixture
def app(node: Node) -> AwsCaller:
    return create_manager(node)


def statement(app: AwsCaller, **fields: object) -> dict:
    return dict(Effect="Allow", Principal=dict(AWS=f"arn:aws:iam::{app.account}:root"), Action="kms:*", Resource="*") | fields


def policy(*statements: dict, **fields: object) -> str:
    return json.dumps(dict(Version="2012-10-17", Statement=statements) | fields, indent=1)


def read_policy(app: AwsCaller, key: str) -> str:
    return app.kms.get_key_policy(KeyId=key, PolicyName="default")["Policy"]


def test_each_wording_is_read_back(app: AwsCaller):
    key = app.create_aws_key()

    for text in (
        policy(statement(app, Sid="Default")),
        policy(statement(app), Id="Aufträge"),
        policy(statement(app, Principal=dict(AWS=[app.account]))),
        policy(statement(app, Sid="Default"), statement(app, Sid="KeyOwner", Action=["kms:*"])),
        json.dumps(dict(Statement=statement(app, Sid=""))),
        read_policy(app, key),
    ):
        assert read_policy(app, app.create_aws_key(Policy=text)) == text

        app.kms.put_key_policy(KeyId=key, Policy=text)
        assert read_policy(app, key) == text


def test_the_wording_is_no_tag_and_survives_other_changes(app: AwsCaller):
    text = policy(statement(app, Sid="Default"))
    tags = [dict(TagKey=str(number), TagValue="") for number in range(10, 60)]
    key = app.create_aws_key(Policy=text, Tags=tags)
    assert app.kms.list_resource_tags(KeyId=key)["Tags"] == tags

    app.kms.create_alias(AliasName="alias/orders", TargetKeyId=key)
    app.kms.rotate_key_on_demand(KeyId=key)
    app.admin("key", "update", key, "--description", "Orders", "--remove-tag", "10")

    assert read_policy(app, key) == text


def test_a_policy_with_another_meaning_is_refused(app: AwsCaller):
    key = app.create_aws_key()
    differences = dict(Effect="Deny", Action="kms:Decrypt", Principal="*", Resource=app.arn(key), Condition={}, NotAction="kms:Sign", Sid={})
    others = [statement(app, **{name: value}) for name, value in differences.items()]
    mixed = [policy(statement(app), other) for other in others]

    for text in (*map(policy, others), *mixed, policy(), policy(statement(app), Condition={}), "{}", ""):
        assert "claviger role grant" in aws_refusal(app.kms.create_key, Policy=text)
        assert "claviger role grant" in aws_refusal(app.kms.put_key_policy, KeyId=key, Policy=text)
    assert "32,768" in aws_refusal(app.kms.create_key, Policy=policy(statement(app), Id="i" * 32768))

    assert len(app.kms.list_keys()["Keys"]) == 1


def test_only_a_new_wording_needs_the_right_to_manage(app: AwsCaller):
    key = app.create_aws_key()
    user = app.add_caller("*=encrypt")

    user.kms.put_key_policy(KeyId=key, Policy=read_policy(user, key))
    assert aws_refusal(user.kms.put_key_policy, KeyId=key, Policy=policy(statement(app))).startswith("AccessDeniedException")


def test_a_stored_wording_still_opens(tmp_path: Path):
    run("tar", "-xzf", TOP / "tests/compat/format-5/aws-policy.tar.gz", cwd=tmp_path)
    node = DevelopmentNode(tmp_path)

    with node.started():
        app = AwsCaller(node, "default")
        assert read_policy(app, "orders") == (tmp_path / "policy.json").read_text()
        assert app.describe("alias/shop/orders")["Description"] == "Orders"
