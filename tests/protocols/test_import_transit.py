"""Moves a mount with every supported type of key from a real OpenBao to three nodes with approvals, and back."""

import json
import re
import sys
from collections.abc import Iterator

import pytest
from claviger_tests import APP, SLOW_ELECTIONS, TOP, Cluster, Member, run
from claviger_tests.openbao import OldServer, Refused, Transit, connect_to_node, end_sharing, start_old_server, try_roll_back
from claviger_tests.transit_values import (
    AAD,
    CARD,
    CIPHERS,
    CONTEXT,
    KEY_OPTIONS,
    RSA_CIPHERS,
    RSA_SIGNERS,
    SIGNERS,
    check_values,
    list_versions,
    make_values,
)


class Move:
    def __init__(self, old: OldServer, nodes: list[Member]):
        self.old, self.node, self.source = old, nodes[0], old.enable("transit")
        self.target = connect_to_node(nodes[1], "transit")
        for name, options in KEY_OPTIONS.items():
            self.source.create(name, list_versions(name)[-1], **options)
            if list_versions(name)[0] > 1:
                self.source.post(f"keys/{name}/config", min_decryption_version=3, min_encryption_version=3)
                self.source.post(f"keys/{name}/trim", min_available_version=2)
        self.stored = {name: [value for version in list_versions(name) for value in make_values(self.source, name, version)] for name in KEY_OPTIONS}
        self.metadata = {name: self.source.get(f"keys/{name}") for name in KEY_OPTIONS}

    def import_with_approvals(self) -> None:
        flags = f"--rsa-sign={','.join(RSA_SIGNERS)}", f"--rsa-decrypt={','.join(RSA_CIPHERS)}"
        self.rounds = []
        while len(self.rounds) < 12:
            keys = self.old.import_keys(self.node, "transit", *flags, "--yes")
            assert not [key for key in keys.values() if key["state"] == "skipped"]
            requests = [request for key in keys.values() for request in key["requests"]]
            if all(key["state"] != "waiting" for key in keys.values()):
                return
            self.rounds.append(len(requests))
            self.node.approve(*requests)
        pytest.fail(f"the import makes no progress: {self.rounds}")


@pytest.fixture(scope="module")
def move(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Move]:
    with Cluster(tmp_path_factory.mktemp("nodes"), SLOW_ELECTIONS) as cluster, start_old_server(tmp_path_factory.mktemp("old"), raft=True) as old:
        nodes = cluster.start()
        nodes[0].admin("role", "grant", APP, "tenants/transit/keys/*=encrypt,decrypt,sign,verify,manage")
        nodes[0].admin("approval", "policy", "--approvals=2", "--operation=ImportKey", "--operation=UpdateKey")
        one = Move(old, nodes)
        one.import_with_approvals()
        yield one


def test_the_import_waits_for_approvals_and_can_be_repeated_without_any(move: Move):
    assert move.rounds[0] >= len(KEY_OPTIONS), "all keys wait at once"
    assert {key["state"] for key in move.old.import_keys(move.node, "transit", "--yes").values()} == {"unchanged"}
    assert move.metadata == {name: move.source.get(f"keys/{name}") for name in KEY_OPTIONS}


@pytest.mark.parametrize("name", KEY_OPTIONS)
def test_values_of_each_server_work_on_the_other(move: Move, name: str):
    check_values(move.target, name, move.stored[name])
    for version in list_versions(name):
        check_values(move.source, name, make_values(move.target, name, version))

    old, new = move.metadata[name], move.target.get(f"keys/{name}")
    for field in "type", "derived", "convergent_encryption", "latest_version", "min_decryption_version", "min_encryption_version", "deletion_allowed":
        assert new[field] == old.get(field, False), field
    assert new.get("key_size") == old.get("key_size")
    assert not new["exportable"]
    if name in SIGNERS | RSA_CIPHERS:
        if name in SIGNERS:
            signature = move.target.post(f"sign/{name}", input=CARD, context=CONTEXT)["signature"]
            assert move.target.post(f"verify/{name}", input=CARD, signature=signature, context=AAD)["valid"]
        public_keys = lambda key: {number: version["public_key"] for number, version in key["keys"].items()}
        assert public_keys(new) == public_keys(old)

    # As a program that creates its key at each start.
    assert move.target.post(f"keys/{name}", exportable=True, **KEY_OPTIONS[name])["latest_version"] == old["latest_version"]


@pytest.mark.parametrize("name", [name for name in CIPHERS if "convergent" in name])
def test_convergent_lookups_find_the_ciphertexts_of_the_old_server(move: Move, name: str):
    items = [dict(plaintext=CARD, context=context, key_version=version) for context in (CONTEXT, AAD) for version in (3, 4)]
    encrypt_all = lambda server: [one["ciphertext"] for one in server.post(f"encrypt/{name}", batch_input=items)["batch_results"]]
    ciphertexts = encrypt_all(move.source)
    assert encrypt_all(move.target) == ciphertexts
    beside_batch = dict(key_version=3, batch_input=[dict(plaintext=CARD, context=CONTEXT)])
    for server in move.source, move.target:
        assert server.post(f"encrypt/{name}", **beside_batch)["batch_results"][0]["ciphertext"] == ciphertexts[1]
    assert move.target.post(f"rewrap/{name}", ciphertext=ciphertexts[0], context=CONTEXT)["ciphertext"] == ciphertexts[1]
    assert move.target.post(f"rewrap/{name}", ciphertext=ciphertexts[1], context=CONTEXT, key_version=3)["ciphertext"] == ciphertexts[0]

    fields = dict(context=CONTEXT, associated_data=AAD)
    stored = move.source.post(f"encrypt/{name}", plaintext=CARD, **fields)["ciphertext"]
    assert move.target.post(f"decrypt/{name}", ciphertext=stored, **fields)["plaintext"] == CARD
    for path, field in ("encrypt", dict(plaintext=CARD)), ("rewrap", dict(ciphertext=stored)), ("datakey/wrapped", {}):
        with pytest.raises(Refused, match="400.*forgeries"):
            move.target.post(f"{path}/{name}", **field, **fields)


def test_doctor_notes_imported_keys_until_they_rotate_and_custodians_take_them_back(move: Move):
    """Comes last, because it rotates all keys."""
    findings = lambda: json.loads(move.node.inspect("doctor", "--output", "json").stdout)["findings"]
    count_notes = lambda: sum("version from Vault" in finding["message"] for finding in findings())
    assert count_notes() == 0, "shared keys cannot rotate"
    end_sharing(move.node, "transit")
    # A rotation would break the lookups by convergent keys.
    assert count_notes() == sum("convergent" not in name for name in [*CIPHERS, "orders"])
    written = {}
    for name in KEY_OPTIONS:
        if not re.search("3072|4096", name):
            assert move.target.post(f"keys/{name}/rotate")["latest_version"] == list_versions(name)[-1] + 1
        written[name] = make_values(move.target, name, move.target.get(f"keys/{name}")["latest_version"])
    assert count_notes() == 0

    move.node.admin("key", "create", "native", "--tenant", "transit")
    move.target.post("keys/new-signer", type="ed25519")
    signature = move.target.post("sign/new-signer", input=CARD)["signature"]
    hmacs = {name: move.source.post(f"hmac/{name}", input=CARD)["hmac"] for name in SIGNERS | RSA_CIPHERS}

    # One key that cannot go back does not stop the others.
    done = try_roll_back(move.node, move.old)
    assert done.returncode == 1
    assert re.findall(r"keys/(\S+) has a format that Transit cannot read", done.stderr) == ["native"]
    restored = move.old.connect("transit-back")
    assert set(restored.send("LIST", "keys")["data"]["keys"]) == {*KEY_OPTIONS, "new-signer"}
    assert restored.post("verify/new-signer", input=CARD, signature=signature)["valid"]

    # The old mount keeps the secrets that never moved.
    assert move.metadata == {name: move.source.get(f"keys/{name}") for name in KEY_OPTIONS}
    for name, hmac in hmacs.items():
        assert move.source.post(f"verify/{name}", input=CARD, hmac=hmac)["valid"]

    for name in KEY_OPTIONS:
        check_restored_key(move, restored, name, move.stored[name] + written[name])

    check_single_key_goes_back(move)

    # The key can move in again: the version that was generated here is recognized, and only the next one needs approval.
    restored.post("keys/orders/config", exportable=True)
    assert len(move.old.import_keys(move.node, "transit-back", "orders", "--tenant=transit", "--yes")["orders"]["requests"]) == 1


def check_single_key_goes_back(move: Move) -> None:
    shares = "--share shares/ada.share ada.custodian --share shares/ben.share ben.custodian".split()
    command = sys.executable, "-B", TOP / "docs/vectors/read.py", "now.snapshot", *shares, "--transit-backup", "tenants/transit/keys/hmac-32"
    with pytest.raises(AssertionError, match="add --server"):
        run(*command, cwd=move.node.cluster.folder)

    single = move.old.enable("single")
    single.post("restore/hmac-32", backup=run(*command, "--server=openbao", cwd=move.node.cluster.folder))
    check_values(single, "hmac-32", move.stored["hmac-32"])


def check_restored_key(move: Move, restored: Transit, name: str, values: list) -> None:
    check_values(restored, name, values)
    latest = restored.get(f"keys/{name}")["latest_version"]
    check_values(move.target, name, make_values(restored, name, latest))

    if not re.search("3072|4096", name):
        # The restored archive lets the old server rotate, retire versions and bring them back.
        restored.post(f"keys/{name}/rotate")
        for lowest in latest + 1, list_versions(name)[0]:
            restored.post(f"keys/{name}/config", min_decryption_version=lowest, min_encryption_version=lowest)
        check_values(restored, name, values)
