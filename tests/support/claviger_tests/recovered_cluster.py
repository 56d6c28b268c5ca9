"""A cluster that was restored from a snapshot. Each key has lost version 2, and was rotated again afterwards."""

from collections.abc import Iterator
from dataclasses import dataclass

import pytest
from claviger_tests.aws import AwsCaller
from claviger_tests.clients import connect_google, connect_hvac
from claviger_tests.cluster import SLOW_ELECTIONS, Cluster, Member
from claviger_tests.encoding import b64
from claviger_tests.names import APP, DATA, KEYS, P256
from claviger_tests.skips import needs_isolation

ALGORITHMS = {
    "shop.k": "aes_256_gcm", "retired": "aes_256_gcm", "ranges": "aes_256_gcm", "signer": P256, "rsa": "rsa_decrypt_oaep_2048_sha256",
}
GOOGLE_KEY = "projects/default/locations/global/keyRings/shop/cryptoKeys/k"


@dataclass
class Recovered:
    node: Member
    aws: AwsCaller
    # The number that follows version 1.
    latest: int
    # Transit's ciphertexts of version 1, by key.
    kept: dict[str, str]
    # Ciphertexts of version 2, by client.
    lost: dict[str, object]


def rotate_all_keys(node: Member) -> int:
    """Returns the new version, which is the same for all keys."""
    (version,) = {node.manage_key("rotate", name)["primary_version"] for name in ALGORITHMS}
    return version


def encrypt_with_hvac(node: Member, name: str) -> str:
    return connect_hvac(node).secrets.transit.encrypt_data(name, b64(DATA), mount_point="default")["data"]["ciphertext"]


def encrypt_with_each_client(node: Member) -> dict[str, object]:
    (node.folder / "plain").write_bytes(DATA)
    node.run_as_app("encrypt", "--key", "rsa", node.folder / "plain", "--out", node.folder / "rsa.enc")
    return dict(
        transit=encrypt_with_hvac(node, "shop.k"),
        aws=AwsCaller(node, "default").kms.encrypt(KeyId="shop.k", Plaintext=DATA)["CiphertextBlob"],
        google=connect_google(node.channel).encrypt(name=GOOGLE_KEY, plaintext=DATA).ciphertext,
        rsa=node.folder / "rsa.enc",
    )


@pytest.fixture(scope="module")
def recovered(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Recovered]:
    needs_isolation()
    with Cluster(tmp_path_factory.mktemp("recovered"), SLOW_ELECTIONS) as cluster:
        old, *_ = cluster.start()
        old.admin("role", "grant", APP, f"{KEYS}/*=decrypt")
        for name, algorithm in ALGORITHMS.items():
            old.manage_key("create", name, "--algorithm", algorithm)
        kept = {name: encrypt_with_hvac(old, name) for name in ("shop.k", "retired")}

        snapshot = cluster.folder / "saved.snapshot"
        old.admin("operator", "snapshot", "save", "--out", snapshot)
        rotate_all_keys(old)
        lost = encrypt_with_each_client(old)
        for node in cluster.nodes:
            node.kill()

        survivor = Member(cluster, 4)
        survivor.restore(snapshot, [*cluster.nodes, survivor])
        latest = rotate_all_keys(survivor)
        assert latest > 3
        yield Recovered(survivor, AwsCaller(survivor, "default"), latest, kept, lost)
