"""What clients see after a recovery: ciphertexts of a lost version, and a gap in the version numbers."""

import json
from pathlib import Path

import pytest
from claviger_tests import DATA, b64, needs, run
from claviger_tests.clients import connect_google, connect_hvac, vault_variables
from claviger_tests.pkcs11.cryptoki import Module, format_settings
from claviger_tests.pkcs11.keys import check_signature
from claviger_tests.recovered_cluster import GOOGLE_KEY, Recovered
from cryptography.hazmat.primitives.serialization import load_pem_public_key
from hvac.exceptions import InvalidRequest

pytestmark = pytest.mark.usefixtures("isolated")


def test_each_protocol_names_the_lost_version_and_the_runbook(recovered: Recovered, tmp_path: Path):
    node = recovered.node
    lost = recovered.lost
    transit = connect_hvac(node).secrets.transit
    for call in [
        lambda: transit.decrypt_data("shop.k", lost["transit"], mount_point="default"),
        lambda: transit.decrypt_data("shop.k", batch_input=[dict(ciphertext=lost["transit"])], mount_point="default"),
        lambda: transit.rewrap_data("shop.k", lost["transit"], mount_point="default"),
        lambda: recovered.aws.kms.decrypt(CiphertextBlob=lost["aws"]),
        lambda: recovered.aws.kms.re_encrypt(CiphertextBlob=lost["aws"], DestinationKeyId="shop.k"),
        lambda: connect_google(node.channel).decrypt(name=GOOGLE_KEY, ciphertext=lost["google"]),
        lambda: node.app("decrypt", "--key", "rsa", "--version", 2, lost["rsa"], "--out", tmp_path / "plain"),
    ]:
        with pytest.raises(Exception, match=r"version 2 of this key was lost.*runbooks/lost-version\.md"):
            call()


def test_hvac_rewraps_and_retires_across_the_gap(recovered: Recovered):
    transit = connect_hvac(recovered.node).secrets.transit
    key = dict(name="retired", mount_point="default")
    latest = transit.read_key(**key)["data"]["latest_version"]
    assert set(transit.read_key(**key)["data"]["keys"]) == {"1", str(latest)}

    rewrapped = transit.rewrap_data(ciphertext=recovered.kept["retired"], **key)["data"]["ciphertext"]
    assert rewrapped.startswith(f"vault:v{recovered.latest}:")

    transit.update_key_configuration(min_decryption_version=latest - 1, min_encryption_version=latest, **key)
    assert transit.decrypt_data(ciphertext=rewrapped, **key)["data"]["plaintext"] == b64(DATA)
    with pytest.raises(InvalidRequest, match="below the key's minimum"):
        transit.decrypt_data(ciphertext=recovered.kept["retired"], **key)
    assert transit.rotate_key(**key)["data"]["latest_version"] == latest + 1


def test_openbao_rewraps_across_the_gap(recovered: Recovered):
    words = "write", "-field=key_version", "default/rewrap/shop.k", f"ciphertext={recovered.kept['shop.k']}"
    assert int(run("bao", *words, env=vault_variables(recovered.node))) == recovered.latest


def test_cosign_signs_with_the_version_after_the_gap(recovered: Recovered, tmp_path: Path):
    needs("cosign")
    env = vault_variables(recovered.node) | dict(
        VAULT_TOKEN="unused", TRANSIT_SECRET_ENGINE_PATH="default", VAULT_KEY_PREFIX=f"vault:v{recovered.latest}:"
    )
    cosign = lambda line: run("cosign", *line.split(), env=env, cwd=tmp_path)
    (tmp_path / "app").write_bytes(DATA)

    cosign("public-key --key hashivault://signer --outfile cosign.pub")
    offline = "--use-signing-config=false --tlog-upload=false --new-bundle-format=false"
    cosign(f"sign-blob --key hashivault://signer {offline} --output-signature app.sig --yes app")
    for key in ("cosign.pub", "hashivault://signer"):
        cosign(f"verify-blob --key {key} --insecure-ignore-tlog --new-bundle-format=false --signature app.sig app")


def test_lists_skip_the_gap(recovered: Recovered):
    versions = connect_google(recovered.node.channel).list_crypto_key_versions(dict(parent=GOOGLE_KEY, page_size=1))
    assert [int(version.name.split("/")[-1]) for version in versions] == [1, recovered.latest]
    assert len(recovered.aws.kms.list_key_rotations(KeyId="shop.k")["Rotations"]) == 1

    key_set = json.loads(run("claviger", "key", "public", "signer", "--format=jwks", env=recovered.node.variables()))
    assert [int(key["kid"].split("/")[-1]) for key in key_set["keys"]] == [recovered.latest, 1]


def test_a_range_of_versions_may_end_in_the_gap(recovered: Recovered):
    for _ in range(2):
        key = recovered.node.manage_key("disable", "ranges", "--version", f"1-{recovered.latest - 1}")
        assert [version["state"] for version in key["versions"]] == ["disabled", "enabled"]


def test_the_pkcs11_module_does_not_reuse_a_label(recovered: Recovered, tmp_path: Path):
    public_key = load_pem_public_key(recovered.node.app("key", "public", "signer")["pem"].encode())
    label = f"signer@{recovered.latest}"

    with Module(tmp_path, format_settings(recovered.node, tenant="default")) as module:
        session = module.open_session()
        assert session.list_labels() == ["signer", label]
        check_signature(session, session.find_key(label), public_key)
