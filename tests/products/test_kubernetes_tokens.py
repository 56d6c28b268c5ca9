"""Service account tokens of the real kube-apiserver, across a change of its signing key."""

import contextlib
from pathlib import Path

import hvac
import pytest
import requests
from claviger_tests.node import APP, Node, free_port, needs, run, running

ISS = "https://kubernetes.default.svc.cluster.local"


def test_a_pod_logs_in_before_and_after_the_apiserver_changes_its_key(node: Node, tmp_path: Path):
    needs("kube-apiserver")
    port, (etcd, peers) = free_port(), (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    (tmp_path / "tokens").write_text("test,test,1,system:masters\n")
    run("openssl", "genrsa", "-out", "old.key", cwd=tmp_path)
    run(*"openssl ecparam -name prime256v1 -genkey -noout -out new.key".split(), cwd=tmp_path)

    def api(method: str, path: str, **more: object) -> requests.Response:
        url = f"https://127.0.0.1:{port}/{path}"
        return requests.request(method, url, verify=node.ca, headers=dict(Authorization="Bearer test"), **more)

    def apiserver(*keys: str) -> contextlib.AbstractContextManager:
        """Signs with the first key, and publishes all."""
        return running(
            tmp_path / "apiserver.log", lambda: api("GET", "readyz").ok and api("GET", "api/v1/namespaces/default").ok,
            "kube-apiserver", f"--etcd-servers={etcd}", "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none", f"--secure-port={port}", f"--tls-cert-file={node.tls}/server.pem",
            f"--tls-private-key-file={node.tls}/server.key", "--token-auth-file=tokens", f"--service-account-issuer={ISS}",
            f"--service-account-signing-key-file={keys[0]}", *(f"--service-account-key-file={key}" for key in keys),
            "--service-cluster-ip-range=10.0.0.0/24",
        )

    accounts = "api/v1/namespaces/default/serviceaccounts"
    issue = lambda account, *audiences: api("POST", f"{accounts}/{account}/token", json=dict(spec=dict(audiences=audiences))).json()["status"]["token"]
    refresh = lambda: run("claviger", "issuer", "refresh", "prod", "-", env=node.variables(), input=api("GET", "openid/v1/jwks").text)

    def log_in_and_encrypt(jwt: str) -> None:
        vault = hvac.Client(node.token_url, verify=node.ca)
        vault.auth.kubernetes.login("app", jwt)
        vault.secrets.transit.encrypt_data("k", "dGV4dA==")

    def assert_refused(jwt: str, reason: str) -> None:
        with pytest.raises(hvac.exceptions.Forbidden, match=reason):
            log_in_and_encrypt(jwt)

    pod = "spiffe://dev.claviger/claviger/service/shop"
    node.admin("key", "create", "tenants/transit/keys/k")
    node.admin("role", "grant", pod, "tenants/transit/keys/k=encrypt")
    node.admin("issuer", "set", "prod", "--iss", ISS, "--audience", "claviger", "--refresher", APP)
    node.admin("credential", "create", pod, "--issuer", "prod", "--subject", "system:serviceaccount:default:app")
    with running(
        tmp_path / "etcd.log", lambda: requests.get(f"{etcd}/health").ok, "etcd",
        f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}", f"--listen-peer-urls={peers}",
    ):
        with apiserver("old.key"):
            for name in ("app", "other"):
                api("POST", accounts, json=dict(metadata=dict(name=name))).raise_for_status()
            refresh()
            old = issue("app", "claviger")
            log_in_and_encrypt(old)
            assert_refused(issue("app"), "audiences")
            assert_refused(issue("other", "claviger"), "no credential for its subject")
        with apiserver("new.key", "old.key"):
            new = issue("app", "claviger")
            assert_refused(new, "no issuer has its")
            refresh()
            log_in_and_encrypt(new)
            log_in_and_encrypt(old)
        with apiserver("new.key"):
            refresh()
    log_in_and_encrypt(new)
    assert_refused(old, "no issuer has its")
