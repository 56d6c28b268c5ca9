"""Ansible's collection amazon.aws, with the lines of docs/protocols/ansible.md."""

import pytest
from aws_pages import connect_product, describe_key
from claviger_tests.aws import isolated
from claviger_tests.manual_node import PRODUCTS, Cluster, cluster
from claviger_tests.node import ENVIRONMENT, run

PAGE, ANSIBLE, ALIAS = "protocols/ansible", PRODUCTS / "ansible", "alias/shop/orders"


def play(cluster: Cluster, playbook: str) -> str:
    (cluster.folder / "keys.yml").write_text(playbook)
    env = dict(PATH=f"{ANSIBLE}/bin:{ENVIRONMENT['PATH']}", PYTHONPATH=f"{ANSIBLE}:{ENVIRONMENT['PYTHONPATH']}", LANG="C.UTF-8")
    return run("bash", "-ec", cluster.read_block(PAGE, "Create a key", "sh"), env=cluster.product_variables() | env, cwd=cluster.folder)


def test_a_key_is_created_once_then_changed_and_deleted(cluster: Cluster):
    kms, playbook = connect_product(cluster, PAGE), cluster.read_block(PAGE, "Create a key", "yaml")
    output = play(cluster, playbook)
    key = describe_key(kms, ALIAS)
    assert f'"key_id": "{key["KeyId"]}"' in output
    assert (key["Description"], key["RotationDays"], key["Tags"]) == ("Orders", 365, dict(Team="Shop"))
    assert "changed=0" in play(cluster, playbook)

    play(cluster, playbook.replace("Orders", "Sales").replace("Team: Shop", "Owner: ada").replace("rotation: true", "rotation: false"))
    assert describe_key(kms, ALIAS) == key | dict(Description="Sales", RotationDays=None, Tags=dict(Owner="ada"))

    play(cluster, playbook.replace("present", "absent"))
    with pytest.raises(AssertionError, match="claviger key restore"):
        play(cluster, playbook)
    assert describe_key(kms, ALIAS)["KeyState"] == "PendingDeletion"


def test_existing_keys_are_found_by_their_names(cluster: Cluster):
    kms = connect_product(cluster, PAGE)
    cluster.admin("key", "create", "tenants/acme/keys/orders")
    cluster.admin("key", "create", "tenants/acme/keys/Release", "--algorithm", "ec_sign_p256_sha256")
    output = play(cluster, cluster.read_block(PAGE, "Create a key", "yaml").replace("shop/orders", "orders"))
    assert '"key_id": "Release"' in output
    assert describe_key(kms, "orders")["Tags"] == dict(Team="Shop")
    assert len(kms.list_keys()["Keys"]) == 2


def test_under_a_rotation_rule_a_play_changes_nothing_again_or_says_what_to_set(cluster: Cluster):
    kms, playbook = connect_product(cluster, PAGE), cluster.read_block(PAGE, "Create a key", "yaml")
    cluster.admin("key", "policy", "--max-rotation-period", 30)
    default = playbook.replace("enable_key_rotation: true", "")

    play(cluster, default)
    assert describe_key(kms, ALIAS)["RotationDays"] == 30
    assert "changed=0" in play(cluster, default)
    assert "changed=0" in play(cluster, playbook)

    with pytest.raises(AssertionError, match="max_rotation_period.*set enable_key_rotation to true"):
        play(cluster, playbook.replace("rotation: true", "rotation: false"))
    assert cluster.audit("--operation", "UpdateKey", "--refused").count("bad_request") == 1, "Ansible did not retry"
