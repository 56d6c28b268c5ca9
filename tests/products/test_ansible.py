"""Ansible's collection amazon.aws, with the lines of docs/protocols/ansible.md."""

import pytest
from aws_pages import connect_product, describe_key
from claviger_tests import ENVIRONMENT, run
from claviger_tests.manual_node import ManualNode
from installed import PRODUCTS

pytestmark = pytest.mark.usefixtures("isolated")

PAGE, ANSIBLE, ALIAS = "protocols/ansible", PRODUCTS / "ansible", "alias/shop/orders"


def play(manual: ManualNode, playbook: str) -> str:
    (manual.folder / "keys.yml").write_text(playbook)
    env = dict(PATH=f"{ANSIBLE}/bin:{ENVIRONMENT['PATH']}", PYTHONPATH=f"{ANSIBLE}:{ENVIRONMENT['PYTHONPATH']}", LANG="C.UTF-8")
    return run("bash", "-ec", manual.read_block(PAGE, "Create a key", "sh"), env=manual.product_variables() | env, cwd=manual.folder)


def test_a_key_is_created_once_then_changed_and_deleted(manual: ManualNode):
    kms, playbook = connect_product(manual, PAGE), manual.read_block(PAGE, "Create a key", "yaml")
    output = play(manual, playbook)
    key = describe_key(kms, ALIAS)
    assert f'"key_id": "{key["KeyId"]}"' in output
    assert (key["Description"], key["RotationDays"], key["Tags"]) == ("Orders", 365, dict(Team="Shop"))
    assert "changed=0" in play(manual, playbook)

    play(manual, playbook.replace("Orders", "Sales").replace("Team: Shop", "Owner: ada").replace("rotation: true", "rotation: false"))
    assert describe_key(kms, ALIAS) == key | dict(Description="Sales", RotationDays=None, Tags=dict(Owner="ada"))

    play(manual, playbook.replace("present", "absent"))
    with pytest.raises(AssertionError, match="claviger key restore"):
        play(manual, playbook)
    assert describe_key(kms, ALIAS)["KeyState"] == "PendingDeletion"


def test_existing_keys_are_found_by_their_names(manual: ManualNode):
    kms = connect_product(manual, PAGE)
    manual.admin("key", "create", "tenants/acme/keys/orders")
    manual.admin("key", "create", "tenants/acme/keys/Release", "--algorithm", "ec_sign_p256_sha256")
    output = play(manual, manual.read_block(PAGE, "Create a key", "yaml").replace("shop/orders", "orders"))
    assert '"key_id": "Release"' in output
    assert describe_key(kms, "orders")["Tags"] == dict(Team="Shop")
    assert len(kms.list_keys()["Keys"]) == 2


def test_under_a_rotation_rule_a_play_changes_nothing_again_or_says_what_to_set(manual: ManualNode):
    kms, playbook = connect_product(manual, PAGE), manual.read_block(PAGE, "Create a key", "yaml")
    manual.admin("key", "policy", "--max-rotation-period", 30)
    default = playbook.replace("enable_key_rotation: true", "")

    play(manual, default)
    assert describe_key(kms, ALIAS)["RotationDays"] == 30
    assert "changed=0" in play(manual, default)
    assert "changed=0" in play(manual, playbook)

    with pytest.raises(AssertionError, match="max_rotation_period.*set enable_key_rotation to true"):
        play(manual, playbook.replace("rotation: true", "rotation: false"))
    assert manual.audit("--operation", "UpdateKey", "--refused").count("bad_request") == 1, "Ansible did not retry"
