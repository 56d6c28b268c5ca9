"""`claviger access` against real nodes, with custodians where a change needs them."""

import json
import re
import signal
import subprocess
from pathlib import Path

from claviger_tests import DOMAIN, ENVIRONMENT, Member, Node, try_run, wait_until
from claviger_tests.jwt_issuer import JwtIssuer

SERVICE = "spiffe://example.org/claviger/service"
TINA = f"spiffe://{DOMAIN}/claviger/operator/tina"


def access(node: Node, *words: object, who: str = "me") -> subprocess.CompletedProcess:
    return try_run("claviger", "access", *words, env=node.variables(who), cwd=node.folder)


def write(node: Node, tenant: str, lines: str) -> Path:
    path = node.folder / f"{tenant}.toml"
    path.write_text(f'tenant = "{tenant}"\n{lines}\n')
    return path


def list_states(done: subprocess.CompletedProcess) -> list[tuple[str, str]]:
    return [(change["action"], change["state"]) for change in json.loads(done.stdout)["changes"]]


def test_an_export_shows_no_difference_and_rebuilds_the_tenant(node: Node, tenant: str):
    admin = lambda line: node.admin(*line.split(), "--tenant", tenant)
    policy = "key policy --max-rotation-period 400 --allowed-algorithms aes_256_gcm,ec_sign_ed25519,hmac_sha256"
    wait_until("the node accepts a key policy", lambda: admin(policy))
    (node.folder / "secret").write_bytes(bytes(range(32)))
    for line in (
        "tenant set --rotate-every 36h --destroy-after 7 --keys 500 --objects 5",
        "key create Orders.v2 --protected --exportable --destroy-after 45", "key create mac -a hmac_sha256",
        "key create tokens -a ed25519", "key prepare tokens", "key update tokens --rotate-every 30",
        "key create gone", "key destroy gone --all --yes", "key create wrap -a rsa_oaep_4096_sha256_aes_256",
        f"key import moved {node.folder / 'secret'} -a aes_256_gcm --wrapping-key wrap",
        f"role grant {TINA} *=administer mac=manage", "role grant spiffe://example.org/ns/shop/* Orders*=reencrypt",
    ):
        admin(line)
    issuer = JwtIssuer(node, tenant)
    issuer.subject('a "quoted" \\ name', "spiffe://example.org/ns/shop/sa/api", "--claim", "/a.b/c=é", "--tenant", tenant)
    issuer.subject("temporary", "spiffe://example.org/ns/shop/sa/api", "--expires", 1)
    secret = node.access_key("spiffe://example.org/ns/shop/sa/api")["secret"]

    assert access(node, "export", "--out", tenant, "--tenant", tenant).returncode == 0
    text = (node.folder / tenant / f"{tenant}.toml").read_text()
    assert "quoted" in text and not any(word in text for word in (secret, "gone", "temporary"))
    report = json.loads(access(node, "diff", tenant, "--tenant", tenant, "--output", "json").stdout)
    assert report["changes"] == []
    assert [one["kind"] for one in report["unlisted"]] == ["subject"]

    # The same file for another tenant. Only the imported key cannot be made from it.
    copy = write(node, f"{tenant}-2", text.split("\n", 1)[1])
    assert access(node, "diff", copy).returncode == 4
    assert [state for _, state in list_states(access(node, "apply", copy, "--output", "json")) if state != "done"] == ["conflict"]
    rebuilt = access(node, "export", "--tenant", f"{tenant}-2").stdout
    assert rebuilt.splitlines()[1:] == [line for line in text.splitlines()[1:] if not line.startswith("moved")]


def test_an_interrupted_apply_is_finished_by_the_next_one_across_pages(node: Node, tenant: str):
    keys = "\n".join(f"k{n} = {{}}" for n in range(260))
    grants = "\n".join(f'"{SERVICE}/s{n}" = ["k{n}=encrypt"]' for n in range(260))
    path = write(node, tenant, f"[keys]\n{keys}\n[grants]\n{grants}")

    with subprocess.Popen(["claviger", "access", "apply", path], env=ENVIRONMENT | node.variables("me"), stdout=subprocess.DEVNULL) as first:
        wait_until("the first key exists", lambda: node.admin("key", "get", "k0", "--tenant", tenant))
        first.send_signal(signal.SIGINT)

    assert access(node, "apply", path).returncode == 0
    assert access(node, "diff", path).returncode == 0

    write(node, tenant, "[grants]")
    done = access(node, "apply", path)
    assert "260 keys" in done.stdout
    assert node.admin("role", "list", "--tenant", tenant)["roles"] == []
    assert len(node.admin("key", "list", "--tenant", tenant)["keys"]) == 260


def test_one_bad_file_stops_all_before_anything_changes(node: Node, tenant: str):
    folder = node.folder / tenant
    folder.mkdir()
    good = f'tenant = "{tenant}"\n[keys]\nk = {{}}\n[grants]\n'
    (folder / "a.toml").write_bytes(good.replace("\n", "\r\n").encode("utf-16"))
    (folder / "c.toml.txt").write_text(good)

    for text, error in (("", "b.toml:1: the file is empty"), (good, "b.toml:1: .*a.toml describes"), (good + "[key]", "b.toml:5: unknown field")):
        (folder / "b.toml").write_text(text)
        done = access(node, "apply", folder)
        assert done.returncode == 1
        assert re.search(error, done.stderr)
    assert node.admin("key", "list", "--tenant", tenant)["keys"] == []

    (folder / "b.toml").unlink()
    (folder / "team").mkdir()
    assert "team: is a subdirectory" in access(node, "apply", folder).stderr

    (folder / "team").rmdir()
    done = access(node, "apply", folder)
    assert done.returncode == 0
    assert "c.toml.txt is skipped" in done.stderr
    assert "no file describes this tenant" in access(node, "diff", folder).stdout


def test_a_hundred_service_accounts_need_one_command_from_each_custodian(member: Member):
    JwtIssuer(member, "prod")
    member.admin("role", "grant", f"{SERVICE}/old", "*=decrypt", "--tenant", "shop")
    member.admin("key", "policy", "--tenant", "shop", "--max-rotation-period", 30)
    member.admin("approval", "policy", "--approvals=2", "--operation=SetRole", "--operation=DeleteRole")
    grants = "\n".join(f'"{SERVICE}/s{n}" = ["orders=encrypt"]' for n in range(100))
    subjects = "".join(f'[[subjects]]\nidentity = "{SERVICE}/s{n}"\nissuer = "prod"\nsubject = "sa:{n}"\n' for n in range(100))
    path = write(member, "shop", f"[policy]\nmax_rotation_period = 90\n[keys]\norders = {{}}\n[grants]\n{grants}\n{subjects}")

    first = access(member, "apply", path)
    assert first.returncode == 1
    assert "Custodians must approve 201 requests" in first.stdout
    assert member.admin("role", "list", "--tenant", "shop")["roles"] == [], "the revocation does not wait"

    numbers = re.search("claviger approval sign --private-file FILE (.*)", first.stdout)[1]
    member.approve(*numbers.split())
    assert access(member, "apply", path).returncode == 0
    assert access(member, "diff", path).returncode == 0
    assert len(member.admin("credential", "list")["credentials"]) == 100


def test_a_tenant_administrator_applies_keys_and_grants_and_an_auditor_only_compares(member: Member):
    for name in ("tina", "ines"):
        member.cluster.issue(member.tls / name, "operator", name)
    member.admin("role", "grant", TINA, "*=administer", "--tenant", "shop")
    member.admin("role", "grant", TINA.replace("tina", "ines"), "auditor")
    rest = f'[policy]\nmax_keys = 9\n[keys]\norders = {{}}\n[grants]\n"{SERVICE}/cart" = ["orders=encrypt"]'

    path = write(member, "shop", f"administrators = []\n{rest}")
    assert re.search("shop.toml:2: .* your own right", access(member, "apply", path, who="tina").stderr)
    assert member.admin("key", "list", "--tenant", "shop")["keys"] == []

    write(member, "shop", f'administrators = ["{TINA}"]\n{rest}')
    assert [access(member, verb, path, who="ines").returncode for verb in ("diff", "apply")] == [4, 1]
    assert access(member, "diff", write(member, "bank", "[grants]"), who="tina").returncode == 1

    done = access(member, "apply", path, "--output", "json", who="tina")
    assert done.returncode == 1
    assert list_states(done) == [("set_policy", "needs_cluster_administrator"), ("create_key", "done"), ("grant", "done")]
    assert "denied" not in member.audit("--refused")
