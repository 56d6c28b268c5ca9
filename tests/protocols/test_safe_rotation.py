"""Rotations under the rule `rotate_after_backup`, through each protocol. A saved snapshot stands for the backup program."""

import os
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import hvac
import pytest
from botocore.config import Config
from claviger_tests import APP, Node, b64, refusal, run, wait_until
from claviger_tests.aws import create_manager
from claviger_tests.clients import connect_google, vault_variables
from claviger_tests.pkcs11.cryptoki import Module, format_settings
from google.api_core.exceptions import FailedPrecondition
from hvac.exceptions import InvalidRequest

pytestmark = pytest.mark.usefixtures("isolated")

TEXT = b64(b"text")
REASON = "waits for a verified backup"


@pytest.fixture(scope="module", autouse=True)
def rule(node: Node) -> None:
    wait_until("the rule is on", lambda: node.admin("key", "policy", "--rotate-after-backup"))


def back_up(node: Node) -> None:
    node.admin("operator", "snapshot", "save", "--out", node.folder / os.urandom(4).hex())


def read_versions(node: Node, name: str) -> tuple[int, list[int]]:
    """The primary version, and all versions."""
    key = node.admin("key", "get", name)["key"]
    return key["primary_version"], [version["number"] for version in key["versions"]]


def create_waiting_key(node: Node, name: str, algorithm: str = "aes_256_gcm") -> None:
    node.admin("key", "create", name, "--algorithm", algorithm)
    wait_until("the rotation waits", lambda: REASON in refusal(node.admin, "key", "rotate", name, "--deadline-ms", 1000))


def google_name(tenant: str) -> str:
    return f"projects/{tenant}/locations/global/keyRings/shop/cryptoKeys/k"


@pytest.fixture
def rotations(node: Node, tenant: str, vault: hvac.Client) -> dict[str, Callable[[], object]]:
    """For each client, a new key and the call that rotates it. All clients keep their default timeouts."""
    aws = create_manager(node)
    google = connect_google(node.open_channel())
    keys = f"tenants/{tenant}/keys"
    calls = {
        f"{keys}/hvac": lambda: vault.secrets.transit.rotate_key("hvac", mount_point=tenant),
        f"{keys}/bao": lambda: run("bao", "write", "-f", f"{tenant}/keys/bao/rotate", env=vault_variables(node)),
        f"{keys}/shop.k": lambda: google.create_crypto_key_version(parent=google_name(tenant), crypto_key_version={}),
        f"tenants/{aws.tenant}/keys/boto3": lambda: aws.kms.rotate_key_on_demand(KeyId="boto3"),
    }
    for name in calls:
        node.admin("key", "create", name)
    return calls


def test_a_call_returns_once_a_backup_holds_the_version(node: Node, rotations: dict):
    with ThreadPoolExecutor() as threads:
        calls = {name: threads.submit(rotate) for name, rotate in rotations.items()}
        wait_until("all versions are prepared", lambda: all(read_versions(node, name) == (1, [1, 2]) for name in calls))
        assert not any(call.done() for call in calls.values())

        back_up(node)
        for name, call in calls.items():
            call.result()
            assert read_versions(node, name) == (2, [1, 2])


def test_without_a_backup_a_call_says_why_and_its_repetition_adds_no_version(node: Node, rotations: dict):
    with ThreadPoolExecutor(2 * len(rotations)) as threads:
        calls = [(name, threads.submit(rotate)) for name, rotate in 2 * list(rotations.items())]
    for name, call in calls:
        assert REASON in str(call.exception()), name
        assert read_versions(node, name) == (1, [1, 2])

    back_up(node)
    wait_until("the node finishes the rotations", lambda: all(read_versions(node, name)[0] == 2 for name in rotations))
    for name, rotate in rotations.items():
        rotate()
        assert read_versions(node, name) == (2, [1, 2])


def test_the_retries_of_an_impatient_sdk_add_no_version(node: Node):
    aws = create_manager(node)
    name = aws.create_key("k")
    kms = aws.connect("kms", config=Config(read_timeout=1, retries=dict(total_max_attempts=10)))
    attempts = []
    kms.meta.events.register("before-send", lambda request, **_: attempts.append(request))

    with ThreadPoolExecutor() as threads:
        call = threads.submit(kms.rotate_key_on_demand, KeyId="k")
        wait_until("boto3 has retried", lambda: len(attempts) > 2 and read_versions(node, name) == (1, [1, 2]))
        assert aws.kms.list_key_rotations(KeyId="k")["Rotations"] == []
        back_up(node)
        call.result()

    assert read_versions(node, name) == (2, [1, 2])
    assert len(aws.kms.list_key_rotations(KeyId="k")["Rotations"]) == 1


def test_transit_neither_lists_a_waiting_version_nor_encrypts_with_it(node: Node, tenant: str, vault: hvac.Client):
    create_waiting_key(node, f"tenants/{tenant}/keys/k")
    key = vault.read(f"{tenant}/keys/k")["data"]
    assert (key["latest_version"], list(key["keys"])) == (1, ["1"])

    ciphertext = vault.write_data(f"{tenant}/encrypt/k", data=dict(plaintext=TEXT))["data"]["ciphertext"]
    assert vault.write_data(f"{tenant}/rewrap/k", data=dict(ciphertext=ciphertext))["data"]["key_version"] == 1
    for path, fields in [
        ("encrypt/k", dict(key_version=2, plaintext=TEXT)),
        ("encrypt/k", dict(key_version=2, batch_input=[dict(plaintext=TEXT)])),
        ("rewrap/k", dict(key_version=2, ciphertext=ciphertext)),
        ("datakey/wrapped/k", dict(key_version=2)),
        ("keys/k/config", dict(min_encryption_version=2)),
        ("keys/k/config", dict(min_decryption_version=2)),
    ]:
        with pytest.raises(InvalidRequest, match="latest_version|cannot be chosen"):
            vault.write_data(f"{tenant}/{path}", data=fields)


@pytest.mark.parametrize("path, algorithm", [("sign", "ec_sign_p256_sha256"), ("hmac", "hmac_sha256")])
def test_transit_does_not_sign_with_a_waiting_version(node: Node, tenant: str, vault: hvac.Client, path: str, algorithm: str):
    node.admin("role", "grant", APP, f"tenants/{tenant}/keys/k=sign")
    create_waiting_key(node, f"tenants/{tenant}/keys/k", algorithm)

    assert vault.read(f"{tenant}/keys/k")["data"]["latest_version"] == 1
    assert "vault:v1:" in str(vault.write_data(f"{tenant}/{path}/k", data=dict(input=TEXT)))
    with pytest.raises(InvalidRequest, match="signs only after a rotation"):
        vault.write_data(f"{tenant}/{path}/k", data=dict(input=TEXT, key_version=2))


def test_google_cannot_choose_a_waiting_version(node: Node, tenant: str):
    create_waiting_key(node, f"tenants/{tenant}/keys/shop.k")
    google = connect_google(node.open_channel())
    name = google_name(tenant)

    assert google.encrypt(name=name, plaintext=b"text").name == f"{name}/cryptoKeyVersions/1"
    with pytest.raises(FailedPrecondition, match="finished rotation"):
        google.encrypt(name=f"{name}/cryptoKeyVersions/2", plaintext=b"text")
    with pytest.raises(FailedPrecondition, match="finished rotation"):
        google.update_crypto_key_primary_version(name=name, crypto_key_version_id="2")


def test_the_pkcs11_module_hides_a_waiting_version(node: Node, tenant: str, tmp_path: Path):
    node.admin("role", "grant", APP, f"tenants/{tenant}/keys/*=sign")
    create_waiting_key(node, f"tenants/{tenant}/keys/web", "ec_sign_p256_sha256")

    with Module(tmp_path, format_settings(node, tenant=tenant)) as module:
        assert module.open_session().list_labels() == ["web"]


def test_transit_describes_an_rsa_key_whose_rotation_waits(node: Node, tenant: str, vault: hvac.Client):
    create_waiting_key(node, f"tenants/{tenant}/keys/rsa", "rsa_decrypt_oaep_2048_sha256")
    assert list(vault.secrets.transit.read_key("rsa", mount_point=tenant)["data"]["keys"]) == ["1"]
