"""Runs docs/migrating.md with a real OpenBao server as the old system, and the first steps of other pages."""

import base64
import re
import sqlite3
import sys
from pathlib import Path

import hvac
import pytest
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

ln -s "$PREPARED/shop.db" .
card() { "$PYTHON" -c 'import sqlite3; print(*sqlite3.connect("shop.db").execute("SELECT card FROM orders WHERE id = 3").fetchone())'; }
"$PYTHON" "$PREPARED/move.py" > moved.txt
[ "$(cut -d: -f1,2 moved.txt)" = $'hello\\nnot moved: row 1' ]
card | grep '^vault:v1:Q0xBV' > first
"$PYTHON" "$PREPARED/move.py" | cmp - moved.txt
card | cmp - first
claviger key rotate orders --tenant transit
"$PYTHON" "$PREPARED/rewrap.py"
card | grep '^vault:v2:Q0xBV' > second
decrypt_new second | cmp - "$PREPARED/plain/2"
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
    connect, move, rewrap = re.findall(r"```python\n(.*?)```", page, re.S)
    (tmp_path / "move.py").write_text(connect + move)
    (tmp_path / "rewrap.py").write_text(connect + move.replace("update_cards(move)\n", rewrap))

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
        with sqlite3.connect(tmp_path / "shop.db") as db:
            db.execute("CREATE TABLE orders (id INTEGER PRIMARY KEY, card TEXT)")
            db.execute("INSERT INTO orders VALUES (1, 'vault:v1:broken'), (2, NULL), (3, ?)", [ciphertext])
        signature = transit.sign_data("releases", "aGVsbG8=")["data"]["signature"]

        env = dict(VAULT_ADDR=old.url, VAULT_TOKEN="old-token", PREPARED=str(tmp_path), SIGNATURE=signature, PYTHON=sys.executable)
        assert "\nhello\n" in run(TOP / "docs/tour.sh", tmp_path / "page.md", env=env)


def test_the_program_of_the_tour(node: Node) -> None:
    (program,) = re.findall(r"```python\n(.*?)```", (TOP / "docs/tour.md").read_text(), re.S)
    node.admin("key", "create", "invoices")
    path = f"{TOP / 'client/python/src'}:{ENVIRONMENT.get('PYTHONPATH', '')}"
    assert run(sys.executable, "-c", program, env=node.variables() | dict(PYTHONPATH=path)) == "in confidence\n"


def test_the_first_try_of_the_protocols(tmp_path: Path) -> None:
    page = (TOP / "docs/protocols.md").read_text()
    for port in "5696", "8200":
        page = page.replace(f"127.0.0.1:{port}", f"127.0.0.1:{free_port()}")
    start, use, *_ = re.findall(r"```sh\n(.*?)```", page, re.S)
    shell = lambda lines: run("bash", "-euc", lines, env=dict(HOME=str(tmp_path)), cwd=tmp_path)
    ready = lambda: shell(". claviger-dev/env; claviger role list")
    with running(tmp_path / "node.log", ready, *start.split(), "--listen", f"127.0.0.1:{free_port()}"):
        assert "vault:v1:Q0xBV" in shell(use)


@pytest.mark.parametrize("folder, keys", [("client", 1), ("client/go", 2), ("client/java", 1), ("client/node", 1), ("client/python", 2)])
def test_a_library_page_creates_its_keys(node: Node, tenant: str, tmp_path: Path, folder: str, keys: int) -> None:
    """tests/libraries and tests/e2e build and run the programs of these pages."""
    (line,) = re.findall(r"^\. dev/env && .*", (TOP / folder / "README.md").read_text(), re.M)
    (tmp_path / "dev").symlink_to(node.folder / "node")
    run("bash", "-euc", line, env=dict(HOME=str(tmp_path), CLAVIGER_TENANT=tenant), cwd=tmp_path)
    assert len(node.admin("key", "list", "--tenant", tenant)["keys"]) == keys
