"""The Transit port for tokens: hvac's logins, the JWTs of others, and each kind of bad token."""

import hashlib
import hmac
import json
import sys
import time
from pathlib import Path

import hvac
import pytest
import requests
from claviger_tests import APP, Node, base64url, read_section, run
from claviger_tests.jwt_issuer import JwtIssuer

POD = "system:serviceaccount:shop:app"
TEXT = "dGV4dA=="


@pytest.fixture(scope="module")
def key(node: Node) -> dict:
    """An access key that may use the key `k` of the mount `transit`."""
    node.admin("key", "create", "tenants/transit/keys/k")
    node.admin("role", "grant", APP, "tenants/transit/keys/k=encrypt,decrypt")
    return node.access_key()


@pytest.fixture(scope="module")
def issuer(node: Node, key: dict) -> JwtIssuer:
    prod = JwtIssuer(node, "prod")
    prod.subject(POD)
    return prod


def client_with(node: Node, token: str = "") -> hvac.Client:
    return hvac.Client(node.token_url, token=token, verify=node.ca)


def round_trip(vault: hvac.Client) -> None:
    ciphertext = vault.secrets.transit.encrypt_data("k", TEXT)["data"]["ciphertext"]
    assert vault.secrets.transit.decrypt_data("k", ciphertext)["data"]["plaintext"] == TEXT


def post(node: Node, path: str, headers: dict[str, str] | None = None, **fields: object) -> requests.Response:
    return requests.post(f"{node.token_url}/v1/{path}", json=fields, headers=headers, verify=node.ca, timeout=20)


def encrypt(node: Node, token: str) -> requests.Response:
    return post(node, "transit/encrypt/k", {"X-Vault-Token": token}, plaintext=TEXT)


def refusal(answer: requests.Response) -> str:
    assert (answer.status_code, answer.headers.get("Connection")) == (403, "close"), answer.text
    return answer.json()["errors"][0]


def test_each_form_works_in_each_header_and_only_at_this_port(node: Node, key: dict, issuer: JwtIssuer):
    login = post(node, "auth/approle/login", role_id=key["id"], secret_id=key["secret"]).json()["auth"]["client_token"]
    for token in (key["token"], login, issuer.sign(sub=POD)):
        for headers in ({"X-Vault-Token": token}, {"Authorization": f"Bearer {token}"}):
            answer = post(node, "transit/encrypt/k", headers, plaintext=TEXT)
            assert answer.ok and "Connection" not in answer.headers
    assert post(node, "transit/encrypt/other", {"X-Vault-Token": key["token"]}, plaintext=TEXT).status_code == 403
    with_certificate = hvac.Client(node.url, token=key["token"], cert=(node.cert, node.key), verify=node.ca)
    assert with_certificate.lookup_token()["data"]["id"] == "certificate"
    # A client that has a certificate is not asked for it.
    assert not hvac.Client(node.token_url, token="", cert=(node.cert, node.key), verify=node.ca).is_authenticated()


def test_hvac_logs_in_with_approle_kubernetes_and_jwt(node: Node, key: dict, issuer: JwtIssuer):
    jwt = issuer.sign(sub=POD) + "\n"
    for log_in in (
        lambda auth: auth.approle.login(key["id"], key["secret"]),
        lambda auth: auth.kubernetes.login("any", jwt, mount_point="clusters/prod"),
        lambda auth: auth.jwt.jwt_login("any", jwt),
    ):
        vault = client_with(node, "the token of an earlier login")
        auth = log_in(vault.auth)["auth"]
        assert 3500 < auth["lease_duration"] <= 3600 and auth["renewable"] and auth["metadata"]["identity"] == APP
        round_trip(vault)
        own = vault.auth.token.lookup_self()["data"]
        assert (own["id"], own["display_name"], own["accessor"]) == (auth["client_token"], APP, auth["accessor"])
        renewed = vault.auth.token.renew_self(increment="2h")
        assert renewed["auth"]["client_token"] == auth["client_token"] and "log in again" in renewed["warnings"][0]
        assert 0 < renewed["auth"]["lease_duration"] <= own["ttl"] <= auth["lease_duration"]
        vault.auth.token.revoke_self()
        round_trip(vault)


@pytest.mark.parametrize("increment", [None, 0, "1m"])
def test_every_renewal_warns_that_the_token_still_expires(node: Node, key: dict, issuer: JwtIssuer, increment: object):
    renew = lambda token: client_with(node, token).auth.token.renew_self(increment=increment)
    login = client_with(node).auth.approle.login(key["id"], key["secret"])["auth"]["client_token"]

    for token in login, key["token"], issuer.sign(sub=POD):
        (warning,) = renew(token)["warnings"]
        assert "does not extend" in warning

    assert renew(node.access_key(APP, "--expires", "never")["token"])["warnings"] is None


def test_a_mount_shortens_a_login_and_a_child_ends_with_its_parent(node: Node, key: dict, issuer: JwtIssuer):
    vault = client_with(node)
    assert 500 < vault.auth.approle.login(key["id"], key["secret"], mount_point="ttl-10m")["auth"]["lease_duration"] <= 600
    assert vault.auth.token.create(ttl="20m")["auth"]["lease_duration"] <= 600
    child = vault.auth.token.create(ttl="100s")["auth"]
    assert child["lease_duration"] <= 100
    round_trip(client_with(node, child["client_token"]))
    assert client_with(node, issuer.sign(sub=POD)).auth.token.create()["auth"]["lease_duration"] <= 660
    for name, value in dict(policies=["reader"], num_uses=1, no_parent=True, period="1h", id="mine").items():
        with pytest.raises(hvac.exceptions.InvalidRequest, match=f"{name} is not supported"):
            vault.auth.token.create(**{name: value})
    with pytest.raises(hvac.exceptions.InvalidRequest, match="as in ttl-10m"):
        vault.auth.approle.login(key["id"], key["secret"], mount_point="ttl-soon")
    forever = client_with(node, node.access_key(APP, "--expires", "never")["token"]).lookup_token()["data"]
    assert (forever["ttl"], forever["expire_time"], forever["renewable"]) == (0, None, False)


def test_a_bad_token_is_refused_with_its_reason(node: Node, key: dict):
    token, login = key["token"], post(node, "auth/a/login", role_id=key["id"], secret_id=key["secret"]).json()["auth"]["client_token"]
    for headers, reason in (
        ({}, "has none"), ({"Authorization": "Basic YTpi"}, "has none"),
        ({"X-Vault-Token": token, "Authorization": f"Bearer {login}"}, "two tokens"),
        ({"X-Vault-Token": "a" * 8193}, "more than 8 KiB"), ({"X-Vault-Token": "hvs.CAESIJ"}, "not an access key"),
        ({"X-Vault-Token": token[:-1]}, "not "), ({"X-Vault-Token": "\xff\xfe"}, "not an access key"),
    ):
        assert reason in refusal(post(node, "transit/encrypt/k", headers, plaintext=TEXT))
    other = lambda text, at: text[:at] + ("A" if text[at] != "A" else "B") + text[at + 1:]
    _, _, end, _ = login.split("_", 3)
    # The id, the secret, the MAC, and an end that is two hours later.
    forged = other(token, 15), other(token, len(token) - 9), other(login, len(login) - 9), login.replace(end, str(int(end) + 7200))
    messages = {refusal(encrypt(node, one)) for one in forged}
    messages.add(refusal(post(node, "auth/approle/login", role_id=key["id"], secret_id="wrong")))
    messages.add(refusal(post(node, "auth/approle/login", role_id="wrong", secret_id=key["secret"])))
    assert len(messages) == 1 and "not valid" in messages.pop()
    for fields in ({}, dict(role_id=key["id"]), dict(jwt="a", role_id=key["id"], secret_id=key["secret"])):
        assert "either jwt, or role_id and secret_id" in post(node, "auth/cert/login", **fields).text
    assert "[transit] listen" in post(node, "auth/cert/login").text
    assert post(node, "auth/jwt/login", jwt="a" * 32768).status_code == 413


def test_a_bad_jwt_is_refused_with_its_reason(node: Node, issuer: JwtIssuer):
    now, sign = int(time.time()), lambda **changes: issuer.sign(**dict(sub=POD) | changes)
    signed_part = lambda jwt: jwt.rsplit(".", 1)[0]
    symmetric = signed_part(sign(header=dict(alg="HS256")))
    symmetric += "." + base64url(hmac.digest(json.dumps(issuer.jwk).encode(), symmetric.encode(), hashlib.sha256))
    for jwt, reason in (
        (sign(exp=now - 90), "has expired"), (sign(nbf=now + 600), "not valid yet"), (sign(iat=now - 26 * 3600), "maximum age"),
        (sign(iat=None, exp=now + 26 * 3600), "maximum age"), (sign(aud=["other"]), "audiences"), (sign(aud=None), "audiences"),
        (sign(sub=POD + "2"), "no credential for its subject"), (sign(exp=None), "needs `kid` and `exp`"),
        (sign(header=dict(kid=None)), "needs `kid` and `exp`"), (sign(header=dict(crit=["b64"])), "`crit`"),
        (sign(header=dict(kid="other")), "is unknown"), (sign(iss="https://other.example.org"), "is unknown"),
        (signed_part(sign(header=dict(alg="none"))) + ".", "is unknown"), (symmetric, "is unknown"),
        (signed_part(sign(jti="1")) + "." + sign().rsplit(".", 1)[1], "is unknown"),
    ):
        assert reason in refusal(encrypt(node, jwt)) and reason in refusal(post(node, "auth/jwt/login", jwt=jwt))
    assert encrypt(node, sign(exp=now - 10, aud=["other", "claviger"])).ok


def test_a_bad_key_set_is_refused(node: Node, issuer: JwtIssuer):
    def set_keys(*keys: dict[str, object]) -> dict:
        (node.folder / "keys.json").write_text(json.dumps(dict(keys=keys)))
        return node.admin("issuer", "set", "other", "--iss", "other", "--audience", "a", "--keys", node.folder / "keys.json")
    for keys, reason in (
        ([issuer.jwk | dict(d="AAAA")], "private or symmetric"), ([dict(kty="oct", kid="a", k="AAAA")], "private or symmetric"),
        ([issuer.jwk | dict(n="a" * 65536)], "64 KiB"), ([dict(kty="AKP", kid="new")], "no signing key"),
    ):
        with pytest.raises(AssertionError, match=reason):
            set_keys(*keys)
    assert set_keys(issuer.jwk, dict(kty="AKP", kid="new"), issuer.jwk | dict(kid="e", use="enc"))["skipped_keys"] == 2
    assert set_keys(issuer.jwk | dict(x5c=["a" * 65536]), issuer.jwk)["skipped"][0]["position"] == 2


def test_jwts_of_github_actions_and_of_spire(node: Node, key: dict):
    iss = "https://token.actions.githubusercontent.com"
    github = JwtIssuer(node, "github", "--subject-claim", "repository_id", algorithm="RS256", iss=iss)
    github.subject("74", APP, "--claim", "environment=release")
    job = dict(
        header=dict(x5t="unused"), sub="repo:acme/shop:environment:release", jti="1", nbf=int(time.time()) - 300,
        repository="acme/shop", repository_id="74", environment="release", ref="refs/tags/v1.0",
    )
    vault = client_with(node)
    vault.auth.jwt.jwt_login("", github.sign(**job))
    round_trip(vault)
    assert "lacks a claim" in refusal(encrypt(node, github.sign(**job | dict(environment="test"))))
    assert "no credential" in refusal(encrypt(node, github.sign(**job | dict(repository_id="75"))))

    # A JWT-SVID has no `iss`, and a bundle has the keys for certificates too.
    workload, spire = "spiffe://example.org/ns/shop/sa/app", JwtIssuer(node, "spire", iss="")
    spire.replace_key()
    keys = [spire.jwk | dict(use="jwt-svid"), dict(spire.jwk, use="x509-svid", kid=None)]
    spire.keys_file.write_text(json.dumps(dict(keys=keys, spiffe_sequence=2)))
    node.admin("issuer", "set", "spire", "--audience", "claviger", "--keys", spire.keys_file)
    spire.subject(workload, workload)
    node.admin("role", "grant", workload, "tenants/transit/keys/k=encrypt,decrypt")
    round_trip(client_with(node, spire.sign(sub=workload, aud=["claviger"])))


def test_each_request_of_a_connection_has_its_own_caller_in_the_audit_log(node: Node, key: dict):
    other = node.access_key("spiffe://dev.claviger/claviger/service/other")
    with requests.Session() as proxy:
        send = lambda token, name: proxy.post(
            f"{node.token_url}/v1/transit/encrypt/k", json=dict(plaintext=TEXT), verify=node.ca,
            headers={"X-Vault-Token": token, "X-Request-Id": name},
        ).status_code
        assert [send(key["token"], "one"), send(other["token"], "two"), send("", "three")] == [200, 403, 403]
    log = node.audit("--output", "json")
    records = {record.get("request_id"): record for record in map(json.loads, log.splitlines())}
    assert [(records[name]["key_hash"], records[name]["outcome"]) for name in ("one", "two", "three")] == [
        (key["key_hash"], "ok"), (other["key_hash"], "denied"), ("", "unauthenticated"),
    ]
    assert key["secret"] not in log + node.log.read_text()


def test_a_denied_or_deleted_credential_ends_its_login_tokens(node: Node, key: dict):
    made, vault = node.access_key(), client_with(node)
    vault.auth.approle.login(made["id"], made["secret"])
    node.admin("role", "deny", made["key_hash"])
    assert not client_with(node, vault.token).is_authenticated()
    node.admin("role", "allow", made["key_hash"])
    round_trip(client_with(node, vault.token))
    node.admin("credential", "delete", made["id"])
    with pytest.raises(hvac.exceptions.Forbidden, match="not valid"):
        round_trip(vault)


def test_the_manual_moves_a_program_from_vault(node: Node, tmp_path: Path) -> None:
    commands, program = (read_section("docs/protocols/transit.md", "Move a program from Vault", language) for language in ("sh", "python"))
    script = commands.replace("https://127.0.0.1:8443", node.token_url) + f"{sys.executable} -"
    assert run("bash", "-euc", script, env=node.variables("me"), input=program, cwd=tmp_path).endswith("\nhello\n")
