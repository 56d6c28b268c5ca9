"""Runs the snippets of the Python README as they stand. test_installation.py runs its first program."""

import os
import sys
from pathlib import Path
from typing import Any

import claviger
import jwt
import pytest
from claviger.testing import start_dev_node
from claviger_tests import is_listening, read_section, run, wait_until


def read_snippets(heading: str) -> str:
    return read_section("client/python/README.md", heading, "python")


def test_options() -> None:
    with start_dev_node() as node, claviger.Client(node.admin) as admin, claviger.Client(node.app) as client:
        admin.create_key("customers")
        admin.create_key("sessions", "ec_sign_p256_sha256")
        names: dict[str, Any] = {"client": client}
        exec(read_snippets("Options of one call"), names)
        [public_key] = jwt.PyJWKSet.from_json(client.public_key_set("sessions")).keys
        assert jwt.decode_complete(names["token"], public_key, ["ES256"])["header"]["typ"] == "at+jwt"
        assert "typ" not in jwt.get_unverified_header(client.sign_jwt("sessions", {}, headers={"typ": None}))
        as_admin = {**node.app_env, "CLAVIGER_CERT": str(node.admin.cert), "CLAVIGER_KEY_FILE": str(node.admin.key_file)}
        as_admin["CLAVIGER_CONFIG"] = os.devnull
        wait_until("the id is in the audit log", lambda: "order-17" in run("claviger", "audit", "tail", "--output", "json", env=as_admin))
    assert not is_listening(node.app.addr) and not Path(node.app.ca).exists()


def test_a_column_is_encrypted(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    with start_dev_node() as node, claviger.Client(node.admin) as admin, claviger.Client(node.app) as client:
        admin.create_key("customers")
        for name, value in node.app_env.items():
            monkeypatch.setenv(name, value)
        recipe: dict[str, Any] = {}
        exec(read_snippets("Encrypt a database column"), recipe)
        assert capsys.readouterr().out == "ada@example.org\n"

        context = recipe["email_context"]
        ciphertexts = recipe["encrypt_emails"](client, {1: "ada", 2: "bob"})
        admin.rotate_key("customers")
        moved = client.re_encrypt("customers", ciphertexts[2], context(2))
        assert moved.version == 2 and client.decrypt("customers", moved.ciphertext, context(2)) == b"bob"
        with pytest.raises(claviger.RefusedError):
            client.decrypt("customers", ciphertexts[1], context(2))


def test_testing_a_service(tmp_path: Path) -> None:
    (tmp_path / "test_service.py").write_text(read_snippets("Testing your service"))
    assert "2 passed" in run(sys.executable, "-m", "pytest", cwd=tmp_path)
