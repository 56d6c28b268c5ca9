"""The KMS plugin: with the real kube-apiserver and etcd as docs/protocols/kubernetes.md says, and alone."""

# A parameter has the name of its imported fixture.
# ruff: noqa: F811

import base64
import contextlib
import json
import re
import signal
import stat
from pathlib import Path

import grpc
import pytest
import requests
from claviger_tests.manual_node import Cluster, cluster
from claviger_tests.node import TOP, Node, free_port, needs, run, running
from google.protobuf.wrappers_pb2 import BytesValue


def call(socket: Path, method: str, first_field: bytes = b"") -> bytes:
    with grpc.insecure_channel(f"unix://{socket}", [("grpc.default_authority", "localhost")]) as channel:
        rpc = channel.unary_unary(f"/v2.KeyManagementService/{method}")
        return rpc(BytesValue(value=first_field).SerializeToString(), timeout=20)


def plugin(node: Node, key: str, socket: Path, cluster: str = "prod", who: str = "app") -> contextlib.AbstractContextManager:
    log = node.folder / "plugin.log"
    log.write_text("")
    command = "claviger-kms-plugin", "--socket", socket, "--key", key, "--context", f"cluster={cluster}"
    return running(log, lambda: "serving" in log.read_text(), *command, env=node.variables(who))


@pytest.fixture
def key(node: Node, tenant: str) -> str:
    return node.admin("key", "create", f"tenants/{tenant}/keys/etcd")["key"]["name"]


@pytest.mark.usefixtures("own_network")
def test_the_apiserver_stores_secrets_encrypted_and_reads_them_after_a_rotation(cluster: Cluster, tmp_path: Path):
    needs("kube-apiserver")
    needs("kubectl")
    create_key, rewrite_secrets = cluster.read_blocks("protocols/kubernetes", "Encrypt Kubernetes secrets", "sh")
    cluster.issue_certificate("kubernetes")
    cluster.shell(create_key)
    key, socket, port = "tenants/kubernetes/keys/etcd", tmp_path / "kms.sock", free_port()
    (tmp_path / ".kube").mkdir()
    (tmp_path / ".kube/config").write_text(json.dumps({
        "apiVersion": "v1", "kind": "Config", "current-context": "test",
        "clusters": [dict(name="test", cluster={"server": f"https://localhost:{port}", "certificate-authority": cluster.ca})],
        "users": [dict(name="test", user=dict(token="test"))], "contexts": [dict(name="test", context=dict(cluster="test", user="test"))],
    }))
    etcd, peers = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    config = (TOP / "deploy/kubernetes/kms/encryption.yml").read_text()
    (tmp_path / "encryption.yml").write_text(config.replace("/run/claviger-kms/kms.sock", str(socket)))
    (tmp_path / "tokens").write_text("test,test,1,system:masters\n")
    run("openssl", "genrsa", "-out", tmp_path / "accounts.key")
    api = lambda method, path, **more: requests.request(
        method, f"https://localhost:{port}/{path}", verify=cluster.ca, headers=dict(Authorization="Bearer test"), **more
    )
    apiserver = lambda: running(
        tmp_path / "apiserver.log", lambda: api("GET", "readyz").ok and api("GET", "api/v1/namespaces/default").ok,
        "kube-apiserver", f"--etcd-servers={etcd}", "--encryption-provider-config=encryption.yml",
        "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none",
        f"--secure-port={port}", "--tls-cert-file=pki/node1-server.crt", "--tls-private-key-file=pki/node1-server.key",
        "--token-auth-file=tokens", "--service-account-issuer=test", "--service-account-key-file=accounts.key",
        "--service-account-signing-key-file=accounts.key", "--service-cluster-ip-range=10.0.0.0/24",
    )
    secrets, key_id = "api/v1/namespaces/default/secrets", cluster.admin("key", "get", key)["key"]["id"]
    with plugin(cluster, key, socket, who="kubernetes"), running(
        tmp_path / "etcd.log", lambda: requests.get(f"{etcd}/health").ok, "etcd",
        f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}", f"--listen-peer-urls={peers}",
    ):
        for version in (1, 2):
            with apiserver():
                secret = dict(metadata=dict(name=f"s{version}"), stringData=dict(password="two reams of paper"))
                api("POST", secrets, json=secret).raise_for_status()
                assert base64.b64decode(api("GET", f"{secrets}/s1").json()["data"]["password"]) == b"two reams of paper"
                cluster.shell(rewrite_secrets)
            # Only the page's commands move the first secret to version 2.
            place = base64.b64encode(b"/registry/secrets/default/s1").decode()
            stored = base64.b64decode(requests.post(f"{etcd}/v3/kv/range", json=dict(key=place)).json()["kvs"][0]["value"])
            assert stored.startswith(b"k8s:enc:kms:v2:claviger:") and b"reams" not in stored
            assert f"{key_id}.{version}".encode() in stored
            cluster.admin("key", "rotate", key)


def test_the_socket_the_context_and_refusals(node: Node, key: str):
    socket = node.folder / "run/kms.sock"
    with plugin(node, key, socket) as process:
        process.send_signal(signal.SIGHUP)  # is ignored
        assert [stat.S_IMODE(path.stat().st_mode) for path in (socket, socket.parent)] == [0o600, 0o700]
        for taken, why in ((socket, "another program listens"), (node.ca, "not a socket")):
            with pytest.raises(AssertionError, match=why):
                run("claviger-kms-plugin", "--socket", taken, "--key", key, env=node.variables())
        ciphertext = BytesValue.FromString(call(socket, "Encrypt", b"seed")).value
        assert BytesValue.FromString(call(socket, "Decrypt", ciphertext)).value == b"seed"
    # The killed plugin has left its socket behind.
    with plugin(node, key, socket, cluster="test"):
        for method, data, code in (
            ("Decrypt", ciphertext, "INVALID_ARGUMENT"), ("Encrypt", bytes(65537), "INVALID_ARGUMENT"),
            ("Version", b"", "UNIMPLEMENTED"),
        ):
            with pytest.raises(grpc.RpcError, match=code):
                call(socket, method, data)
        assert re.search(rb"ok..[0-9a-f]{32}\.1$", call(socket, "Status"))
        node.admin("key", "disable", key)
        assert b"disabled" in call(socket, "Status")
