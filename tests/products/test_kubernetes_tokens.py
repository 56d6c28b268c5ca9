"""Service account tokens of the real kube-apiserver, across a change of its signing key."""

from pathlib import Path

import hvac
import pytest
from claviger_tests import APP, Node, run
from claviger_tests.kubernetes import ISSUER, ApiServer


def test_a_pod_logs_in_before_and_after_the_apiserver_changes_its_key(node: Node, tmp_path: Path):
    server = ApiServer(tmp_path)
    api = server.api
    run("openssl", "genrsa", "-out", "old.key", cwd=tmp_path)
    run(*"openssl ecparam -name prime256v1 -genkey -noout -out new.key".split(), cwd=tmp_path)

    accounts = "api/v1/namespaces/default/serviceaccounts"
    issue = lambda account, *audiences: api("POST", f"{accounts}/{account}/token", dict(spec=dict(audiences=audiences))).json()["status"]["token"]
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
    node.admin("issuer", "set", "prod", "--iss", ISSUER, "--audience", "claviger", "--refresher", APP)
    node.admin("credential", "create", pod, "--issuer", "prod", "--subject", "system:serviceaccount:default:app")
    with server.run_etcd():
        with server.run_apiserver(account_keys=["old.key"]):
            for name in ("app", "other"):
                api("POST", accounts, dict(metadata=dict(name=name))).raise_for_status()
            refresh()
            old = issue("app", "claviger")
            log_in_and_encrypt(old)
            assert_refused(issue("app"), "audiences")
            assert_refused(issue("other", "claviger"), "no credential for its subject")
        with server.run_apiserver(account_keys=["new.key", "old.key"]):
            new = issue("app", "claviger")
            assert_refused(new, "no issuer has its")
            refresh()
            log_in_and_encrypt(new)
            log_in_and_encrypt(old)
        with server.run_apiserver(account_keys=["new.key"]):
            refresh()
    log_in_and_encrypt(new)
    assert_refused(old, "no issuer has its")
