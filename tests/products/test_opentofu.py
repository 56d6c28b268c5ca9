"""OpenTofu: its state encryption and Vault's provider, with the lines of docs/protocols/opentofu.md and terraform.md."""

import re

import pytest
from claviger_tests.manual_node import PRODUCTS, Cluster, cluster
from claviger_tests.node import run
from claviger_tests.openbao import start_old_server

PLUGINS = PRODUCTS / "conda/plugins"
KEY, RESOURCE = "tenants/acme/keys/orders", "vault_transit_secret_backend_key.orders"


def tofu(cluster: Cluster, verb: str, *words: str) -> str:
    return run("tofu", *verb.split(), "-no-color", *words, env=cluster.product_variables() | dict(CHECKPOINT_DISABLE="1"), cwd=cluster.folder)


def follow_page(cluster: Cluster, page: str, title: str, way: str, name: str) -> None:
    if way == "With a certificate":
        cluster.issue_certificate(name)
    else:
        cluster.turn_on_tokens()
    for file, heading in (("main.tf", title), ("way.tf", way)):
        cluster.shell(cluster.read_block(page, heading, "sh"))
        (cluster.folder / file).write_text("".join(cluster.read_blocks(page, heading, "hcl")))


@pytest.mark.parametrize("way", ["With a certificate", "With a token"])
def test_state_and_plan_are_encrypted_and_open_after_a_rotation(cluster: Cluster, way: str):
    follow_page(cluster, "protocols/opentofu", "OpenTofu's state encryption", way, "tofu")
    (cluster.folder / "word.tf").write_text('variable "word" {}\noutput "word" { value = var.word }\n')
    tofu(cluster, "init")
    tofu(cluster, "apply", "-auto-approve", "-var", "word=first-secret")
    assert "first-secret" not in (cluster.folder / "terraform.tfstate").read_text()
    cluster.admin("key", "rotate", "tenants/tofu/keys/state")
    tofu(cluster, "plan", "-out", "plan", "-var", "word=second-secret")
    assert "encrypted_data" in (cluster.folder / "plan").read_text()
    tofu(cluster, "apply", "plan")
    assert tofu(cluster, "output", "-raw", "word") == "second-secret"
    cluster.admin("key", "disable", "tenants/tofu/keys/state", "--version", "2")
    with pytest.raises(AssertionError, match="disabled"):
        tofu(cluster, "output", "-raw", "word")


def create_key(cluster: Cluster, way: str) -> None:
    follow_page(cluster, "protocols/terraform", "Terraform", way, "terraform")
    initialize_and_apply(cluster)


def initialize_and_apply(cluster: Cluster) -> None:
    source = next(PLUGINS.glob("*/hashicorp/vault")).relative_to(PLUGINS)
    (cluster.folder / "source.tf").write_text(f'terraform {{\n required_providers {{\n vault = {{ source = "{source}" }}\n }}\n}}\n')
    tofu(cluster, "init", f"-plugin-dir={PLUGINS}")
    tofu(cluster, "apply", "-auto-approve")


def add_settings(cluster: Cluster, *settings: str) -> None:
    main = cluster.folder / "main.tf"
    main.write_text(main.read_text().replace("}", "\n".join([*settings, "}"])))
    tofu(cluster, "apply", "-auto-approve")


def list_states(cluster: Cluster) -> list[str]:
    return [version["state"] for version in cluster.admin("key", "get", KEY)["key"]["versions"]]


@pytest.mark.parametrize("way", ["With a certificate", "With a token", "With AppRole"])
def test_the_provider_creates_changes_imports_and_destroys_a_key(cluster: Cluster, way: str):
    create_key(cluster, way)
    tofu(cluster, "plan", "-detailed-exitcode")
    cluster.admin("key", "rotate", KEY)
    add_settings(cluster, "min_decryption_version = 2", "deletion_allowed = true")
    (cluster.folder / "terraform.tfstate").unlink()
    tofu(cluster, "import", RESOURCE, "acme/keys/orders")
    tofu(cluster, "plan", "-detailed-exitcode")
    tofu(cluster, "destroy", "-auto-approve")
    assert list_states(cluster) == ["destroy_scheduled"] * 2


@pytest.mark.parametrize("remedy, states", [
    (f"claviger key restore {KEY} --all --enable", ["enabled"]),
    (f"claviger key rotate {KEY}", ["destroy_scheduled", "enabled"]),
], ids=["restore", "rotate"])
def test_the_provider_adopts_a_key_that_it_has_failed_to_replace(cluster: Cluster, remedy: str, states: list[str]):
    create_key(cluster, "With a certificate")
    add_settings(cluster, "deletion_allowed = true")
    with pytest.raises(AssertionError, match="error creating"):
        tofu(cluster, "apply", "-auto-approve", f"-replace={RESOURCE}")
    cluster.shell(remedy)
    tofu(cluster, "apply", "-auto-approve")
    tofu(cluster, "plan", "-detailed-exitcode")
    assert list_states(cluster) == states


def test_the_provider_reads_back_every_type_of_key(cluster: Cluster):
    (cluster.folder / "types.tf").write_text("""
        resource "vault_transit_secret_backend_key" "typed" {
          for_each         = toset(["hmac", "ed25519", "ecdsa-p256", "ecdsa-p384", "ecdsa-p521", "rsa-2048"])
          backend          = "acme"
          name             = each.key
          type             = each.key
          key_size         = each.key == "hmac" ? 32 : null
          deletion_allowed = true
        }
    """)
    create_key(cluster, "With a certificate")
    tofu(cluster, "plan", "-detailed-exitcode")

    (cluster.folder / "types.tf").unlink()
    tofu(cluster, "apply", "-auto-approve")


def test_the_plan_is_empty_after_an_import_and_the_changes_of_the_migration_guide(cluster: Cluster):
    settings = dict(
        aes="", chacha='type = "chacha20-poly1305"\nderived = true', mac='type = "hmac"\nkey_size = 64', signer='type = "ecdsa-p384"',
        lookup='type = "aes128-gcm96"\nderived = true\nconvergent_encryption = true\ndeletion_allowed = true',
        sops='type = "rsa-2048"', releases='type = "rsa-2048"\nmin_encryption_version = 1',
    )
    keys = "".join(
        f'resource "vault_transit_secret_backend_key" "{name}" {{\nbackend = vault_mount.acme.path\nname = "{name}"\n'
        f"exportable = true\nallow_plaintext_backup = true\n{more}\n}}\n"
        for name, more in settings.items()
    )
    main = cluster.folder / "main.tf"
    main.write_text('resource "vault_mount" "acme" {\npath = "acme"\ntype = "transit"\n}\n' + keys)
    (cluster.folder / "old").mkdir()
    with start_old_server(cluster.folder / "old") as old:
        cluster.exported |= old.variables
        initialize_and_apply(cluster)
        # The provider sets minimum versions only when it updates a key.
        assert old.connect("acme").get("keys/releases")["min_encryption_version"] == 0
        tofu(cluster, "apply", "-auto-approve")
        assert old.run_import(cluster, "acme", "--rsa-sign=releases", "--rsa-decrypt=sops", "--yes").returncode == 0

    follow_page(cluster, "protocols/terraform", "Terraform", "With a token", "terraform")
    main.write_text(re.sub("(exportable|allow_plaintext_backup) = true", "", keys).replace("vault_mount.acme.path", '"acme"'))
    tofu(cluster, "state rm", "vault_mount.acme")
    assert "No changes" in tofu(cluster, "plan", "-detailed-exitcode")


def test_under_a_rotation_rule_the_provider_says_what_to_set_and_leaves_no_key(cluster: Cluster):
    follow_page(cluster, "protocols/terraform", "Terraform", "With a certificate", "terraform")
    cluster.admin("key", "policy", "--max-rotation-period", 90)
    main = cluster.folder / "main.tf"
    main.write_text(re.sub("auto_rotate_period.*", "", main.read_text()))

    with pytest.raises(AssertionError, match="max_rotation_period") as refused:
        initialize_and_apply(cluster)
    assert cluster.admin("key", "list", "--tenant", "acme")["keys"] == []
    assert cluster.audit("--operation", "CreateKey", "--refused").count("bad_request") == 1, "the provider did not retry"

    add_settings(cluster, re.search(r"auto_rotate_period = \d+", str(refused.value))[0])
    tofu(cluster, "plan", "-detailed-exitcode")


def test_the_plan_stays_empty_when_an_older_key_gets_a_schedule(cluster: Cluster):
    follow_page(cluster, "protocols/terraform", "Terraform", "With a certificate", "terraform")
    main = cluster.folder / "main.tf"
    main.write_text(re.sub("auto_rotate_period.*", "", main.read_text()))
    initialize_and_apply(cluster)

    cluster.admin("key", "policy", "--max-rotation-period", 90)
    # The nodes do the same within an hour.
    cluster.admin("key", "update", KEY, "--rotate-every", 90)
    tofu(cluster, "plan", "-detailed-exitcode")
    add_settings(cluster, "deletion_allowed = true")
    tofu(cluster, "destroy", "-auto-approve")
