"""SOPS and an auto-unsealed OpenBao keep their data when their keys move, with the steps of docs/migrating.md."""

import time
from pathlib import Path

import pytest
import requests
from claviger_tests.node import Node, free_port, needs, run, running
from claviger_tests.openbao import TOKEN, OldServer, Transit, old, source, start_old_server

SEAL = """
seal "transit" {{
  address = "{address}"
  token = "{token}"
  mount_path = "{mount}/"
  key_name = "{key}"
  {more}
}}
"""
STORAGE = """
api_addr = "http://127.0.0.1:{clients}"
cluster_addr = "https://127.0.0.1:{peers}"
storage "raft" {{
  path = "."
  performance_multiplier = 1
}}
listener "tcp" {{
  address = "127.0.0.1:{clients}"
  cluster_address = "127.0.0.1:{peers}"
  tls_disable = true
}}
"""


def test_sops_opens_its_old_files_and_the_old_server_opens_new_ones(old: OldServer, node: Node, source: Transit, tenant: str, tmp_path: Path):
    needs("sops")
    on_old = old.variables | dict(HOME=str(tmp_path))
    on_new = dict(HOME=str(tmp_path), VAULT_CACERT=node.ca, VAULT_TOKEN=node.access_key()["token"], EDITOR="sed -i s/first/second/")
    files = [tmp_path / f"{key_type}.yaml" for key_type in ("aes256-gcm96", "chacha20-poly1305", "rsa-2048")]
    for file in files:
        source.create(file.stem, type=file.stem)
        file.write_text("password: first\n")
        run("sops", "encrypt", "--in-place", "--hc-vault-transit", f"{source.url}/keys/{file.stem}", file, env=on_old)

    assert old.run_import(node, tenant, "--rsa-decrypt=rsa-2048", "--yes").returncode == 0
    for file in files:
        file.write_text(file.read_text().replace(f"vault_address: {old.url}", f"vault_address: {node.token_url}"))
        assert run("sops", "decrypt", file, env=on_new) == "password: first\n"
        run("sops", "edit", file, env=on_new)
        run("sops", "rotate", "--in-place", file, env=on_new)

        file.write_text(file.read_text().replace(node.token_url, old.url))
        assert run("sops", "decrypt", file, env=on_old) == "password: second\n"


def test_openbao_unseals_with_its_imported_key_and_then_migrates_to_a_new_one(node: Node, tenant: str, tmp_path: Path):
    folder, clients, peers = tmp_path / "sealed", free_port(), free_port()
    folder.mkdir()
    url = f"http://127.0.0.1:{clients}/v1"
    health = lambda: requests.get(f"{url}/sys/health").status_code

    def start(status: int, *seals: str):
        (folder / "bao.hcl").write_text("".join(seals) + STORAGE.format(clients=clients, peers=peers))
        return running(folder / "bao.log", lambda: health() == status, "bao", "server", "-config=bao.hcl", env=dict(HOME=str(folder)))

    def wait_until(condition) -> None:
        deadline = time.monotonic() + 90
        while not condition():
            if time.monotonic() > deadline:
                pytest.fail((folder / "bao.log").read_text()[-4000:])
            time.sleep(0.1)

    with start_old_server(tmp_path) as old:
        old.enable(tenant).create("unseal")
        with start(501, SEAL.format(address=old.url, token=TOKEN, mount=tenant, key="unseal", more="")):
            made = requests.put(f"{url}/sys/init", json=dict(recovery_shares=1, recovery_threshold=1)).json()
            call = lambda method, path, **more: requests.request(method, f"{url}/{path}", headers={"X-Vault-Token": made["root_token"]}, **more)
            wait_until(lambda: call("PUT", "sys/mounts/before", json=dict(type="transit")).ok)
            snapshot = call("GET", "sys/storage/raft/snapshot").content
            assert call("DELETE", "sys/mounts/before").ok
        assert old.run_import(node, tenant, "--yes").returncode == 0

    token = node.access_key()["token"]
    seal = lambda key, more="": SEAL.format(address=node.token_url, token=token, mount=tenant, key=key, more=f'tls_ca_cert = "{node.ca}"\n{more}')
    has_mount = lambda: "before/" in call("GET", "sys/mounts").json()
    with start(200, seal("unseal")):
        assert not has_mount()
        assert call("POST", "sys/storage/raft/snapshot", data=snapshot).ok
        wait_until(has_mount)

    node.admin("key", "create", "new", "--tenant", tenant)
    with start(503, seal("unseal", 'disabled = "true"'), seal("new")):
        wait_until(lambda: requests.put(f"{url}/sys/unseal", json=dict(key=made["recovery_keys"][0], migrate=True)).ok)
        # The server answers as a standby before it migrates.
        wait_until(lambda: "seal migration complete" in (folder / "bao.log").read_text())
        wait_until(has_mount)
    node.admin("key", "disable", "unseal", "--tenant", tenant)
    with start(200, seal("new")):
        assert has_mount()
