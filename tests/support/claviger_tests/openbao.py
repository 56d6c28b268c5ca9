"""Real servers: an OpenBao or Vault that keys move away from, and an OpenBao that a node unseals."""

import contextlib
import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import requests
from claviger_tests.cluster import Member
from claviger_tests.manual import read_block
from claviger_tests.network import free_address, free_port
from claviger_tests.node import Node
from claviger_tests.programs import TOP, run, running, showing_log, try_run

TOKEN = "old-token"
STORAGE = """
api_addr = "http://{clients}"
cluster_addr = "https://{peers}"
storage "raft" {{
  path = "."
  performance_multiplier = 1
}}
listener "tcp" {{
  address = "{clients}"
  cluster_address = "{peers}"
  tls_disable = true
}}
"""
RAFT = """
cluster_addr = "https://{peers}"
storage "raft" {{
  path = "."
  performance_multiplier = 1
}}
"""
TLS_LISTENER = """
listener "tcp" {{
  address = "127.0.0.1:{port}"
  tls_cert_file = "bao.crt"
  tls_key_file = "bao.key"
  tls_require_and_verify_client_cert = true
  tls_client_ca_file = "bao.crt"
}}
"""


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

    def post(self, path: str, **body: object) -> Any:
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
    def __init__(self, folder: Path, program: str | Path = "bao"):
        self.folder, self.url, self.tls_port = folder, f"http://127.0.0.1:{free_port()}", free_port()
        self.program = program
        self.is_openbao = program == "bao"
        self.variables = dict(VAULT_ADDR=self.url, VAULT_TOKEN=TOKEN)

    def connect(self, mount: str, **headers: str) -> Transit:
        return Transit(self.url, mount, headers={"X-Vault-Token": TOKEN} | headers)

    def enable(self, mount: str, **headers: str) -> Transit:
        self.connect("sys", **headers).post(f"mounts/{mount}", type="transit")
        return self.connect(mount, **headers)

    def run_lines(self, node: Node, lines: str, cwd: Path | None = None) -> subprocess.CompletedProcess:
        """Runs shell lines as the administrator of both servers. `vault` and `bao` both are this server's command."""
        commands = "".join(f'{name}() {{ command {self.program} "$@"; }}\n' for name in ("vault", "bao"))
        return try_run("bash", "-euo", "pipefail", "-c", commands + lines, env=node.variables("me") | self.variables, cwd=cwd)

    def run_import(self, node: Node, *words: str, **variables: str) -> subprocess.CompletedProcess:
        return try_run("claviger", "key", "import-transit", *words, env=node.variables("me") | self.variables | variables)

    def import_keys(self, node: Node, *words: str, **variables: str) -> dict[str, dict]:
        """The outcome of each key. Checks that the exit status fits."""
        done = self.run_import(node, *words, "--output", "json", **variables)
        assert done.stdout, done.stderr
        report = json.loads(done.stdout)
        keys = {key["name"]: key for key in report["keys"]}

        # The report of 0.5.0 has neither `mark` nor `drifted`.
        is_incomplete = any(part.get("state") in ("skipped", "waiting") for part in [report.get("mark", {}), *keys.values()])
        assert done.returncode == (is_incomplete or report.get("drifted", False)), done.stdout
        return keys


@contextlib.contextmanager
def start_old_server(folder: Path, program: str | Path = "bao", raft: bool = False) -> Iterator[OldServer]:
    """Its second listener has a self-signed certificate for the name `bao.example.org`, and wants the same one from clients.

    With `raft`, it starts more slowly, but can save a snapshot.
    """
    old = OldServer(folder, program)
    run(
        "openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc", "-subj", "/CN=bao",
        "-addext", "subjectAltName=DNS:bao.example.org", "-keyout", "bao.key", "-out", "bao.crt", cwd=folder,
    )
    (folder / "bao.hcl").write_text(TLS_LISTENER.format(port=old.tls_port) + (RAFT.format(peers=free_address()) if raft else ""))
    flags = "-dev", f"-dev-root-token-id={TOKEN}", f"-dev-listen-address={old.url.removeprefix('http://')}"
    is_ready = lambda: requests.get(f"{old.url}/v1/sys/mounts/secret/tune", headers={"X-Vault-Token": TOKEN}).ok
    with running(folder / "bao.log", is_ready, program, "server", *flags, "-config=bao.hcl", env=dict(HOME=str(folder))):
        yield old


class SealedServer:
    """An OpenBao with storage, which a seal in its configuration opens."""

    def __init__(self, folder: Path, **variables: str):
        self.folder = folder
        self.variables = dict(HOME=str(folder)) | variables
        self.clients, self.peers = free_address(), free_address()
        self.log = folder / "bao.log"
        self.root_token = ""

    def call(self, method: str, path: str, **options: Any) -> requests.Response:
        return requests.request(method, f"http://{self.clients}/v1/{path}", headers={"X-Vault-Token": self.root_token}, **options)

    @contextlib.contextmanager
    def started(self, seals: str, health: int = 200) -> Iterator[None]:
        """Waits for this status of sys/health: 200 is open, 501 is not initialized, and 503 is sealed."""
        (self.folder / "bao.hcl").write_text(seals + STORAGE.format(clients=self.clients, peers=self.peers))
        is_ready = lambda: self.call("GET", "sys/health").status_code == health
        with running(self.log, is_ready, "bao", "server", "-config=bao.hcl", env=self.variables), showing_log(self.log):
            yield

    def initialize(self) -> str:
        """Returns the recovery key."""
        made = self.call("PUT", "sys/init", json=dict(recovery_shares=1, recovery_threshold=1))
        assert made.ok, made.text

        self.root_token = made.json()["root_token"]
        return made.json()["recovery_keys"][0]


def end_sharing(node: Node, tenant: str) -> None:
    node.admin("key", "policy", "--tenant", tenant, "--shared-with-old-server=false")


def try_roll_back(node: Member, old: OldServer) -> subprocess.CompletedProcess:
    """Runs the manual's lines that restore the tenant `transit` into the mount `transit-back`. OpenBao needs Raft storage for them."""
    lines = read_block("docs/migrating.md", "Roll back", "bash")
    lines = lines.replace("python3 read.py", f"{sys.executable} -B {TOP}/docs/vectors/read.py").replace("--share ", "--share shares/")
    if old.is_openbao:
        lines = lines.replace("--server vault", "--server openbao")
    else:
        # Vault 1.1.3 has no Raft storage.
        lines = re.sub("vault operator raft .*", "", lines)
    return old.run_lines(node, lines, cwd=node.cluster.folder)


def roll_back(node: Member, old: OldServer) -> Transit:
    """Returns the new mount."""
    done = try_roll_back(node, old)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "not restored" not in done.stdout, done.stdout + done.stderr
    return old.connect("transit-back")
