"""Unmodified products: MongoDB's encryption library, sops and OpenBao. The settings of OpenBao are those of its page in docs/."""

import json
import re
import sys
from pathlib import Path

import bson
import pytest
from claviger_tests import Node, needs, read_block, run
from claviger_tests.clients import vault_variables
from claviger_tests.openbao import SealedServer
from openbao_seals import PAGE, format_seal
from pymongocrypt.explicit_encrypter import ExplicitEncrypter
from pymongocrypt.mongocrypt import MongoCryptOptions
from pymongocrypt.state_machine import MongoCryptCallback


class Driver(MongoCryptCallback):
    """What a MongoDB driver does for libmongocrypt: it carries the bytes of KMIP, and stores the wrapped data key."""

    collection_info = mark_command = close = None
    bson_encode = staticmethod(bson.encode)

    def __init__(self, node: Node):
        self.node, self.keys = node, []

    def kms_request(self, kms_context) -> None:
        with self.node.connect(self.node.kmip) as connection:
            connection.sendall(kms_context.message)
            while kms_context.bytes_needed:
                kms_context.feed(connection.recv(kms_context.bytes_needed) or pytest.fail("no answer"))

    def fetch_keys(self, filter: bytes) -> list[bytes]:
        return self.keys

    def insert_data_key(self, data_key: bytes) -> bson.Binary:
        self.keys.append(data_key)
        return bson.decode(data_key)["_id"]


@pytest.mark.parametrize("delegated, rights", [(False, "create,export"), (True, "create,use")])
def test_mongodb_creates_uses_and_reads_back_a_data_key(node: Node, delegated: bool, rights: str):
    node.allow_objects(f"mongodb={rights}")
    driver, value = Driver(node), bson.encode({"v": "4111 1111 1111 1111"})
    # A new one has no cached keys.
    library = lambda: ExplicitEncrypter(driver, MongoCryptOptions({"kmip": {"endpoint": f"127.0.0.1:{node.kmip}"}}))
    key_id = library().create_data_key("kmip", {"delegated": delegated})
    ciphertext = library().encrypt(value, "AEAD_AES_256_CBC_HMAC_SHA_512-Random", key_id=bytes(key_id))
    assert b"4111 1111" not in ciphertext and library().decrypt(ciphertext) == value


def test_sops_encrypts_edits_and_decrypts(node: Node, tenant: str, tmp_path: Path):
    needs("sops")
    node.admin("key", "create", f"tenants/{tenant}/keys/sops")
    file, env = tmp_path / "secrets.yaml", vault_variables(node) | dict(EDITOR="sed -i s/first/second/")
    file.write_text("password: first try\n")
    run("sops", "encrypt", "--in-place", "--hc-vault-transit", f"{node.url}/v1/{tenant}/keys/sops", file, env=env)
    node.admin("key", "rotate", f"tenants/{tenant}/keys/sops")
    run("sops", "edit", file, env=env)
    assert " try" not in file.read_text()
    assert run("sops", "decrypt", file, env=env) == "password: second try\n"


def test_the_bao_command(node: Node, tenant: str):
    bao = lambda *words: run("bao", *words, env=vault_variables(node))
    bao("write", f"{tenant}/keys/k", "auto_rotate_period=720h")
    ciphertext = bao("write", "-field=ciphertext", f"{tenant}/encrypt/k", "plaintext=dGV4dA==")
    assert bao("write", "-field=plaintext", f"{tenant}/decrypt/k", f"ciphertext={ciphertext}") == "dGV4dA=="
    assert json.loads(bao("list", "-format=json", f"{tenant}/keys")) == ["k"]
    assert re.search(r"Sealed +false", bao("status"))
    assert re.search(rf"{tenant}/ +transit", bao("secrets", "list"))


def create_unseal_key_pair(node: Node) -> str:
    program = read_block("docs/protocols/openbao.md", "With KMIP", "python")
    for theirs, ours in {
        '"claviger.example.org", 5696': f'"127.0.0.1", {node.kmip}', "openbao.crt": node.cert, "openbao.key": node.key, '"ca.crt"': f'"{node.ca}"',
    }.items():
        program = program.replace(theirs, ours)
    return run(sys.executable, "-W", "ignore", "-c", program).strip()


@pytest.mark.parametrize("seal, uses_rsa", [("transit", False), ("kmip", False), ("kmip", True)])
def test_openbao_unseals_itself(node: Node, tenant: str, tmp_path: Path, seal: str, uses_rsa: bool):
    node.admin("key", "create", f"tenants/{tenant}/keys/unseal")
    if uses_rsa:
        node.allow_objects(f"{tenant}=create,use")
        object_id = create_unseal_key_pair(node)
        algorithm = re.search("`(encrypt_alg = .*?)`", PAGE)[1]
        config = format_seal(seal, node, tenant, object_id).replace(f'"{object_id}"', f'"{object_id}"\n{algorithm}')
    else:
        config = format_seal(seal, node, tenant, node.app("object", "create", "unseal", "--tenant", tenant)["object"]["id"])

    bao = SealedServer(tmp_path)
    with bao.started(config, health=501):
        bao.initialize()
    node.admin("key", "rotate", f"tenants/{tenant}/keys/unseal")
    with bao.started(config):
        assert bao.call("GET", "sys/mounts").ok
