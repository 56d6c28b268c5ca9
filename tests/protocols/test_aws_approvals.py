"""Changes through the AWS KMS API on a cluster whose custodians must approve them."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from claviger_tests.aws import create_manager, isolated, refusal
from claviger_tests.manual_node import ADMINISTRATOR, Cluster, wait_until
from claviger_tests.node import APP, run

CUSTODIANS = "ada", "ben", "cleo"


def run_as_custodians(cluster: Cluster, command: str) -> None:
    for name in CUSTODIANS[:2]:
        run("claviger", *f"{command} --private-file NAME.custodian".replace("NAME", name).split(), env=cluster.variables(name), cwd=cluster.folder)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    one = Cluster(tmp_path)
    one.aws_url = f"https://localhost:{one.token_aws}"
    one.config = re.sub("unseal = .*", f'tokens.aws = "127.0.0.1:{one.token_aws}"', one.config)
    for name in CUSTODIANS:
        uri = f"spiffe://example.org/claviger/custodian/{name}"
        one.shell(f"claviger cert issue --ca pki/callers --out {name} --uri {uri}; claviger custodian keygen --name {uri} --out .")
    with one.process:
        one.start(
            "operator", "init", "--threshold=2", "--few-spares", "--unproven-shares", "--no-approvals", f"--administrator={ADMINISTRATOR}",
            f"--out={tmp_path}/shares", *(f"--custodian={tmp_path}/{name}.custodian.pub" for name in CUSTODIANS),
        )
        run_as_custodians(one, "custodian offer shares/NAME.share")
        # A new cluster refuses capitals until it has raised its feature level.
        wait_until(lambda: one.admin("role", "grant", APP, "Probe=encrypt"))
        yield one


def test_a_listed_change_is_denied_and_names_the_command_that_makes_it(cluster: Cluster):
    app = create_manager(cluster)
    cluster.admin("approval", "policy", "--approvals=2", *(f"--operation={name}" for name in ("UpdateAlias", "UpdateKey", "DestroyKeyVersion")))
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
        command = re.fullmatch("AccessDeniedException: custodians must approve .*`claviger (.*)`", refusal(call, **fields))[1].split()
        with pytest.raises(AssertionError, match="approv") as waiting:
            cluster.admin(*command)
        assert not is_done(), command
        run_as_custodians(cluster, f"approval sign {re.search('[0-9a-f]{32}', str(waiting.value))[0]} --yes")
        cluster.admin(*command)
        assert is_done(), command
