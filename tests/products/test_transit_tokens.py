"""sops, cosign, and OpenBao's seal and agent with only a token. The settings are those of their pages in docs/."""

import re
from pathlib import Path

import hvac
import pytest
from claviger_tests import APP, Node, free_port, needs, read_block, read_blocks, run, running
from claviger_tests.openbao import SealedServer


def read_settings(node: Node, page: str, heading: str, language: str) -> str:
    block = re.sub(r"(/etc/openbao/)?ca\.crt", node.ca, read_block(f"docs/protocols/{page}.md", heading, language))
    return block.replace("claviger.example.org:8443", f"127.0.0.1:{node.token_transit}")


@pytest.fixture(scope="module")
def key(node: Node) -> dict:
    node.admin("role", "grant", APP, "tenants/transit/keys/release=manage,sign,verify")
    for name in ("tenants/sops/keys/production", "tenants/openbao/keys/unseal"):
        node.admin("key", "create", name)
        node.admin("role", "grant", APP, f"{name}=encrypt,decrypt")
    return node.access_key(APP, "--expires", "never")


def test_sops(node: Node, key: dict, tmp_path: Path):
    needs("sops")
    (tmp_path / "deploy.token").write_text(key["token"] + "\n")
    (tmp_path / "secrets.yaml").write_text("password: first try\n")
    lines, env = read_settings(node, "sops", "With a token", "sh"), dict(HOME=str(tmp_path))
    assert run("bash", "-euc", lines, env=env, cwd=tmp_path) == "password: first try\n"
    assert " try" not in (tmp_path / "secrets.yaml").read_text()

    addresses = ",".join(f"{url}/v1/sops/keys/production" for url in (node.url, node.token_url))
    env |= dict(VAULT_CACERT=node.ca)
    token, certificate = dict(VAULT_TOKEN=key["token"]), dict(VAULT_CLIENT_CERT=node.cert, VAULT_CLIENT_KEY=node.key)
    (tmp_path / "both.yaml").write_text("a: b\n")
    run("sops", "encrypt", "--in-place", "--hc-vault-transit", addresses, "both.yaml", env=env | token | certificate, cwd=tmp_path)
    for proof in (token, certificate):
        assert run("sops", "decrypt", "both.yaml", env=env | proof | dict(VAULT_MAX_RETRIES="0"), cwd=tmp_path) == "a: b\n"


def test_cosign(node: Node, key: dict, tmp_path: Path):
    needs("cosign")
    (tmp_path / "app.tar").write_text("release 1.0")
    _, commands = read_blocks("docs/protocols/cosign.md", "cosign")
    # Nothing but the node may be asked: the proxy's port is closed.
    env = dict(HOME=str(tmp_path), VAULT_ADDR=node.token_url, VAULT_CACERT=node.ca, HTTPS_PROXY=f"http://127.0.0.1:{free_port()}")
    run("bash", "-euc", commands, env=env | dict(VAULT_TOKEN=key["token"]), cwd=tmp_path)
    assert (tmp_path / "app.sig").read_text()


def test_openbao_unseals_itself(node: Node, key: dict, tmp_path: Path):
    bao = SealedServer(tmp_path, VAULT_TOKEN=key["token"])
    seal = read_settings(node, "openbao", "With a token", "hcl")

    with bao.started(seal, health=501):
        bao.initialize()
    with bao.started(seal):
        assert bao.call("GET", "sys/mounts").ok


def test_openbaos_agent_logs_in_again_through_three_expiries(node: Node, key: dict, tmp_path: Path):
    (tmp_path / "agent.hcl").write_text(read_settings(node, "openbao", "The agent", "hcl").replace("ttl-10m", "ttl-3s"))
    (tmp_path / "role_id").write_text(key["id"] + "\n")
    (tmp_path / "secret_id").write_text(key["secret"] + "\n")
    is_valid = lambda token: hvac.Client(node.token_url, token=token, verify=node.ca).is_authenticated()
    tokens: list[str] = []

    def has_outlived_three_tokens() -> bool:
        token = (tmp_path / "token").read_text()
        if token not in tokens and is_valid(token):
            tokens.append(token)
        return len(tokens) > 3 and not any(map(is_valid, tokens[:3])) and is_valid(token)

    with running(tmp_path / "agent.log", has_outlived_three_tokens, "bao", "agent", "-config=agent.hcl", env=dict(HOME=str(tmp_path))):
        assert "renewed auth token" in (tmp_path / "agent.log").read_text()
