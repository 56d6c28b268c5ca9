"""Slow tests of keys in an HSM: a second region, restores, damaged objects, approvals and large RSA keys."""

import re

import pytest
from claviger_tests import P256, new_key_name, read_reason, refusal, run, wait_until
from claviger_tests.hsm import HSM_AWAY, HsmCluster, HsmMember, get_object_id
from claviger_tests.softhsm import Token


def test_a_second_region_signs_after_the_token_was_copied(cluster: HsmCluster):
    near, *_ = cluster.start_with_tokens()
    key = near.create_key()
    far = HsmMember(cluster, 4, Token(cluster.folder / "far", copy_of=cluster.token))
    far.settings["node.location"] = "far"
    far.join(near)
    far.wait_for_missing_versions(0)
    assert far.check_signature(key["name"]) == 1

    # A learner that lacks a new version does not prevent it, but reports it.
    near.manage_key("prepare", key["name"])
    assert re.search(r"some members cannot use.*\[4\]", near.log.read_text())
    far.wait_for_missing_versions(1)
    assert "node 4" in near.inspect("operator", "status").stdout
    assert "1, 2, 3; the nodes must share one token" in refusal(far.create_key)
    far.token.copy_missing_objects(cluster.token)
    far.wait_for_missing_versions(0)
    near.manage_key("rotate", key["name"])
    assert far.check_signature(key["name"]) == 2


def test_a_restored_cluster_signs_and_attaches_a_newer_key(cluster: HsmCluster):
    old, *_ = cluster.start_with_tokens()
    key, snapshot, public_key = old.create_key(), cluster.folder / "saved.snapshot", cluster.folder / "newer.pem"
    stale_backup = Token(cluster.folder / "backup", copy_of=cluster.token)
    late = old.create_key()
    old.admin("operator", "snapshot", "save", "--out", snapshot)
    newer = old.create_key()
    public_keys = {one["name"]: old.app("key", "public", one["name"])["pem"] for one in (key, late, newer)}
    next_id = get_object_id(old.manage_key("prepare", key["name"]), 2)
    old.manage_key("rotate", key["name"])
    rotated_public_key = old.app("key", "public", key["name"])["pem"]
    for node in cluster.nodes:
        node.kill()

    survivor = HsmMember(cluster, 4, stale_backup)
    survivor.restore(snapshot, [*cluster.nodes, survivor])
    survivor.check_signature(key["name"])
    survivor.wait_for_missing_versions(1)
    assert survivor.try_sign(late["name"]) == HSM_AWAY
    stale_backup.copy_missing_objects(cluster.token)
    survivor.wait_for_missing_versions(0)

    assert refusal(survivor.admin, "key", "get", newer["name"]).startswith("not_found")
    public_key.write_text(public_keys[newer["name"]])
    survivor.admin("key", "attach", newer["name"], "--hsm-id", get_object_id(newer), "--algorithm", P256, "--public-key", public_key)
    for name, pem in public_keys.items():
        survivor.check_signature(name)
        assert survivor.app("key", "public", name)["pem"] == pem

    survivor.manage_key("attach", key["name"], "--hsm-id", next_id, "--algorithm", P256, "--version", 2)
    survivor.manage_key("rotate", key["name"])
    assert survivor.check_signature(key["name"]) == 2
    cluster.verify(rotated_public_key, (cluster.folder / "signature").read_bytes())


def test_a_rehearsal_signs_with_a_copy_of_the_token(cluster: HsmCluster):
    real, *_ = cluster.start_with_tokens()
    name, snapshot = real.create_key()["name"], cluster.folder / "saved.snapshot"
    real.admin("operator", "snapshot", "save", "--out", snapshot)
    copy = HsmMember(cluster, 9, Token(cluster.folder / "backup", copy_of=cluster.token))
    copy.peer_ca = "rehearsal"
    run("claviger", "cert", "create-ca", "--out", cluster.folder / copy.peer_ca)
    copy.restore(snapshot, [copy], "--rehearsal")
    copy.wait_for_missing_versions(0)
    copy.check_signature(name)
    cluster.verify(real.app("key", "public", name)["pem"], (cluster.folder / "signature").read_bytes())
    real.check_signature(name)


@pytest.mark.parametrize("damage, logged", [("doubled", "several keys"), ("replaced", "another key under this ID")])
def test_a_damaged_object_is_reported_until_it_is_repaired(cluster: HsmCluster, damage: str, logged: str):
    node, other, _ = cluster.start_with_tokens()
    key = node.create_key()
    name, id = key["name"], get_object_id(key)
    node.token = Token(cluster.folder / "own", copy_of=cluster.token)
    if damage == "replaced":
        node.token.delete_key(id)
    node.token.add_key(id)
    node.restart()
    wait_until("the node has logged in", lambda: node.read_metric("hsm_up") == 1)
    assert node.try_sign(name) == HSM_AWAY
    assert logged in node.log.read_text()
    node.check_signature(name, "--addr", f"{node.address};{other.address}")
    node.wait_for_missing_versions(1)
    assert (node.read_health(hsm=True), node.read_health(hsm=False)) == ([False] * 3, [True] * 3)
    assert other.read_reports() == dict(members=[1, 0, 0], status=["1"], doctor=["1"], report="missing")

    node.token.delete_key(id)
    node.token.copy_missing_objects(cluster.token)
    node.wait_for_missing_versions(0)
    node.check_signature(name)
    assert node.read_health(hsm=True) == [True] * 3


def test_a_node_looks_for_its_keys_again_after_an_outage(cluster: HsmCluster):
    (node,) = cluster.start_with_tokens([cluster.token])
    kept, aes = node.create_key()["name"], node.manage_key("create", new_key_name())["name"]
    backup = Token(cluster.folder / "backup", copy_of=cluster.token)
    node.create_key()
    (folder,) = cluster.token.objects.iterdir()
    folder.rename(cluster.folder / "unplugged")
    wait_until("the node notices", lambda: (node.read_metric("hsm_up"), node.read_metric("hsm_keys_missing")) == (0, None))
    assert (node.try_sign(kept), read_reason(node.start_call("Encrypt", aes))) == (HSM_AWAY, "ok")
    assert (node.read_health(hsm=True), node.read_health(hsm=False)) == ([False] * 3, [True] * 3)
    assert node.read_reports()["report"] == "missing"
    (backup.objects / folder.name).rename(folder)
    node.wait_for_missing_versions(1)
    node.check_signature(kept)


def test_a_key_whose_object_is_lost_can_be_rotated(cluster: HsmCluster):
    node, *_ = cluster.start_with_tokens()
    key = node.create_key()
    node.check_signature(key["name"])
    cluster.token.delete_key(get_object_id(key))
    assert node.try_sign(key["name"]) == HSM_AWAY
    node.manage_key("prepare", key["name"])
    node.manage_key("rotate", key["name"])
    node.app("verify", "--key", key["name"], "--version", 1, "--signature", cluster.folder / "signature", cluster.data_file)
    assert node.check_signature(key["name"]) == 2


def test_a_node_without_an_hsm_verifies_but_does_not_sign(cluster: HsmCluster):
    node, _, without = cluster.start_with_tokens([cluster.token, cluster.token, None])
    name = node.create_key()["name"]
    node.check_signature(name)
    without.app("verify", "--key", name, "--signature", cluster.folder / "signature", cluster.data_file)
    assert without.app("key", "public", name)["pem"] == node.app("key", "public", name)["pem"]
    assert without.try_sign(name) == HSM_AWAY
    without.wait_for_missing_versions(1)


def test_a_rotation_is_refused_while_the_next_object_is_gone(cluster: HsmCluster):
    node, *_ = cluster.start_with_tokens()
    name = node.create_key()["name"]
    id = get_object_id(node.manage_key("prepare", name), 2)
    backup = Token(cluster.folder / "backup", copy_of=cluster.token)
    cluster.token.delete_key(id)
    assert refusal(node.admin, "key", "rotate", name).startswith("bad_request")
    assert node.check_signature(name) == 1
    node.wait_for_missing_versions(1)
    cluster.token.copy_missing_objects(backup)
    node.manage_key("rotate", name)
    assert node.check_signature(name) == 2


def test_a_sealed_node_counts_as_a_voter_that_signs(cluster: HsmCluster):
    node, sealed, _ = cluster.start_with_tokens([cluster.token, cluster.token, None])
    sealed.admin("operator", "seal")
    name = node.create_key()["name"]
    assert sealed.try_sign(name) == "UNAVAILABLE sealed"
    sealed.open()
    sealed.check_signature(name)


def test_attach_needs_approval_if_an_import_does(cluster: HsmCluster):
    node, *_ = cluster.start_with_tokens()
    name = new_key_name()
    for id in "0a", "0b":
        cluster.token.add_key(id)
    node.admin("approval", "policy", "--approvals=2", "--operation=ImportKey")
    attach = lambda id: node.admin("key", "attach", name, "--hsm-id", id, "--algorithm", P256)
    error = refusal(attach, "0a")
    assert error.startswith("unapproved")
    request = re.search("[0-9a-f]{32}", error)[0]
    assert "AttachKey" in node.inspect("approval", "show", request).stdout
    node.approve(request)
    # The approval names one object.
    assert refusal(attach, "0b").startswith("unapproved")
    attach("0a")
    node.check_signature(name)


def test_large_rsa_keys_sign(cluster: HsmCluster):
    nodes = cluster.start_with_tokens()
    for algorithm, options in [
        ("rsa_sign_pkcs1_3072_sha256", "-digest sha256"),
        ("rsa_sign_pss_4096_sha512", "-digest sha512 -pkeyopt rsa_padding_mode:pss -pkeyopt rsa_pss_saltlen:digest"),
    ]:
        name = nodes[0].create_key(algorithm, "--addr", cluster.addresses())["name"]
        for node in nodes:
            node.check_signature(name, openssl=options)
    # A client with several addresses may have asked several nodes.
    wait_until("only the two key pairs are left", lambda: len(cluster.token.list_ids()) == 4)
