"""Barbican's API with its KMIP plugin, as in docs/protocols/barbican.md. It runs without Keystone, on SQLite."""

import sys

import requests
from claviger_tests import b64, free_port, running
from claviger_tests.manual_node import ManualNode
from cryptography.hazmat.primitives import serialization
from installed import PRODUCTS

PAGE = "protocols/barbican", "OpenStack Barbican"
SERVE = """
import sys, wsgiref.simple_server, paste.deploy
wsgiref.simple_server.make_server("127.0.0.1", int(sys.argv[1]), paste.deploy.loadapp(f"config:{sys.argv[2]}")).serve_forever()
"""
# The usual pipeline from the point where Keystone has named the caller in headers.
PIPELINE = """
[app:main]
paste.app_factory = barbican.api.app:create_main_app
filter-with = microversion
[filter:microversion]
paste.filter_factory = barbican.api.middleware.microversion:MicroversionMiddleware.factory
filter-with = context
[filter:context]
paste.filter_factory = barbican.api.middleware.context:ContextMiddleware.factory
"""
HEADERS = {"X-Identity-Status": "Confirmed", "X-Project-Id": "shop", "X-User-Id": "shop", "X-Roles": "admin,member,reader"}
OTHER_SETTINGS = "[DEFAULT]\ndb_auto_create = true\nhost_href = {url}\n[database]\nconnection = sqlite:///barbican.db\n"


def test_secrets_are_stored_generated_fetched_and_deleted(manual: ManualNode):
    manual.config = manual.config.replace('[kmip]\nlisten = "0.0.0.0:5696"\n', manual.read_block(*PAGE, "toml"))
    manual.restart()
    manual.issue_certificate("barbican")
    manual.shell(manual.read_block(*PAGE, "sh"))
    port, python = free_port(), PRODUCTS / "python"
    url = f"http://127.0.0.1:{port}"
    (manual.folder / "paste.ini").write_text(PIPELINE)
    # Barbican finds this file in its home folder.
    (manual.folder / "barbican.conf").write_text(OTHER_SETTINGS.format(url=url) + manual.read_block(*PAGE, "ini"))

    def call(method: str, path: str, **body: object) -> requests.Response:
        answer = requests.request(method, f"{url}/{path.split('/v1/')[-1]}", json=body or None, headers=HEADERS, timeout=60)
        assert answer.ok, answer.text + (manual.folder / "barbican.log").read_text()[-3000:]
        return answer

    list_objects = lambda: manual.admin("object", "list", "--tenant", "barbican")["objects"]
    command = sys.executable, "-S", "-c", SERVE, port, manual.folder / "paste.ini"
    with running(manual.folder / "barbican.log", lambda: requests.get(url, timeout=60).status_code, *command, env=dict(HOME=str(manual.folder), PYTHONPATH=str(python))):
        password = call("POST", "secrets", payload="two reams", payload_content_type="text/plain", secret_type="passphrase").json()["secret_ref"]
        blob = call(
            "POST", "secrets", payload=b64(b"\0\xff"),
            payload_content_type="application/octet-stream", payload_content_encoding="base64",
        ).json()["secret_ref"]
        order = call("POST", "orders", type="key", meta=dict(algorithm="aes", bit_length=256)).json()["order_ref"]
        key = call("GET", order).json()["secret_ref"]
        assert [entry["state"] for entry in list_objects()] == ["pre_active"] * 3
        manual.restart()
        assert [call("GET", f"{secret}/payload").content for secret in (password, blob)] == [b"two reams", b"\0\xff"]
        assert len(call("GET", f"{key}/payload").content) == 32

        order = call("POST", "orders", type="asymmetric", meta=dict(algorithm="rsa", bit_length=2048)).json()["order_ref"]
        container = call("GET", call("GET", order).json()["container_ref"]).json()
        pair = {entry["name"]: entry["secret_ref"] for entry in container["secret_refs"]}
        private = serialization.load_pem_private_key(call("GET", f"{pair['private_key']}/payload").content, None)
        assert serialization.load_pem_public_key(call("GET", f"{pair['public_key']}/payload").content) == private.public_key()

        for secret in (password, blob, key, *pair.values()):
            call("DELETE", secret)
        assert list_objects() == []
