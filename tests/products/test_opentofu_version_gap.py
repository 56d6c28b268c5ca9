"""Terraform's Vault provider reads and changes keys whose version numbers have the gap of a recovery."""

from pathlib import Path

import pytest
from claviger_tests import run
from claviger_tests.clients import vault_variables
from claviger_tests.recovered_cluster import Recovered
from opentofu import PLUGINS

pytestmark = pytest.mark.usefixtures("isolated")

MAIN = """
terraform {{
  required_providers {{
    vault = {{ source = "{source}" }}
  }}
}}
provider "vault" {{
  skip_child_token = true
}}
resource "vault_transit_secret_backend_key" "key" {{
  backend                = "default"
  name                   = "{name}"
  type                   = "{type}"
  min_decryption_version = {lowest}
}}
output "latest" {{ value = vault_transit_secret_backend_key.key.latest_version }}
"""


@pytest.mark.parametrize("name, key_type", [("retired", "aes256-gcm96"), ("signer", "ecdsa-p256")])
def test_the_provider_imports_and_retires_across_the_gap(recovered: Recovered, tmp_path: Path, name: str, key_type: str):
    env = vault_variables(recovered.node) | dict(VAULT_TOKEN="unused", CHECKPOINT_DISABLE="1")
    tofu = lambda verb, *words: run("tofu", verb, "-no-color", *words, env=env, cwd=tmp_path)
    source = next(PLUGINS.glob("*/hashicorp/vault")).relative_to(PLUGINS)
    (tmp_path / "main.tf").write_text(MAIN.format(source=source, name=name, type=key_type, lowest=recovered.latest))

    tofu("init", f"-plugin-dir={PLUGINS}")
    tofu("import", "vault_transit_secret_backend_key.key", f"default/keys/{name}")
    tofu("apply", "-auto-approve")
    tofu("plan", "-detailed-exitcode")

    assert int(tofu("output", "-raw", "latest")) == recovered.latest
    assert recovered.node.manage_key("get", name)["min_decrypt_version"] == recovered.latest
