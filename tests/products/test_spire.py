"""SPIRE's key manager aws_kms, with the lines of docs/protocols/spire.md."""

import base64
import contextlib
import json
from collections.abc import Iterator

import pytest
from aws_pages import connect_product, describe_key
from claviger_tests import running, wait_until
from claviger_tests.manual_node import ManualNode
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from installed import PRODUCTS

pytestmark = pytest.mark.usefixtures("isolated")

PAGE, ALIAS = "protocols/spire", "alias/SPIRE_SERVER/example_org/server-1/x509-CA-A"


@contextlib.contextmanager
def key_manager(manual: ManualNode, *new_key_type: str) -> Iterator[bytes]:
    """Starts the plugin, checks its signature, and yields its public key."""
    (manual.folder / "server.conf").write_text(manual.read_block(PAGE, "Configure the server", "hcl"))
    log, command = manual.folder / "spire.log", (PRODUCTS / "signers/spire", "server.conf", *new_key_type)
    log.unlink(missing_ok=True)
    with running(log, lambda: log.read_text().endswith("}"), *command, env=manual.product_variables()):
        printed = {name: base64.b64decode(value) for name, value in json.loads(log.read_text().splitlines()[-1]).items()}
        key = serialization.load_der_public_key(printed["public_key"])
        scheme = [padding.PKCS1v15(), hashes.SHA256()] if isinstance(key, rsa.RSAPublicKey) else [ec.ECDSA(hashes.SHA256())]
        key.verify(printed["signature"], b"svid", *scheme)
        yield printed["public_key"]
    assert "[ERROR]" not in log.read_text()


@pytest.mark.parametrize("key_type", ["EC_P256", "RSA_2048"])
def test_the_plugin_finds_its_key_after_a_restart_and_replaces_it(manual: ManualNode, key_type: str):
    kms = connect_product(manual, PAGE)
    with key_manager(manual, key_type) as first:
        first_id = describe_key(kms, ALIAS)["KeyId"]
    manual.restart()
    with key_manager(manual) as found:
        assert found == first
    with key_manager(manual, key_type) as second:
        assert first != second == kms.get_public_key(KeyId=ALIAS)["PublicKey"]
        wait_until("SPIRE deletes its first key", lambda: describe_key(kms, first_id)["KeyState"] == "PendingDeletion", seconds=60)


def test_a_key_in_use_does_not_look_abandoned(manual: ManualNode):
    """SPIRE deletes a key whose alias is stale or missing. Its timers run for hours, so boto3 makes their calls here."""
    kms = connect_product(manual, PAGE)
    with key_manager(manual, "EC_P256"):
        arn = describe_key(kms, ALIAS)["Arn"]
    (before,) = kms.list_aliases(Limit=100)["Aliases"]
    kms.update_alias(AliasName=ALIAS, TargetKeyId=arn)
    (after,) = kms.list_aliases(Limit=100)["Aliases"]
    assert after["LastUpdatedDate"] > before["LastUpdatedDate"]

    # Only one of the two aliases can be on the first page of the tenant's list.
    other = kms.create_key()["KeyMetadata"]["Arn"]
    kms.create_alias(AliasName="alias/other", TargetKeyId=other)
    for key, name in ((arn, ALIAS), (other, "alias/other")):
        assert [alias["AliasName"] for alias in kms.list_aliases(KeyId=key, Limit=1)["Aliases"]] == [name]
