"""Runs docs/migrating.md with a real OpenBao server as the old system, and the Python program of docs/tour.md."""

import base64
import re
import sys
from pathlib import Path

import hvac
from conftest import ENVIRONMENT, TOP, Node, free_port, needs, run, running

BEFORE = """
vault() { bao "$@"; }
cp -r "$PREPARED/old" .
"""
AFTER = """
for name in 1 2; do
  grep '^vault:v1:Q0xBV' new/$name
  decrypt_new new/$name | cmp - "$PREPARED/plain/$name"
done
[ ! -e new/broken ]
[ "$(new_vault write -field=valid transit/verify/releases input=aGVsbG8= signature="$SIGNATURE")" = true ]
"""


def test_move_from_openbao(tmp_path: Path) -> None:
    needs("bao")
    page = (TOP / "docs/migrating.md").read_text()
    # tests/e2e/pages/migrating.sh runs this section.
    page, removed = re.subn(r"### From AWS KMS.*?(?=### )", "", page, flags=re.S)
    assert removed == 1
    page = page.replace("127.0.0.1:8443", f"127.0.0.1:{free_port()}")
    page = page.replace("clavigerd dev ", f"clavigerd dev --listen 127.0.0.1:{free_port()} ")
    (tmp_path / "page.md").write_text(f"```sh{BEFORE}```\n{page}\n```sh{AFTER}```\n")

    address = f"127.0.0.1:{free_port()}"
    old = hvac.Client(f"http://{address}", token="old-token")
    server = "bao", "server", "-dev", "-dev-no-store-token", "-dev-root-token-id=old-token", f"-dev-listen-address={address}"
    with running(tmp_path / "bao.log", old.is_authenticated, *server, env=dict(HOME=str(tmp_path))):
        old.sys.enable_secrets_engine("transit")
        transit = old.secrets.transit
        transit.create_key("orders")
        transit.create_key("releases", key_type="ecdsa-p256")
        for directory in "old", "plain":
            (tmp_path / directory).mkdir()
        # One file ends with a newline, as most tools would write it.
        for name, plaintext, end in ("1", b"order 1", "\n"), ("2", bytes(range(256)), ""):
            ciphertext = transit.encrypt_data("orders", base64.b64encode(plaintext).decode())["data"]["ciphertext"]
            (tmp_path / "old" / name).write_text(ciphertext + end)
            (tmp_path / "plain" / name).write_bytes(plaintext)
        (tmp_path / "old/broken").write_text("vault:v1:broken")
        signature = transit.sign_data("releases", "aGVsbG8=")["data"]["signature"]

        env = dict(VAULT_ADDR=old.url, VAULT_TOKEN="old-token", PREPARED=str(tmp_path), SIGNATURE=signature)
        assert "\nhello\n" in run(TOP / "docs/tour.sh", tmp_path / "page.md", env=env)


def test_the_program_of_the_tour(node: Node) -> None:
    (program,) = re.findall(r"```python\n(.*?)```", (TOP / "docs/tour.md").read_text(), re.S)
    node.admin("key", "create", "invoices")
    path = f"{TOP / 'client/python/src'}:{ENVIRONMENT.get('PYTHONPATH', '')}"
    assert run(sys.executable, "-c", program, env=node.variables() | dict(PYTHONPATH=path)) == "in confidence\n"
