"""Data that release 0.5.0 stored still opens. ../compat/README.md describes the archives."""

import json
from pathlib import Path

import pytest
from claviger_tests import TOP, DevelopmentNode, free_port, run, running
from claviger_tests.openbao import Refused, connect_to_node
from claviger_tests.softhsm import SOFTHSM
from claviger_tests.transit_values import check_values
from kmip.core.enums import LinkType
from kmip.core.enums import Operation as Op
from kmip_requests import PRIVATE, PUBLIC, REPLACED, REPLACEMENT, ask_over, attribute, locate, named, oaep, on, read_links


def unpack(name: str, folder: Path) -> None:
    run("tar", "-xzf", TOP / f"tests/compat/format-5/{name}.tar.gz", cwd=folder)


def test_imported_transit_keys_accept_the_values_of_the_old_server(tmp_path: Path):
    unpack("transit-keys", tmp_path)
    kept = json.loads((tmp_path / "values.json").read_text())
    node = DevelopmentNode(tmp_path)

    with node.started():
        transit = connect_to_node(node, "transit")
        for name, values in kept.items():
            check_values(transit, name, values)

        # A lookup by ciphertext needs the same bytes as before.
        _, request, answer = kept["aes256-gcm96-convergent"][0]
        again = transit.post("encrypt/aes256-gcm96-convergent", context=request["context"], key_version=3, **answer)
        assert again["ciphertext"] == request["ciphertext"]

        with pytest.raises(Refused, match="min_encryption_version"):
            transit.post("encrypt/aes256-gcm96-convergent", context=request["context"], key_version=2, **answer)


def test_a_kmip_key_pair_and_a_replaced_key_keep_their_links_and_material(tmp_path: Path):
    unpack("kmip-links", tmp_path)
    kept = json.loads((tmp_path / "objects.json").read_text())
    private, public, old, new = (kept[name] for name in ("private", "public", "old", "new"))
    node = DevelopmentNode(tmp_path)

    with node.started(), node.connect(node.kmip) as connection:
        ask = ask_over(connection)
        for uid, material in kept["material"].items():
            assert ask(on(uid, Op.GET)).key_material.hex() == material

        assert read_links(ask, private) == {LinkType.PUBLIC_KEY_LINK.value: public}
        assert read_links(ask, public) == {LinkType.PRIVATE_KEY_LINK.value: private}
        for kind, uid in (PRIVATE, private), (PUBLIC, public):
            assert ask(locate(named("job"), attribute("Object Type", kind))).unique_identifier == uid

        decrypt = on(private, Op.DECRYPT, cryptographic_parameters=oaep(), data=bytes.fromhex(kept["ciphertext"]))
        assert ask(decrypt, minor=4).data == b"data key"

        assert read_links(ask, old) == {REPLACEMENT: new}
        assert read_links(ask, new) == {REPLACED: old}
        assert ask(locate(named("volume"))).unique_identifier == new


def test_a_recovered_node_opens_with_its_rsa_slot_and_keeps_the_gap_in_its_versions(tmp_path: Path):
    unpack("recovered", tmp_path)
    latest = json.loads((tmp_path / "rotated.json").read_text())["key"]["primary_version"]
    address, peer_address = (f"127.0.0.1:{free_port()}" for _ in range(2))
    settings = dict(
        SOFTHSM2_CONF="softhsm2.conf", CLAVIGERD_HSM_MODULE=SOFTHSM,
        CLAVIGERD_LISTEN_CLIENTS=address, CLAVIGERD_LISTEN_PEERS=peer_address, CLAVIGERD_PEERS_2=peer_address,
    )

    def run_as(who: str, *words: str) -> str:
        files = dict(CLAVIGER_CA="callers/ca.crt", CLAVIGER_CERT=f"{who}.crt", CLAVIGER_KEY_FILE=f"{who}.key")
        return run("claviger", *words, env=files | dict(HOME=str(tmp_path), CLAVIGER_ADDR=address), cwd=tmp_path)

    log = tmp_path / "node.log"
    with running(log, lambda: run_as("me", "key", "list"), "clavigerd", "run", "--config", "node2/clavigerd.toml", env=settings):
        for file in "before.clav", "after.clav":
            assert run_as("app", "decrypt", "--key", "orders", file) == (tmp_path / "message").read_text()

        with pytest.raises(AssertionError, match="version 2 of this key was lost"):
            run_as("app", "decrypt", "--key", "orders", "lost.clav")

        key = json.loads(run_as("me", "key", "rotate", "orders", "--output", "json"))["key"]
        assert latest > 3
        assert key["primary_version"] == latest + 1
        assert "its HSM has opened the node" in log.read_text()
