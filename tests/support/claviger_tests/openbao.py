"""A real OpenBao as the server that keys move away from, and `claviger key import-transit` against it."""

import base64
import contextlib
import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import requests
from claviger_tests.node import APP, ENVIRONMENT, Node, free_port, run, running

TOKEN = "old-token"
TLS_LISTENER = """
listener "tcp" {{
  address = "127.0.0.1:{port}"
  tls_cert_file = "bao.crt"
  tls_key_file = "bao.key"
  tls_require_and_verify_client_cert = true
  tls_client_ca_file = "bao.crt"
}}
"""


def b64(data: bytes) -> str:
    return base64.b64encode(data).decode()


class Refused(Exception):
    pass


class Transit:
    """One mount of either server."""

    def __init__(self, url: str, mount: str, **options: object):
        self.mount, self.url, self.options = mount, f"{url}/v1/{mount}", options
        self.session = requests.Session()

    def send(self, method: str, path: str, body: dict | None = None) -> dict:
        answer = self.session.request(method, f"{self.url}/{path}", json=body, timeout=120, **self.options)
        if not answer.ok:
            raise Refused(f"{answer.status_code} {answer.text}")
        return answer.json() if answer.content else {}

    def post(self, path: str, **body: object) -> dict:
        return self.send("POST", path, body).get("data")

    def get(self, path: str) -> dict:
        return self.send("GET", path)["data"]

    def create(self, name: str, versions: int = 1, **options: object) -> None:
        self.post(f"keys/{name}", **dict(exportable=True) | options)
        for _ in range(versions - 1):
            self.post(f"keys/{name}/rotate")


def connect_to_node(node: Node, mount: str) -> Transit:
    return Transit(node.url, mount, cert=(node.cert, node.key), verify=node.ca)


class OldServer:
    def __init__(self, folder: Path):
        self.folder, self.url, self.tls_port = folder, f"http://127.0.0.1:{free_port()}", free_port()
        self.variables = dict(VAULT_ADDR=self.url, VAULT_TOKEN=TOKEN)

    def connect(self, mount: str, **headers: str) -> Transit:
        return Transit(self.url, mount, headers={"X-Vault-Token": TOKEN} | headers)

    def enable(self, mount: str, **headers: str) -> Transit:
        self.connect("sys", **headers).post(f"mounts/{mount}", type="transit")
        return self.connect(mount, **headers)

    def run_import(self, node: Node, *words: str, **variables: str) -> subprocess.CompletedProcess:
        env = ENVIRONMENT | node.variables("me") | self.variables | variables
        return subprocess.run(["claviger", "key", "import-transit", *words], env=env, capture_output=True, text=True, timeout=300)

    def import_keys(self, node: Node, *words: str, **variables: str) -> dict[str, dict]:
        """The outcome of each key. Checks that the exit status fits."""
        done = self.run_import(node, *words, "--output", "json", **variables)
        assert done.stdout, done.stderr
        keys = {key["name"]: key for key in json.loads(done.stdout)["keys"]}
        assert done.returncode == any(key["state"] in ("skipped", "waiting") for key in keys.values())
        return keys


@contextlib.contextmanager
def start_old_server(folder: Path) -> Iterator[OldServer]:
    """Its second listener has a self-signed certificate for the name `bao.example.org`, and wants the same one from clients."""
    old = OldServer(folder)
    run(
        "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc", "-subj", "/CN=bao",
        "-addext", "subjectAltName=DNS:bao.example.org", "-keyout", "bao.key", "-out", "bao.crt", cwd=folder,
    )
    (folder / "bao.hcl").write_text(TLS_LISTENER.format(port=old.tls_port))
    flags = "-dev", "-dev-no-store-token", f"-dev-root-token-id={TOKEN}", f"-dev-listen-address={old.url.removeprefix('http://')}"
    is_ready = lambda: requests.get(f"{old.url}/v1/sys/mounts/secret/tune", headers={"X-Vault-Token": TOKEN}).ok
    with running(folder / "bao.log", is_ready, "bao", "server", *flags, "-config=bao.hcl", env=dict(HOME=str(folder))):
        yield old


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OldServer]:
    with start_old_server(tmp_path_factory.mktemp("old")) as one:
        yield one


@pytest.fixture
def source(old: OldServer, node: Node, tenant: str) -> Transit:
    node.admin("role", "grant", APP, f"tenants/{tenant}/keys/*=encrypt,decrypt,sign,verify,manage")
    return old.enable(tenant)
