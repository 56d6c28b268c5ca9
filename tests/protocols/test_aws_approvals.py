"""Changes through the AWS KMS API on a cluster whose custodians must approve them."""

import re

import pytest
from claviger_tests import Member
from claviger_tests.aws import aws_refusal, create_manager

pytestmark = pytest.mark.usefixtures("isolated")


def test_a_listed_change_is_denied_and_names_the_command_that_makes_it(member: Member):
    app = create_manager(member)
    member.admin("approval", "policy", "--approvals=2", *(f"--operation={name}" for name in ("UpdateAlias", "UpdateKey", "DestroyKeyVersion")))
    kms, old, new = app.kms, app.create_aws_key(), app.create_aws_key(Description="text")
    kms.create_alias(AliasName="alias/a", TargetKeyId=old)
    kms.rotate_key_on_demand(KeyId=old)
    kms.update_key_description(KeyId=old, Description="text")
    kms.disable_key(KeyId=old)
    rotation_days = lambda: kms.get_key_rotation_status(KeyId=new).get("RotationPeriodInDays")
    for call, fields, is_done in [
        (kms.update_alias, dict(AliasName="alias/a", TargetKeyId=new), lambda: app.describe("alias/a")["KeyId"] == new),
        (kms.delete_alias, dict(AliasName="alias/a"), lambda: not kms.list_aliases()["Aliases"]),
        (kms.enable_key_rotation, dict(KeyId=new), lambda: rotation_days() == 365),
        (kms.disable_key_rotation, dict(KeyId=new), lambda: rotation_days() is None),
        (kms.schedule_key_deletion, dict(KeyId=old), lambda: app.describe(old)["KeyState"] == "PendingDeletion"),
    ]:
        command = re.fullmatch("AccessDeniedException: custodians must approve .*`claviger (.*)`", aws_refusal(call, **fields))[1].split()
        request = member.request_approval(*command)
        assert not is_done(), command
        member.approve(request)
        member.admin(*command)
        assert is_done(), command
