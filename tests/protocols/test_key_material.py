"""Every way in which key material enters the cluster or becomes primary, under each rule that could stop it."""

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

import pytest
from claviger_tests import APP, P256, new_tenant_name, run
from claviger_tests.hsm import HsmCluster, HsmMember
from key_clients import NEW_KEY, Attempt, Clients
from kmip.core.enums import Operation as Op
from kmip_requests import create, on

pytestmark = pytest.mark.usefixtures("isolated")

ALGORITHMS, HSM, IMPORT, BACKUP = "allowed_algorithms", "require_hsm", "forbid_import", "rotate_after_backup"
FLAGS = {ALGORITHMS: "--allowed-algorithms=ec_sign_p384_sha384", HSM: "--require-hsm", IMPORT: "--forbid-import"}
SOFTWARE = {ALGORITHMS, HSM}


class Way(NamedTuple):
    attempt: Attempt
    stopped_by: set[str]
    # Runs before the rule is set.
    prepare: Attempt = lambda c: None


def apply_access_file(c: Clients) -> None:
    (file := c.node.folder / f"{c.tenant}.toml").write_text(f'tenant = "{c.tenant}"\n[keys]\nnew = {{ algorithm = "aes_256_gcm" }}\n[grants]\n')
    run("claviger", "access", "apply", file, env=c.node.variables("me"))


def attach(c: Clients, name: str) -> None:
    c.node.token.add_key(id := os.urandom(5).hex())
    c.admin("key", "attach", name, "--hsm-id", id, "--algorithm", P256)


def create_signing_key(c: Clients, protection: str) -> None:
    c.admin("key", "create", "signer", "--algorithm", P256, "--protection", protection)


def prepare_signing_key(c: Clients, protection: str) -> None:
    create_signing_key(c, protection)
    c.admin("key", "prepare", "signer")


def import_first_version(c: Clients) -> None:
    c.create_wrapping_key()
    c.import_key("imported")


def rekey(c: Clients) -> None:
    (old,) = c.admin("object", "list")["objects"]
    c.kmip(on(old["name"].split("/")[-1], Op.REKEY))


def rotate(c: Clients, name: str, *flags: str) -> None:
    c.admin("key", "rotate", name, *flags)


# A new key does not wait for a backup, because it has no older version to use meanwhile. The owner of imported material has a copy.
WAYS = {
    **{way: Way(NEW_KEY[way], SOFTWARE) for way in ("grpc", "grpc with options", "transit", "transit encrypt", "aws", "google")},
    **{way: Way(NEW_KEY[way], SOFTWARE | {BACKUP}) for way in ("grpc object", "kmip create", "kmip key pair")},
    "kmip register": Way(NEW_KEY["kmip register"], SOFTWARE | {IMPORT, BACKUP}),
    "grpc import": Way(NEW_KEY["grpc import"], SOFTWARE | {IMPORT}, Clients.create_wrapping_key),
    "access file": Way(apply_access_file, SOFTWARE),
    "hsm create": Way(lambda c: create_signing_key(c, "hsm"), {ALGORITHMS}),
    "hsm attach": Way(lambda c: attach(c, "new"), {ALGORITHMS, IMPORT}),

    "import a version": Way(lambda c: c.import_key("imported"), {IMPORT}, import_first_version),
    "attach a version": Way(lambda c: attach(c, "signer"), {IMPORT}, lambda c: create_signing_key(c, "hsm")),
    "prepare a version": Way(lambda c: c.admin("key", "prepare", "signer"), set(), lambda c: create_signing_key(c, "software")),
    "prepare in an hsm": Way(lambda c: c.admin("key", "prepare", "signer"), set(), lambda c: create_signing_key(c, "hsm")),

    "grpc rotate": Way(lambda c: rotate(c, "shop.k"), {BACKUP}),
    "grpc rotate by force": Way(lambda c: rotate(c, "shop.k", "--force"), set()),
    "rotate to a prepared version": Way(lambda c: rotate(c, "signer"), {BACKUP}, lambda c: prepare_signing_key(c, "software")),
    "rotate in an hsm": Way(lambda c: rotate(c, "signer"), {BACKUP}, lambda c: prepare_signing_key(c, "hsm")),
    "rotate an imported key": Way(lambda c: rotate(c, "imported"), {BACKUP}, import_first_version),
    "rotate a destroyed key": Way(lambda c: rotate(c, "shop.k"), {BACKUP}, lambda c: c.admin("key", "destroy", "shop.k", "--all", "--yes")),
    "transit rotate": Way(lambda c: c.transit.rotate_key("shop.k", mount_point=c.tenant), {BACKUP}),
    "aws rotate": Way(lambda c: c.kms.rotate_key_on_demand(KeyId="shop.k"), {BACKUP}),
    "google rotate": Way(lambda c: c.google.create_crypto_key_version(parent=f"{c.ring}/cryptoKeys/k", crypto_key_version={}), {BACKUP}),
    "kmip rekey": Way(rekey, {BACKUP}, lambda c: c.kmip(create())),
}


@pytest.fixture
def node(cluster: HsmCluster) -> Iterator[HsmMember]:
    yield cluster.start_with_tokens(devices=(None,))[0]


def prepare_tenant(node: HsmMember, way: Way) -> Clients:
    """A KMIP caller has rights in one tenant only, so each tenant gets a caller of its own."""
    tenant = new_tenant_name()
    node.cluster.issue(node.cluster.folder / tenant, "service", tenant)
    node.admin("role", "set", APP.replace("app", tenant), "--grant", f"tenants/{tenant}/keys/*=encrypt,manage", "--objects", f"{tenant}=create,use")

    clients = Clients(node, tenant, who=tenant)
    way.prepare(clients)
    return clients


def try_way(way: Way, clients: Clients) -> str:
    try:
        way.attempt(clients)
    except Exception as error:
        return str(error)
    return "accepted"


def test_the_table_has_each_way_to_create_a_key():
    assert set(NEW_KEY) <= set(WAYS)


@pytest.mark.parametrize("rule", [*FLAGS, BACKUP])
def test_a_rule_stops_exactly_the_ways_in_the_table(node: HsmMember, rule: str):
    tenants = {name: prepare_tenant(node, way) for name, way in WAYS.items()}
    node.admin("key", "policy", FLAGS.get(rule, "--rotate-after-backup"))

    # Rotations go first. When they have waited in vain, the node knows that no backup program runs.
    answers = {}
    for is_rotation in True, False:
        with ThreadPoolExecutor(len(WAYS) if is_rotation else 1) as threads:
            names = [name for name in WAYS if ("rotate" in name) == is_rotation]
            answers |= zip(names, threads.map(lambda name: try_way(WAYS[name], tenants[name]), names))

    reasons = (rule, "waits for a verified backup") if rule == BACKUP else (rule,)
    outcomes = {name: "stopped" if any(reason in answer for reason in reasons) else answer for name, answer in answers.items()}
    assert outcomes == {name: "stopped" if rule in way.stopped_by else "accepted" for name, way in WAYS.items()}
