"""Terraform's AWS provider, run by OpenTofu with the lines of docs/protocols/terraform-aws.md."""

import json

import pytest
from aws_pages import connect_product, describe_key
from botocore.client import BaseClient
from claviger_tests.aws import aws_refusal
from claviger_tests.manual_node import ManualNode
from installed import PRODUCTS
from opentofu import tofu

pytestmark = pytest.mark.usefixtures("isolated")

PAGE, PLUGINS, ALIAS = "protocols/terraform-aws", PRODUCTS / "provider/plugins", "alias/shop/orders"


@pytest.fixture
def kms(manual: ManualNode) -> BaseClient:
    client = connect_product(manual, PAGE)
    source = next(PLUGINS.glob("*/hashicorp/aws")).relative_to(PLUGINS)
    (manual.folder / "source.tf").write_text(f'terraform {{\n required_providers {{\n aws = {{ source = "{source}" }}\n }}\n}}\n')
    (manual.folder / "main.tf").write_text(manual.read_block(PAGE, "Declare a key", "hcl"))
    tofu(manual, "init", f"-plugin-dir={PLUGINS}")
    return client


def edit_config(manual: ManualNode, old: str, new: str) -> None:
    main = manual.folder / "main.tf"
    assert old in main.read_text()
    main.write_text(main.read_text().replace(old, new))


def test_a_key_is_created_changed_destroyed_and_created_again(manual: ManualNode, kms: BaseClient):
    manual.admin("key", "create", "tenants/acme/keys/shared")
    (manual.folder / "data.tf").write_text(manual.read_block(PAGE, "Read an existing key", "hcl"))
    tofu(manual, "apply", "-auto-approve")
    tofu(manual, "plan", "-detailed-exitcode")
    first = describe_key(kms, ALIAS)
    assert (first["Description"], first["RotationDays"], first["Tags"]) == ("Orders", 90, dict(Team="Shop", Stage="Trial"))
    assert json.loads(tofu(manual, "output", "-json", "shared")) == ["arn:aws:kms:eu-west-1:642715848562:key/shared"] * 2

    edit_config(manual, '"Orders"', '"Aufträge <&>"')
    edit_config(manual, "= 90", "= 180")
    edit_config(manual, 'Team = "Shop", Stage = "Trial"', 'Team = "Sales", "Cost center" = ""')
    tofu(manual, "apply", "-auto-approve")
    tofu(manual, "plan", "-detailed-exitcode")
    assert describe_key(kms, ALIAS) == first | dict(Description="Aufträge <&>", RotationDays=180, Tags={"Team": "Sales", "Cost center": ""})

    tofu(manual, "destroy", "-auto-approve")
    assert describe_key(kms, first["KeyId"])["KeyState"] == "PendingDeletion"
    assert aws_refusal(kms.describe_key, KeyId=ALIAS).startswith("NotFoundException")

    tofu(manual, "apply", "-auto-approve")
    second = describe_key(kms, ALIAS)
    assert second["Enabled"] and second["KeyId"] != first["KeyId"]


def test_the_alias_follows_a_replaced_key_and_a_disabled_key_stays_disabled(manual: ManualNode, kms: BaseClient):
    tofu(manual, "apply", "-auto-approve")
    first = describe_key(kms, ALIAS)
    tofu(manual, "apply", "-auto-approve", "-replace=aws_kms_key.orders")
    assert describe_key(kms, ALIAS)["KeyId"] != first["KeyId"]

    manual.admin("key", "disable", tofu(manual, "output", "-raw", "key"))
    with pytest.raises(AssertionError, match="AccessDeniedException.*claviger key enable"):
        tofu(manual, "apply", "-auto-approve")
    assert describe_key(kms, ALIAS)["KeyState"] == "Disabled"
    edit_config(manual, "description", "is_enabled = false\ndescription")
    tofu(manual, "plan", "-detailed-exitcode")


def test_the_default_policy_under_another_name_leaves_an_empty_plan(manual: ManualNode, kms: BaseClient):
    edit_config(manual, "description", "policy = data.aws_iam_policy_document.orders.json\ndescription")
    edit_config(manual, 'provider "aws" {}', """
        provider "aws" {}
        data "aws_caller_identity" "me" {}
        data "aws_iam_policy_document" "orders" {
          statement {
            sid       = "Default"
            actions   = ["kms:*"]
            resources = ["*"]
            principals {
              type        = "AWS"
              identifiers = ["arn:aws:iam::${data.aws_caller_identity.me.account_id}:root"]
            }
          }
        }
    """)
    tofu(manual, "apply", "-auto-approve")
    tofu(manual, "plan", "-detailed-exitcode")

    edit_config(manual, '"Default"', '"Renamed"')
    tofu(manual, "apply", "-auto-approve")
    tofu(manual, "plan", "-detailed-exitcode")


def test_a_policy_is_refused_with_a_hint(manual: ManualNode, kms: BaseClient):
    edit_config(manual, "description", 'policy = jsonencode({ Version = "2012-10-17", Statement = [] })\ndescription')
    with pytest.raises(AssertionError, match="claviger role grant"):
        tofu(manual, "apply", "-auto-approve")
    assert kms.list_keys()["Keys"] == []


def test_keys_and_aliases_are_created_concurrently_in_a_tenant_with_a_quota(manual: ManualNode, kms: BaseClient):
    manual.admin("tenant", "set", "acme", "--keys", 10)
    (manual.folder / "many.tf").write_text("""
        resource "aws_kms_key" "many" {
          count                    = 9
          customer_master_key_spec = element(["RSA_2048", "ECC_NIST_P521", "ECC_SECG_P256K1"], count.index)
          key_usage                = "SIGN_VERIFY"
        }
        resource "aws_kms_alias" "many" {
          count         = 9
          target_key_id = aws_kms_key.many[0].arn
        }
    """)
    tofu(manual, "apply", "-auto-approve")
    tofu(manual, "plan", "-detailed-exitcode")
    assert len(kms.list_keys()["Keys"]) == len(kms.list_aliases()["Aliases"]) == 10
    tofu(manual, "destroy", "-auto-approve")
    assert kms.list_aliases()["Aliases"] == []


def test_under_a_rotation_rule_a_plan_is_empty_or_its_apply_says_what_to_set(manual: ManualNode, kms: BaseClient):
    manual.admin("key", "policy", "--max-rotation-period", 30)
    with pytest.raises(AssertionError, match="max_rotation_period.*leave out rotation_period_in_days"):
        tofu(manual, "apply", "-auto-approve")

    edit_config(manual, "rotation_period_in_days = 90", "")
    tofu(manual, "apply", "-auto-approve")
    tofu(manual, "plan", "-detailed-exitcode")
    assert describe_key(kms, ALIAS)["RotationDays"] == 30

    (manual.folder / "plain.tf").write_text('resource "aws_kms_key" "plain" {}\n')
    tofu(manual, "apply", "-auto-approve")
    with pytest.raises(AssertionError, match="max_rotation_period.*set enable_key_rotation to true"):
        tofu(manual, "apply", "-auto-approve")
    assert manual.audit("--operation", "UpdateKey", "--refused").count("bad_request") == 2, "the provider did not retry"

    (manual.folder / "plain.tf").write_text('resource "aws_kms_key" "plain" { enable_key_rotation = true }\n')
    tofu(manual, "plan", "-detailed-exitcode")
    tofu(manual, "destroy", "-auto-approve")
