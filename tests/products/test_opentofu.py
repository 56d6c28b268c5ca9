"""OpenTofu: its state encryption and Vault's provider, with the lines of docs/protocols/opentofu.md and terraform.md."""

import re

import pytest
from claviger_tests.manual_node import ManualNode
from claviger_tests.openbao import start_old_server
from opentofu import PLUGINS, tofu

KEY, RESOURCE = "tenants/acme/keys/orders", "vault_transit_secret_backend_key.orders"


def follow_page(manual: ManualNode, page: str, title: str, way: str, name: str) -> None:
    if way == "With a certificate":
        manual.issue_certificate(name)
    else:
        manual.turn_on_tokens()
    for heading in title, way:
        manual.shell(manual.read_block(page, heading, "sh"))
    (manual.folder / "main.tf").write_text(manual.read_block(page, title, "hcl"))


@pytest.mark.parametrize("way", ["With a certificate", "With a token"])
def test_state_and_plan_are_encrypted_and_open_after_a_rotation(manual: ManualNode, way: str):
    follow_page(manual, "protocols/opentofu", "OpenTofu's state encryption", way, "tofu")
    (manual.folder / "word.tf").write_text('variable "word" {}\noutput "word" { value = var.word }\n')
    tofu(manual, "init")
    tofu(manual, "apply", "-auto-approve", "-var", "word=first-secret")
    assert "first-secret" not in (manual.folder / "terraform.tfstate").read_text()
    manual.admin("key", "rotate", "tenants/tofu/keys/state")
    tofu(manual, "plan", "-out", "plan", "-var", "word=second-secret")
    assert "encrypted_data" in (manual.folder / "plan").read_text()
    tofu(manual, "apply", "plan")
    assert tofu(manual, "output", "-raw", "word") == "second-secret"
    manual.admin("key", "disable", "tenants/tofu/keys/state", "--version", "2")
    with pytest.raises(AssertionError, match="disabled"):
        tofu(manual, "output", "-raw", "word")


def follow_terraform_page(manual: ManualNode, way: str) -> None:
    follow_page(manual, "protocols/terraform", "Terraform", way, "terraform")
    (manual.folder / "way.tf").write_text(manual.read_block("protocols/terraform", way, "hcl"))


def create_key(manual: ManualNode, way: str) -> None:
    follow_terraform_page(manual, way)
    initialize_and_apply(manual)


def initialize_and_apply(manual: ManualNode) -> None:
    source = next(PLUGINS.glob("*/hashicorp/vault")).relative_to(PLUGINS)
    (manual.folder / "source.tf").write_text(f'terraform {{\n required_providers {{\n vault = {{ source = "{source}" }}\n }}\n}}\n')
    tofu(manual, "init", f"-plugin-dir={PLUGINS}")
    tofu(manual, "apply", "-auto-approve")


def add_settings(manual: ManualNode, *settings: str) -> None:
    main = manual.folder / "main.tf"
    main.write_text(main.read_text().replace("}", "\n".join([*settings, "}"])))
    tofu(manual, "apply", "-auto-approve")


def list_states(manual: ManualNode) -> list[str]:
    return [version["state"] for version in manual.admin("key", "get", KEY)["key"]["versions"]]


@pytest.mark.parametrize("way", ["With a certificate", "With a token", "With AppRole"])
def test_the_provider_creates_changes_imports_and_destroys_a_key(manual: ManualNode, way: str):
    create_key(manual, way)
    tofu(manual, "plan", "-detailed-exitcode")
    manual.admin("key", "rotate", KEY)
    add_settings(manual, "min_decryption_version = 2", "deletion_allowed = true")
    (manual.folder / "terraform.tfstate").unlink()
    tofu(manual, "import", RESOURCE, "acme/keys/orders")
    tofu(manual, "plan", "-detailed-exitcode")
    tofu(manual, "destroy", "-auto-approve")
    assert list_states(manual) == ["destroy_scheduled"] * 2


@pytest.mark.parametrize("remedy, states", [
    (f"claviger key restore {KEY} --all --enable", ["enabled"]),
    (f"claviger key rotate {KEY}", ["destroy_scheduled", "enabled"]),
], ids=["restore", "rotate"])
def test_the_provider_adopts_a_key_that_it_has_failed_to_replace(manual: ManualNode, remedy: str, states: list[str]):
    create_key(manual, "With a certificate")
    add_settings(manual, "deletion_allowed = true")
    with pytest.raises(AssertionError, match="error creating"):
        tofu(manual, "apply", "-auto-approve", f"-replace={RESOURCE}")
    manual.shell(remedy)
    tofu(manual, "apply", "-auto-approve")
    tofu(manual, "plan", "-detailed-exitcode")
    assert list_states(manual) == states


def test_the_provider_reads_back_every_type_of_key(manual: ManualNode):
    (manual.folder / "types.tf").write_text("""
        resource "vault_transit_secret_backend_key" "typed" {
          for_each         = toset(["hmac", "ed25519", "ecdsa-p256", "ecdsa-p384", "ecdsa-p521", "rsa-2048"])
          backend          = "acme"
          name             = each.key
          type             = each.key
          key_size         = each.key == "hmac" ? 32 : null
          deletion_allowed = true
        }
    """)
    create_key(manual, "With a certificate")
    tofu(manual, "plan", "-detailed-exitcode")

    (manual.folder / "types.tf").unlink()
    tofu(manual, "apply", "-auto-approve")


def test_the_plan_is_empty_after_an_import_and_the_changes_of_the_migration_guide(manual: ManualNode):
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
    main = manual.folder / "main.tf"
    main.write_text('resource "vault_mount" "acme" {\npath = "acme"\ntype = "transit"\n}\n' + keys)
    (manual.folder / "old").mkdir()
    with start_old_server(manual.folder / "old") as old:
        manual.exported |= old.variables
        initialize_and_apply(manual)
        # The provider sets minimum versions only when it updates a key.
        assert old.connect("acme").get("keys/releases")["min_encryption_version"] == 0
        tofu(manual, "apply", "-auto-approve")
        assert old.run_import(manual, "acme", "--rsa-sign=releases", "--rsa-decrypt=sops", "--yes").returncode == 0

    follow_terraform_page(manual, "With a token")
    main.write_text(re.sub("(exportable|allow_plaintext_backup) = true", "", keys).replace("vault_mount.acme.path", '"acme"'))
    tofu(manual, "state rm", "vault_mount.acme")
    assert "No changes" in tofu(manual, "plan", "-detailed-exitcode")


def test_under_a_rotation_rule_the_provider_says_what_to_set_and_leaves_no_key(manual: ManualNode):
    follow_terraform_page(manual, "With a certificate")
    manual.admin("key", "policy", "--max-rotation-period", 90)
    main = manual.folder / "main.tf"
    main.write_text(re.sub("auto_rotate_period.*", "", main.read_text()))

    with pytest.raises(AssertionError, match="max_rotation_period") as refused:
        initialize_and_apply(manual)
    assert manual.admin("key", "list", "--tenant", "acme")["keys"] == []
    assert manual.audit("--operation", "CreateKey", "--refused").count("bad_request") == 1, "the provider did not retry"

    add_settings(manual, re.search(r"auto_rotate_period = \d+", str(refused.value))[0])
    tofu(manual, "plan", "-detailed-exitcode")


def test_the_plan_stays_empty_when_an_older_key_gets_a_schedule(manual: ManualNode):
    follow_terraform_page(manual, "With a certificate")
    main = manual.folder / "main.tf"
    main.write_text(re.sub("auto_rotate_period.*", "", main.read_text()))
    initialize_and_apply(manual)

    manual.admin("key", "policy", "--max-rotation-period", 90)
    # The nodes do the same within an hour.
    manual.admin("key", "update", KEY, "--rotate-every", 90)
    tofu(manual, "plan", "-detailed-exitcode")
    add_settings(manual, "deletion_allowed = true")
    tofu(manual, "destroy", "-auto-approve")
