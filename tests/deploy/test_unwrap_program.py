"""A node opens itself through each program of docs/unwrap-program.md, by the lines of that page."""

import contextlib
import json
import os
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from claviger_tests import APP, ENVIRONMENT, Node, free_port, is_listening, needs_isolation, read_block, run, running, wait_until

PAGE = "docs/unwrap-program.md"
CONFIG = """
node = {{ id = 1, data_dir = "data", cluster = "acme", region = "here" }}
listen = {{ clients = "127.0.0.1:{port}", peers = "127.0.0.1:0", metrics = "127.0.0.1:0" }}
tls.clients = {{ ca = "pki/node-1/callers-ca.pem", cert = "pki/node-1/server.pem", key = "pki/node-1/server.key" }}
tls.peers = {{ ca = "pki/node-1/peers-ca.pem", cert = "pki/node-1/peer.pem", key = "pki/node-1/peer.key" }}
peers = {{ 1 = "127.0.0.1:1" }}
founders = {{ administrators = ["spiffe://example.org/claviger/operator/root"] }}
"""
Provider = Callable[[Path, Node], contextlib.AbstractContextManager[dict[str, str]]]


def wrap_program(folder: Path, name: str, script: str) -> str:
    """Returns a PATH on which `script` stands before the real program."""
    (folder / "bin").mkdir()
    (folder / "bin" / name).write_text(f'#!/bin/sh\n{script} "$@"\n')
    (folder / "bin" / name).chmod(0o755)
    return f"{folder}/bin:{os.environ['PATH']}"


@contextlib.contextmanager
def tpm(folder: Path, _: Node) -> Iterator[dict[str, str]]:
    ports = "--server", "type=tcp,port=2321", "--ctrl", "type=tcp,port=2322"
    command = "swtpm", "socket", "--tpm2", "--tpmstate", "dir=.", *ports, "--flags", "not-need-init,startup-clear"
    with running(folder / "swtpm.log", lambda: is_listening("127.0.0.1:2321"), *command):
        # Behind /dev/tpmrm0 the kernel frees the sessions that a program leaves. swtpm has room for three.
        path = wrap_program(folder, "systemd-creds", "tpm2_flushcontext -l; tpm2_flushcontext -t; exec /usr/bin/systemd-creds")
        yield dict(TPM2TOOLS_TCTI="swtpm:port=2321", PATH=path)


@contextlib.contextmanager
def openbao(folder: Path, _: Node) -> Iterator[dict[str, str]]:
    env = dict(BAO_ADDR="http://127.0.0.1:8200", BAO_TOKEN="test", HOME=str(folder))
    with running(folder / "bao.log", lambda: run("bao", "secrets", "enable", "transit", env=env), "bao", "server", "-dev", "-dev-root-token-id=test", env=env):
        run("bao", "write", "-f", "transit/keys/claviger-1", env=env)
        yield env


@contextlib.contextmanager
def aws(folder: Path, node: Node) -> Iterator[dict[str, str]]:
    """The stand-in for AWS KMS is another Claviger."""
    node.admin("key", "create", "tenants/aws/keys/claviger-1")
    node.admin("role", "grant", APP, "tenants/aws/keys/claviger-1=encrypt,decrypt")
    key = node.access_key(APP, "--tenant", "aws")
    path = wrap_program(folder, "aws", f"unset PYTHONPATH; exec /usr/bin/aws --endpoint-url {node.aws_url}")
    yield dict(
        PATH=path, AWS_ACCESS_KEY_ID=key["id"], AWS_SECRET_ACCESS_KEY=key["secret"], AWS_CA_BUNDLE=node.ca,
        AWS_DEFAULT_REGION="eu-west-1", AWS_EC2_METADATA_DISABLED="true", HOME=str(folder),
    )


@contextlib.contextmanager
def claviger(folder: Path, node: Node) -> Iterator[dict[str, str]]:
    node.admin("key", "create", "claviger-1")
    node.admin("role", "grant", APP, "claviger-1=encrypt,decrypt")
    (folder / "other.toml").write_text(f'addr = "127.0.0.1:{node.grpc}"\nca = "{node.ca}"\ncert = "{node.cert}"\nkey_file = "{node.key}"\n')
    yield {}


@pytest.mark.parametrize("heading, provider", [
    ("A TPM, with systemd-creds", tpm), ("A TPM, with clevis", tpm), ("OpenBao or Vault", openbao), ("AWS KMS", aws), ("Another Claviger", claviger),
])
def test_a_node_opens_itself_after_a_restart_but_not_after_a_seal(node: Node, tmp_path: Path, heading: str, provider: Provider):
    needs_isolation()
    port, log = free_port(), tmp_path / "node.log"
    block = lambda language: read_block(PAGE, heading, language).replace("/dev/tpmrm0", "swtpm:port=2321")
    as_root = dict(CLAVIGER_ADDR=f"127.0.0.1:{port}", CLAVIGER_CONFIG="pki/operator-root/config.toml")
    shell = lambda script, env=as_root: run("bash", "-euo", "pipefail", "-c", script, env=env, cwd=tmp_path)

    def status() -> dict:
        command = "claviger", "operator", "status", "--output", "json"
        printed = subprocess.run(command, env=ENVIRONMENT | as_root, cwd=tmp_path, capture_output=True, timeout=60).stdout
        return json.loads(printed)["endpoints"][0]["seal"] if printed else {}

    def custodians(command: str) -> None:
        shell(f"for who in ada ben; do claviger --config pki/custodian-$who/config.toml {command} --identity people/$who.custodian; done")

    def with_approvals(command: str) -> str:
        assert "must approve" in shell(f"! {command} 2>&1")
        custodians(f"approval sign {json.loads(shell('claviger approval list --output json'))['requests'][0]['request']} --yes")
        return shell(f"{command} && claviger operator slot list")

    (tmp_path / "clavigerd.toml").write_text(CONFIG.format(port=port) + block("toml"))
    shell("""
        claviger cert bootstrap --out pki --domain example.org --nodes 1 --operator root --custodian ada,ben
        for who in ada ben; do claviger custodian keygen --name spiffe://example.org/claviger/custodian/$who --out people; done""", {})
    with provider(tmp_path, node) as env:
        shell(block("sh") + "clavigerd hsm-key --config clavigerd.toml", env)
        started = lambda: running(log, status, "clavigerd", "run", "--config", "clavigerd.toml", env=env)
        with started():
            shell("""claviger operator init --threshold 2 --few-spares --out shares --custodian people/ada.custodian.pub \
                --custodian people/ben.custodian.pub --administrator spiffe://example.org/claviger/operator/root""")
            custodians("custodian offer shares/$who.share")
            shell("claviger operator status --wait 60 && claviger key create invoices")
            assert "the program of node 1" in with_approvals("claviger operator slot add")

        (wrapped,) = tmp_path.glob("slot.*")
        wrapped.rename(tmp_path / "away")
        with started():
            wait_until("the cause is in the log", lambda: "failed (exit status" in log.read_text())
            assert (status()["state"], status()["hsm"]) == ("sealed", "away")
            (tmp_path / "away").rename(wrapped)
            shell("claviger operator status --wait 90 && claviger key get invoices")
        with started():
            shell("claviger operator status --wait 60 && claviger operator seal")
        with started():
            wait_until("the node says why it stays sealed", lambda: "sealed by hand" in status()["stays_sealed"])
            assert (status()["state"], status()["hsm"]) == ("sealed", "ready")
            custodians("custodian offer shares/$who.share")
            shell("claviger operator status --wait 60")
            assert "the program" not in with_approvals("claviger operator slot remove 2")
        with started():
            wait_until("the node has no slot", lambda: "none of the slots" in status()["stays_sealed"])
