"""SOPS and an auto-unsealed OpenBao keep their data when their keys move, with the steps of docs/migrating.md."""

from pathlib import Path

from claviger_tests import Node, needs, run, wait_until
from claviger_tests.openbao import TOKEN, OldServer, SealedServer, Transit, start_old_server

SEAL = """
seal "transit" {{
  address = "{address}"
  token = "{token}"
  mount_path = "{mount}/"
  key_name = "{key}"
  {more}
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
    (tmp_path / "sealed").mkdir()
    bao = SealedServer(tmp_path / "sealed")

    with start_old_server(tmp_path) as old:
        old.enable(tenant).create("unseal")
        with bao.started(SEAL.format(address=old.url, token=TOKEN, mount=tenant, key="unseal", more=""), health=501):
            recovery_key = bao.initialize()
            wait_until("the server takes a change", lambda: bao.call("PUT", "sys/mounts/before", json=dict(type="transit")).ok)
            snapshot = bao.call("GET", "sys/storage/raft/snapshot").content
            assert bao.call("DELETE", "sys/mounts/before").ok
        assert old.run_import(node, tenant, "--yes").returncode == 0

    token = node.access_key()["token"]
    seal = lambda key, more="": SEAL.format(address=node.token_url, token=token, mount=tenant, key=key, more=f'tls_ca_cert = "{node.ca}"\n{more}')
    has_mount = lambda: "before/" in bao.call("GET", "sys/mounts").json()
    with bao.started(seal("unseal")):
        assert not has_mount()
        assert bao.call("POST", "sys/storage/raft/snapshot", data=snapshot).ok
        wait_until("the snapshot is restored", has_mount)

    node.admin("key", "create", "new", "--tenant", tenant)
    with bao.started(seal("unseal", 'disabled = "true"') + seal("new"), health=503):
        wait_until("the server takes the recovery key", lambda: bao.call("PUT", "sys/unseal", json=dict(key=recovery_key, migrate=True)).ok)
        # The server answers as a standby before it migrates.
        wait_until("the seal is migrated", lambda: "seal migration complete" in bao.log.read_text())
        wait_until("the server is open", has_mount)
    node.admin("key", "disable", "unseal", "--tenant", tenant)
    with bao.started(seal("new")):
        assert has_mount()
