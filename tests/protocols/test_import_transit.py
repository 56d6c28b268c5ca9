"""Moves a mount with every supported type of key from a real OpenBao to three nodes with approvals, and back."""

import json
import re
import runpy
from collections.abc import Iterator
from pathlib import Path

import pytest
from claviger_tests import APP, CUSTODIANS, SLOW_ELECTIONS, TOP, Cluster, Member
from claviger_tests.openbao import OldServer, Refused, connect_to_node, start_old_server, take_back_orders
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
    with Cluster(tmp_path_factory.mktemp("nodes"), SLOW_ELECTIONS) as cluster, start_old_server(tmp_path_factory.mktemp("old")) as old:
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


def test_doctor_notes_imported_keys_until_they_rotate_and_custodians_take_them_back(move: Move, monkeypatch: pytest.MonkeyPatch):
    """Comes last, because it rotates all keys."""
    findings = lambda: json.loads(move.node.inspect("doctor", "--output", "json").stdout)["findings"]
    count_notes = lambda: sum("version from Vault" in finding["message"] for finding in findings())
    assert count_notes() == len(CIPHERS) + 1
    written = {}
    for name in KEY_OPTIONS:
        if not re.search("3072|4096", name):
            assert move.target.post(f"keys/{name}/rotate")["latest_version"] == list_versions(name)[-1] + 1
        written[name] = make_values(move.target, name, move.target.get(f"keys/{name}")["latest_version"])
    assert count_notes() == 0

    folder = move.node.cluster.folder
    take_back_orders(move.node, move.old)

    # The script takes a second to open the snapshot, so the other keys share one run.
    monkeypatch.syspath_prepend(TOP / "docs/vectors")
    reader = runpy.run_path(str(TOP / "docs/vectors/read.py"))
    shares = [reader["read_share"](folder / f"shares/{name}.share", folder / f"{name}.custodian") for name in CUSTODIANS[:2]]
    keys = reader["Keys"](reader["Snapshot"](Path(folder / "now.snapshot")), *reader["locker_of_shares"](shares))
    for name in KEY_OPTIONS:
        if name != "orders":
            move.source.post(f"restore/{name}", backup=keys.transit_backup(f"tenants/transit/keys/{name}", "openbao"), force=True)
        check_values(move.source, name, move.stored[name] + written[name])

        latest = move.source.get(f"keys/{name}")["latest_version"]
        check_values(move.target, name, make_values(move.source, name, latest))
        if not re.search("3072|4096", name):
            # The restored archive lets the old server rotate, retire versions and bring them back.
            move.source.post(f"keys/{name}/rotate")
            for lowest in latest + 1, list_versions(name)[0]:
                move.source.post(f"keys/{name}/config", min_decryption_version=lowest, min_encryption_version=lowest)
            check_values(move.source, name, move.stored[name] + written[name])

    for name, message in ("claviger-import", "Transit cannot read"), ("hmac-32", "add --server"):
        with pytest.raises(SystemExit, match=message):
            keys.transit_backup(f"tenants/transit/keys/{name}", None)

    # The key can move in again: the version that was generated here is recognized, and only the next one needs approval.
    move.source.post("keys/orders/config", exportable=True)
    assert len(move.old.import_keys(move.node, "transit", "orders", "--yes")["orders"]["requests"]) == 1
