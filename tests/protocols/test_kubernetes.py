"""The KMS plugin: with the real kube-apiserver and etcd as docs/protocols/kubernetes.md says, and alone."""

import base64
import re
import signal
import stat
from pathlib import Path

import grpc
import pytest
import requests
from claviger_tests import Node, b64, needs, run
from claviger_tests.kubernetes import ApiServer
from claviger_tests.manual_node import ManualNode
from google.protobuf.wrappers_pb2 import BytesValue
from kms_plugin import plugin, write_encryption_config


def call(socket: Path, method: str, first_field: bytes = b"") -> bytes:
    with grpc.insecure_channel(f"unix://{socket}", [("grpc.default_authority", "localhost")]) as channel:
        rpc = channel.unary_unary(f"/v2.KeyManagementService/{method}")
        return rpc(BytesValue(value=first_field).SerializeToString(), timeout=20)


@pytest.fixture
def key(node: Node, tenant: str) -> str:
    return node.admin("key", "create", f"tenants/{tenant}/keys/etcd")["key"]["name"]


def test_the_apiserver_stores_secrets_encrypted_and_reads_them_after_a_rotation(manual: ManualNode, tmp_path: Path):
    needs("kubectl")
    server = ApiServer(tmp_path)
    create_key, rewrite_secrets = manual.read_blocks("protocols/kubernetes", "Encrypt Kubernetes secrets", "sh")
    manual.issue_certificate("kubernetes")
    manual.shell(f"{create_key}export KUBECONFIG={server.kubeconfig}")
    key, socket = "tenants/kubernetes/keys/etcd", tmp_path / "kms.sock"
    encryption_flag = write_encryption_config(tmp_path, socket)
    secrets, key_id = "api/v1/namespaces/default/secrets", manual.admin("key", "get", key)["key"]["id"]
    with plugin(manual, key, socket, who="kubernetes"), server.run_etcd():
        for version in (1, 2):
            with server.run_apiserver(encryption_flag):
                secret = dict(metadata=dict(name=f"s{version}"), stringData=dict(password="two reams of paper"))
                server.api("POST", secrets, secret).raise_for_status()
                assert base64.b64decode(server.api("GET", f"{secrets}/s1").json()["data"]["password"]) == b"two reams of paper"
                manual.shell(rewrite_secrets)
            # Only the page's commands move the first secret to version 2.
            place = b64(b"/registry/secrets/default/s1")
            stored = base64.b64decode(requests.post(f"{server.etcd_url}/v3/kv/range", json=dict(key=place)).json()["kvs"][0]["value"])
            assert stored.startswith(b"k8s:enc:kms:v2:claviger:") and b"reams" not in stored
            assert f"{key_id}.{version}".encode() in stored
            manual.admin("key", "rotate", key)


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
