"""Runs docs/tokens*.md as they stand, and the commands of the refreshers in deploy/: with OpenBao, kubectl and the real kube-apiserver."""

import json
import re
import time
from pathlib import Path

import requests
from claviger_tests import TOP, base64url, free_port, needs, run, running
from claviger_tests.kubernetes import ApiServer
from claviger_tests.manual import parse_blocks
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa


def run_page(folder: Path, name: str, after: str, env: dict[str, str] | None = None) -> str:
    """Runs the page and then `after` in one shell, after "Try it" if the page needs that. Its Python and HCL blocks are in `$BLOCKS`."""
    text = (TOP / "docs" / name).read_text() + f"\n```sh\n{after}\n```\n"
    if "tokens.md#try-it" in text:
        try_it, _ = (TOP / "docs/tokens.md").read_text().split("\n## Ports\n")
        text = f"{try_it}\n{text}"
    # These tests bring an issuer. tests/e2e/pages/tokens-ci.sh runs the page's simulated one.
    text = re.sub(r"### Without a CI service\n.*?(?=\n##)", "", text, flags=re.S)
    for port in "8443", "7004":
        text = text.replace(f"127.0.0.1:{port}", f"127.0.0.1:{free_port()}")
    text = text.replace("clavigerd dev ", f"clavigerd dev --listen 127.0.0.1:{free_port()} ")
    for language in "python", "hcl":
        for block in parse_blocks(text, language=language):
            (folder / f"block.{language}").write_text(block.text)
    (folder / "page.md").write_text(text)
    return run(TOP / "docs/tour.sh", folder / "page.md", env={"BLOCKS": str(folder), "TOP": str(TOP)} | (env or {}))


# A development node cannot issue certificates, so its program stands in for the refresher.
REFRESH_AS_APP = """
claviger issuer set {name} --replace --keys jwks.json --subject-claim {claim} --audience claviger \\
    --refresher spiffe://dev.claviger/claviger/service/app
. dev/env-app
"""


def test_access_keys_and_the_agent(tmp_path: Path) -> None:
    out = run_page(tmp_path, "tokens.md", """
        VAULT_TOKEN=$token bao write shop/encrypt/orders plaintext=AA== && false
        claviger credential create $app -o app.key
        cut -d_ -f2 app.key > role-id; cut -d_ -f3 app.key > secret-id
        bao agent -config "$BLOCKS/block.hcl" -exit-after-auth
        VAULT_TOKEN=$(cat token) bao write shop/encrypt/orders plaintext=AA==""")
    assert "\nit works\n" in out and out.count("vault:v1:") == 3


def test_grpc_with_the_command_line_and_grpcio(tmp_path: Path) -> None:
    ask = 'print("grpcio:", channel.unary_unary("/claviger.v1.Roles/GetCaller")(b"", timeout=20))'
    out = run_page(tmp_path, "tokens.md", f"""
        {{ echo 'import grpc; from pathlib import Path'; cat "$BLOCKS/block.python"; echo '{ask}'; }} | python3 -""")
    assert "\nit works\n" in out and re.search("grpcio: .*example.org/claviger/service/app", out)


def test_ci_job_and_the_systemd_refresher(tmp_path: Path) -> None:
    key, port, now = rsa.generate_private_key(65537, 2048), free_port(), int(time.time())
    iss = f"http://127.0.0.1:{port}"
    for name, kid in ("jwks", "first"), ("next", "second"):
        jwk = dict(kty="RSA", kid=kid, e="AQAB", n=base64url(key.public_key().public_numbers().n.to_bytes(256, "big")))
        (tmp_path / name).write_text(json.dumps(dict(keys=[jwk])))
    (tmp_path / ".well-known").mkdir()
    (tmp_path / ".well-known/openid-configuration").write_text(json.dumps(dict(jwks_uri=f"{iss}/jwks")))
    claims = dict(iss=iss, aud="claviger", iat=now, exp=now + 300, sub="repo:a/b", repository_id="123456789", environment="release")
    claims["ref"] = "refs/heads/main"
    signed = ".".join(base64url(json.dumps(part).encode()) for part in (dict(alg="RS256", kid="first"), claims))
    jwt = f"{signed}.{base64url(key.sign(signed.encode(), padding.PKCS1v15(), hashes.SHA256()))}"
    # `jq -r` ends the job's token with a line break.
    (tmp_path / "start").write_text(f'cd() {{ builtin cd "$@"; echo {jwt} > job.jwt; }}\n')
    unit = re.search("^ExecStart=(.*)", (TOP / "deploy/claviger-issuer@.service").read_text(), re.M)
    refresh = unit[1].replace("%i", "ci").replace("%%", "%").replace("$$", "$")
    server = "python3", "-m", "http.server", "--bind", "127.0.0.1", port
    with running(tmp_path / "issuer.log", lambda: requests.get(f"{iss}/jwks").ok, *server):
        out = run_page(tmp_path, "tokens-ci.md", REFRESH_AS_APP.format(name="ci", claim="repository_id") + f"""
            FETCH='curl --fail {iss}/missing' {refresh} || echo "the fetch has failed"
            FETCH='curl --fail {iss}/next' {refresh}""", dict(ISS=iss, BASH_ENV=str(tmp_path / "start")))
    assert "Verified OK" in out and out.count("vault:v1:") == 2
    assert "the fetch has failed\nthe keys of ci are replaced" in out


def test_service_account_and_the_cronjob(tmp_path: Path) -> None:
    needs("kubectl")
    server = ApiServer(tmp_path)
    env = dict(KUBECONFIG=str(server.kubeconfig))
    cronjob = TOP / "deploy/kubernetes/issuer-refresh.yml"
    fetch = re.search(r"\n( +\{ printf.*?/jwks\n)", cronjob.read_text(), re.S)[1]
    fetch = fetch.replace("/keys/", "").replace("kubernetes.default.svc", f"127.0.0.1:{server.port}")
    with server.run_etcd(), server.run_apiserver("--authorization-mode=RBAC"):
        for command in "create namespace shop", "create serviceaccount app --namespace shop":
            run("kubectl", *command.split(), env=env, cwd=tmp_path)
        install = re.findall(r"^\$ (.*)", (TOP / "docs/tokens-kubernetes.md").read_text(), re.M)
        (tmp_path / "deploy").symlink_to(TOP / "deploy")
        installed = run("bash", "-euc", "\n".join(["claviger cert bootstrap --out pki --domain example.org --nodes 1", *install]), env=env, cwd=tmp_path)
        assert "secret/claviger-refresher created" in installed and "cronjob.batch/" in installed
        out = run_page(tmp_path, "tokens-kubernetes.md", REFRESH_AS_APP.format(name="prod", claim="sub") + f"""
            kubectl create token app --namespace shop | tr -d '\\n' > token; cp "$BLOCKS/apiserver.crt" ca.crt; rm jwks.json
            {fetch}
            claviger issuer refresh prod jwks.json""", env)
    assert out.count("vault:v1:") == 1 and "the keys of prod have not changed" in out
