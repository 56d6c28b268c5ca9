"""Moves keys and a program from Vault 1.1.3 to a node, and back. Its licence is the MPL, unlike that of today's Vault."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from claviger_tests import APP, Cluster, Member
from claviger_tests.customers import move_customers_there_and_back
from claviger_tests.openbao import OldServer, connect_to_node, end_sharing, roll_back, start_old_server
from claviger_tests.transit_values import KEY_OPTIONS, check_values, list_versions, make_values
from installed import PRODUCTS

TYPES = "aes256-gcm96", "chacha20-poly1305", "ed25519", "ecdsa-p256", "rsa-2048", "rsa-4096"
NAMES = [name for name, options in KEY_OPTIONS.items() if options.get("type") in TYPES]


@pytest.fixture
def vault(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OldServer]:
    with start_old_server(tmp_path_factory.mktemp("vault"), PRODUCTS / "vault/bin/vault") as one:
        assert one.connect("sys").send("GET", "health")["version"] == "1.1.3"
        yield one


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Member]:
    with Cluster(tmp_path) as cluster:
        yield cluster.start([Member(cluster, 1)])[0]


def test_a_program_with_a_key_per_customer_moves_there_and_back(member: Member, vault: OldServer):
    move_customers_there_and_back(member, vault)


def test_every_type_of_key_moves_there_and_back(member: Member, vault: OldServer):
    source, target = vault.enable("transit"), connect_to_node(member, "transit")
    member.admin("role", "grant", APP, "tenants/transit/keys/*=encrypt,decrypt,sign,verify,manage")
    # This Vault ignores associated data.
    make = lambda server, name, version: make_values(server, name, version, has_associated_data=False)

    values: dict[str, list] = {}
    for name in NAMES:
        versions = list_versions(name)
        source.create(name, versions[-1], **KEY_OPTIONS[name])
        source.post(f"keys/{name}/config", min_decryption_version=versions[0])
        values[name] = [value for version in versions for value in make(source, name, version)]

    keys = vault.import_keys(member, "transit", "--rsa-sign=sign-2048,sign-4096", "--rsa-decrypt=decrypt-2048,decrypt-4096", "--yes")
    assert {name: key["state"] for name, key in keys.items()} == dict.fromkeys(NAMES, "copied")
    for name in NAMES:
        check_values(target, name, values[name])
        for version in list_versions(name):
            check_values(source, name, make(target, name, version))

    end_sharing(member, "transit")
    for name in NAMES:
        values[name] += make(target, name, target.post(f"keys/{name}/rotate")["latest_version"])

    restored = roll_back(member, vault)
    for name in NAMES:
        check_values(restored, name, values[name])
