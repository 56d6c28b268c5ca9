"""A tenant's way from the old server to a node: shared, finished, and back. tests/products/test_vault.py does the same with Vault."""

from pathlib import Path

import pytest
from claviger_tests import APP, DevelopmentNode, Member, Node, refusal, wait_until
from claviger_tests.customers import move_customers_there_and_back
from claviger_tests.openbao import OldServer, Refused, Transit, connect_to_node, end_sharing, start_old_server
from claviger_tests.transit_values import CARD

ADVICE = "old server.*import-transit"


def test_a_program_with_a_key_per_customer_moves_there_and_back(member: Member, tmp_path: Path):
    (tmp_path / "old").mkdir()
    with start_old_server(tmp_path / "old", raft=True) as old:
        move_customers_there_and_back(member, old)
    assert (member.cluster.folder / "old.snapshot").stat().st_size > 0


def test_no_path_rotates_a_shared_key(old: OldServer, node: Node, source: Transit, tenant: str):
    target = connect_to_node(node, tenant)
    key = lambda *words: node.admin("key", *words, "--tenant", tenant)
    source.create("orders")
    source.create("releases", type="ed25519")
    target.post("keys/own")
    assert old.run_import(node, tenant, "--yes").returncode == 0
    assert target.post("keys/own/rotate")["latest_version"] == 2, "the old server has never had this key"

    commands = [
        ("rotate", "orders"), ("rotate", "orders", "--force"), ("update", "orders", "--rotate-every", 30),
        ("rotate", "releases"), ("prepare", "releases"),
    ]
    for words in commands:
        assert "shared with the old server" in refusal(key, *words), words
    assert "shared with the old server" in refusal(node.app, "key", "rotate", "orders", "--tenant", tenant)
    for path, fields in ("orders/rotate", {}), ("releases/rotate", {}), ("orders/config", dict(auto_rotate_period="720h")):
        with pytest.raises(Refused, match=f"400.*{ADVICE}"):
            target.post(f"keys/{path}", **fields)

    # The refusal's advice.
    source.post("keys/orders/rotate")
    old.import_keys(node, tenant, "--yes")
    ciphertext = target.post("encrypt/orders", plaintext=CARD)["ciphertext"]
    assert ciphertext.startswith("vault:v2:")
    assert source.post("decrypt/orders", ciphertext=ciphertext)["plaintext"] == CARD

    # Only an administrator ends the mark, and a later import does not bring it back.
    assert "denied" in refusal(node.app, "key", "policy", "--tenant", tenant, "--shared-with-old-server=false")
    end_sharing(node, tenant)
    old.import_keys(node, tenant, "--yes")
    for words in commands:
        key(*words)


def test_a_schedule_pauses_while_the_tenant_is_shared_again(tmp_path: Path):
    node = DevelopmentNode(tmp_path)
    with node.started("--short-periods"):
        node.admin("role", "grant", APP, "tenants/transit/keys/*=manage")
        end_sharing(node, "transit")
        connect_to_node(node, "transit").post("keys/orders", auto_rotate_period="1s")
        node.admin("key", "policy", "--tenant", "transit", "--shared-with-old-server")

        read_version = lambda name: node.manage_key("get", name, "--tenant", "transit")["primary_version"]
        before = read_version("orders")
        node.admin("key", "create", "clock", "--tenant", "transit", "--rotate-every", "1s")
        wait_until("another key has rotated twice", lambda: read_version("clock") > 2)
        assert read_version("orders") == before

        end_sharing(node, "transit")
        wait_until("the key rotates again", lambda: read_version("orders") > before)
