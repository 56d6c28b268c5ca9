"""`claviger key import-transit` with keys that cannot move and servers that misbehave, and the traps of Vault's format."""

import base64
import contextlib
import json
import os
import re
import runpy
import threading
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest
import requests
from claviger_tests import TOP, Node, b64, run
from claviger_tests.aws import AwsCaller, aws_refusal
from claviger_tests.clients import connect_google
from claviger_tests.openbao import TOKEN, OldServer, Refused, Transit, connect_to_node, end_sharing
from claviger_tests.transit_values import CARD, CONTEXT
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from google.api_core.exceptions import GoogleAPICallError

pytestmark = pytest.mark.usefixtures("isolated")


@pytest.fixture
def target(node: Node, tenant: str) -> Transit:
    return connect_to_node(node, tenant)


def list_versions(node: Node, tenant: str) -> dict[str, list[int]]:
    keys = node.admin("key", "list", "--tenant", tenant)["keys"]
    return {key["name"].split("/")[-1]: [version["number"] for version in key["versions"]] for key in keys if "claviger-import" not in key["name"]}


def create_reader_token(old: OldServer, mount: str) -> str:
    """It has only the rights that the import cannot do without."""
    policy = f'path "{mount}/keys*" {{ capabilities = ["read", "list"] }}\npath "{mount}/export/*" {{ capabilities = ["read"] }}'
    old.connect("sys").post(f"policies/acl/{mount}", policy=policy)
    return old.connect("auth").send("POST", "token/create", dict(policies=[mount]))["auth"]["client_token"]


def certify(private_key: str) -> str:
    flags = "-subj", "/CN=signer", "-addext", "basicConstraints=CA:FALSE"
    return run("openssl", "req", "-x509", "-key", "/dev/stdin", *flags, input=private_key)


@contextlib.contextmanager
def proxy(old: OldServer, change: Callable[[str, int, bytes], tuple[int, bytes]]) -> Iterator[str]:
    """Yields an address whose answers are those of the old server, after `change(path, status, body)`."""

    class Handler(BaseHTTPRequestHandler):
        def forward(self) -> None:
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            answer = requests.request(self.command, old.url + self.path, data=body, headers={"X-Vault-Token": TOKEN})
            status, content = change(self.path, answer.status_code, answer.content)
            self.send_response(status)
            self.send_header("Location", content.decode() if status == 307 else "")
            self.end_headers()
            self.wfile.write(content)

        do_GET = do_POST = forward

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=[0.02], daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def test_the_plan_changes_nothing_and_each_bad_key_is_skipped_with_its_remedy(old: OldServer, node: Node, source: Transit, tenant: str):
    source.create("good", 12, auto_rotate_period="48h")
    source.post("keys/good/config", min_decryption_version=3)
    source.create("mac", 11, type="hmac", key_size=32)
    source.create("locked", exportable=False)
    source.create("rsa", type="rsa-2048", exportable=False)
    source.create("extended", type="xchacha20-poly1305", exportable=False)
    source.create("derived-signer", type="ed25519", derived=True)
    source.create("_a")
    source.create("gone")
    source.send("DELETE", "keys/gone/soft-delete")
    source.create("taken")
    node.admin("key", "create", "taken", "--tenant", tenant)
    public = ec.generate_private_key(ec.SECP256R1()).public_key().public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo)
    source.post("keys/public/import", type="ecdsa-p256", public_key=public.decode(), exportable=True)

    plan = old.run_import(node, tenant)
    assert plan.returncode == 1
    assert list_versions(node, tenant) == dict(taken=[1])
    for text in "retired versions (1-2) stay behind", "every 48 hours", "the second use of each RSA key", "policies, tokens", "Nothing was changed":
        assert text in plan.stdout
    assert old.import_keys(node, tenant, "locked")["locked"]["algorithm"] == "transit_aes_256_gcm"
    commands = [line.strip() for line in plan.stdout.splitlines() if "exportable=true" in line]
    assert commands == [f"vault write {tenant}/keys/{name}/config exportable=true" for name in ("locked", "rsa")]

    keys = old.import_keys(node, tenant, "--yes")
    reasons = {
        "locked": "not exportable", "rsa": "--rsa-sign rsa or --rsa-decrypt rsa", "extended": "xchacha20-poly1305 is not supported",
        "derived-signer": "derived signing keys", "_a": "name is not valid", "gone": "soft-deleted", "taken": "another key has this name",
        "public": "only a public key",
    }
    assert {name for name, key in keys.items() if key["state"] == "skipped"} == set(reasons)
    for name, reason in reasons.items():
        assert reason in keys[name]["reason"]
    assert list_versions(node, tenant) == dict(taken=[1], good=list(range(3, 13)), mac=list(range(1, 12)))
    assert not source.get("keys/locked")["exportable"]

    run("bash", "-euc", 'vault() { bao "$@"; }\n' + "\n".join(commands), env=old.variables | dict(HOME=str(node.folder)))
    keys = old.import_keys(node, tenant, "locked", "rsa", "--rsa-decrypt", "rsa", "--yes")
    assert [key["state"] for key in keys.values()] == ["copied", "copied"]


def test_a_second_import_adds_new_versions_and_refuses_other_secrets(old: OldServer, node: Node, source: Transit, target: Transit, tenant: str):
    for name in "behind", "both", "other":
        source.create(name, 2)
    old.import_keys(node, tenant, "--yes")
    end_sharing(node, tenant)
    target.post("keys/behind/config", min_decryption_version=2)
    source.post("keys/behind/rotate")
    source.post("keys/both/rotate")
    target.post("keys/both/rotate")
    source.post("keys/other/config", deletion_allowed=True)
    source.send("DELETE", "keys/other")
    source.create("other", 4)

    keys = old.import_keys(node, tenant, "--yes")
    assert "both servers have rotated this key" in keys["both"]["reason"]
    assert "another key has this name" in keys["other"]["reason"]
    assert list_versions(node, tenant) == dict(behind=[1, 2, 3], both=[1, 2, 3], other=[1, 2])
    assert target.get("keys/behind")["min_decryption_version"] == 2
    assert "--min-decrypt-version 1" in keys["behind"]["drift"][0]["message"]

    source.post("keys/other/config", min_decryption_version=3)
    assert "shares no version" in old.import_keys(node, tenant, "other", "--yes")["other"]["reason"]


def test_old_versions_keep_their_dates_and_move_without_an_hmac_key(old: OldServer, node: Node, source: Transit, target: Transit, tenant: str):
    """Vault before 0.6.2 made no HMAC keys."""
    dates = {"1": 1_450_000_000, "2": 1_500_000_000}
    for name, options in dict(cipher={}, signer=dict(type="ed25519")).items():
        source.create(name, 2, allow_plaintext_backup=True, **options)
        backup = json.loads(base64.b64decode(source.get(f"backup/{name}")["backup"]))
        for number, seconds in dates.items():
            backup["policy"]["keys"][number] |= dict(creation_time=seconds, time=datetime.fromtimestamp(seconds, UTC).isoformat())
        backup["policy"]["keys"]["1"]["hmac_key"] = None
        source.post(f"restore/{name}", backup=b64(json.dumps(backup).encode()), force=True)
    source.create("mac", 8, type="hmac", key_size=32)
    stored = source.post("encrypt/cipher", plaintext=CARD, key_version=1)["ciphertext"]

    keys = old.import_keys(node, tenant, "--yes")
    assert {key["state"] for key in keys.values()} == {"copied"}
    assert "no HMAC key for version 1" in keys["cipher"]["warnings"][0]
    assert target.post("decrypt/cipher", ciphertext=stored)["plaintext"] == CARD
    assert target.post("hmac/cipher", input=CARD) == source.post("hmac/cipher", input=CARD)
    assert {key["state"] for key in old.import_keys(node, tenant, "--yes").values()} == {"unchanged"}

    def list_dates(name: str) -> list[float]:
        versions = node.admin("key", "get", name, "--tenant", tenant)["key"]["versions"]
        return [datetime.fromisoformat(version["create_time"]).timestamp() for version in versions]

    assert list_dates("cipher") == list(dates.values())
    assert list_dates("signer") == list(dates.values())
    assert list_dates("mac") == sorted(list_dates("mac")), "the old server shows no dates for this type"


def test_the_plan_names_the_settings_that_do_not_move_and_those_it_may_not_read(old: OldServer, node: Node, source: Transit, tenant: str):
    def plan(**variables: str) -> dict:
        done = old.run_import(node, tenant, "--output", "json", **variables)
        assert done.returncode == 0, done.stdout + done.stderr
        return json.loads(done.stdout)

    source.create("plain")
    usual = plan()["differences"]

    source.post("config/keys", disable_upsert=True)
    source.post("cache-config", size=500)
    source.get("wrapping_key")
    old.connect("sys").post(f"mounts/{tenant}/tune", default_lease_ttl="1h", audit_non_hmac_request_keys=["context"])
    source.create("saved", allow_plaintext_backup=True, auto_rotate_period="48h")
    source.create("signer", 2, type="ecdsa-p256")
    source.post("keys/signer/set-certificate", certificate_chain=certify(source.get("export/signing-key/signer")["keys"]["2"]))

    report = plan()
    expected = [
        r"HMACs of asymmetric keys \(signer\)", r"certificate chains.*\(signer\)",
        r"allow_plaintext_backup.*\(saved\)", r"auto_rotate_period.*\(saved\)", "disable_upsert", "cache size of 500", "wrapping_key",
        "default_lease_ttl of 3600", r"audit_non_hmac_request_keys \(context\)",
    ]
    for pattern, line in zip(expected, report["differences"][len(usual) :], strict=True):
        assert re.search(pattern, line)
    assert [key["name"] for key in report["keys"]] == ["plain", "saved", "signer"]
    assert report["unread_settings"] == []

    unread = plan(VAULT_TOKEN=create_reader_token(old, tenant))["unread_settings"]
    assert unread == [f"{tenant}/config/keys", f"{tenant}/cache-config", f"sys/mounts/{tenant}/tune"]


def test_an_interrupted_import_continues_and_no_secret_is_printed(old: OldServer, node: Node, source: Transit, tenant: str):
    for number in range(20):
        source.create(f"k{number:02}", 2)
    secrets = [secret for number in range(20) for secret in source.get(f"export/encryption-key/k{number:02}")["keys"].values()]
    limited = []

    def misbehave(path: str, status: int, body: bytes) -> tuple[int, bytes]:
        if path.endswith("keys/k00") and not limited:
            limited.append(path)
            return 429, b""
        if path.endswith("encryption-key/k01"):
            return 200, body.replace(b'"1":', b'"one":')
        if path.endswith("encryption-key/k02"):
            return 500, body
        return (503, b'{"errors":["Vault is sealed"]}') if path.endswith("encryption-key/k15") else (status, body)

    with proxy(old, misbehave) as address:
        stopped = old.run_import(node, tenant, "--yes", VAULT_ADDR=address)
        skipped = old.run_import(node, tenant, "k01", "k02", "--yes", VAULT_ADDR=address)
    assert "stopped at k15" in stopped.stderr and "Vault is sealed" in stopped.stderr
    assert "has 0 of 2 keys" in skipped.stdout
    assert not [secret for secret in secrets + [TOKEN] if secret in stopped.stdout + stopped.stderr + skipped.stdout + skipped.stderr]
    assert "k00" in list_versions(node, tenant) and "k15" not in list_versions(node, tenant)

    assert old.run_import(node, tenant, "--yes").returncode == 0
    assert list(list_versions(node, tenant).values()) == [[1, 2]] * 20


def test_probes_catch_an_export_that_is_not_the_key_in_use(old: OldServer, node: Node, source: Transit, tenant: str):
    """Vault before 1.14 exported random bytes for the type hmac."""
    kinds = dict(cipher="encryption-key", mac="hmac-key", second="hmac-key", signer="signing-key")
    for name, options in dict(cipher={}, mac=dict(type="hmac", key_size=32), second={}, signer=dict(type="ecdsa-p256")).items():
        source.create(name, 2, **options)

    def swap_versions(path: str, status: int, body: bytes) -> tuple[int, bytes]:
        is_wrong = any(path.endswith(f"export/{kind}/{name}") for name, kind in kinds.items())
        return status, body.replace(b'"1":', b'"x":').replace(b'"2":', b'"1":').replace(b'"x":', b'"2":') if is_wrong else body

    with proxy(old, swap_versions) as address:
        keys = old.import_keys(node, tenant, "--yes", VAULT_ADDR=address)
    assert all("unknown format" in key["reason"] for key in keys.values()), keys

    keys = old.import_keys(node, tenant, "--yes", VAULT_TOKEN=create_reader_token(old, tenant))
    assert keys["cipher"]["state"] == "copied" and "was not tested" in keys["cipher"]["warnings"][0]
    assert f"not valid for {tenant}/hmac/mac" in keys["mac"]["reason"]


def test_the_command_reads_the_settings_of_bao_and_explains_wrong_ones(old: OldServer, node: Node, source: Transit, tenant: str, tmp_path: Path):
    old.connect("sys").post("namespaces/shop")
    old.enable("Teams/a b", **{"X-Vault-Namespace": "shop"}).create("inside")
    (tmp_path / ".vault-token").write_bytes(f"{TOKEN}\r\n".encode())
    settings = dict(
        HOME=str(tmp_path), VAULT_TOKEN="", VAULT_ADDR="http://127.0.0.1:1", BAO_ADDR=f"https://127.0.0.1:{old.tls_port}/", BAO_NAMESPACE="shop",
        VAULT_CACERT=f"{old.folder}/bao.crt", VAULT_CLIENT_CERT=f"{old.folder}/bao.crt", VAULT_CLIENT_KEY=f"{old.folder}/bao.key",
    )
    done = old.run_import(node, "Teams/a b/", "--tenant", tenant, "--yes", **settings)
    assert f"programs must use the mount {tenant}" in done.stdout, done.stderr
    assert "the namespace shop: programs must stop sending it" in done.stdout
    assert list_versions(node, tenant) == dict(inside=[1])

    source.create("k")
    on_claviger = dict(VAULT_ADDR=node.url, VAULT_CACERT=node.ca, VAULT_CLIENT_CERT=node.cert, VAULT_CLIENT_KEY=node.key)
    for message, words, variables in [
        ("choose a name with --tenant", ["Teams/a b"], settings),
        ("VAULT_SKIP_VERIFY has no effect", [tenant], settings | dict(VAULT_CACERT=node.ca, VAULT_SKIP_VERIFY="true")),
        ("not valid for name", [tenant], on_claviger | dict(VAULT_TLS_SERVER_NAME="other.example.org")),
        ("is a Claviger node", [tenant], on_claviger),
        ("holds no certificate", [tenant], dict(VAULT_CACERT=f"{old.folder}/bao.key")),
        ("in clear", [tenant], dict(VAULT_ADDR="http://192.0.2.1:8200")),
        ("address is not set", [tenant], dict(VAULT_ADDR="")),
        ("that the old server runs", [tenant], dict(VAULT_ADDR="http://127.0.0.1:1")),
        ("there is no token", [tenant], dict(VAULT_TOKEN="")),
        ("token lookup", [tenant], dict(VAULT_TOKEN="wrong")),
        ("has no Transit keys at absent", ["absent"], {}),
        ("not among the keys", [tenant, "--rsa-sign", "typo"], {}),
        ("cannot both sign and decrypt", [tenant, "--rsa-sign", "k", "--rsa-decrypt", "k"], {}),
    ]:
        done = old.run_import(node, *words, "--yes", **variables)
        assert done.returncode == 1 and message in done.stderr, (message, done.stderr)

    with proxy(old, lambda path, *_: (307, f"{old.url}{path}".encode())) as standby:
        assert old.import_keys(node, tenant, "--yes", VAULT_ADDR=standby)["k"]["state"] == "copied"


def test_ciphertexts_are_read_as_vault_reads_them(old: OldServer, node: Node, source: Transit, target: Transit, tenant: str):
    source.create("plain", 3)
    source.create("derived", derived=True)
    source.create("rsa", type="rsa-2048")
    source.post("keys/plain/config", min_encryption_version=2)
    old.import_keys(node, tenant, "--rsa-decrypt=rsa", "--yes")
    end_sharing(node, tenant)

    # The nonce is the start of one of our headers, and the version is that of Vault's first releases.
    nonce, key = b"CLAV\1\1\0\0" + os.urandom(4), base64.b64decode(source.get("export/encryption-key/plain")["keys"]["1"])
    lookalike = "vault:v0:" + b64(nonce + AESGCM(key).encrypt(nonce, bytes(200), None))
    for server in source, target:
        assert server.post("decrypt/plain", ciphertext=lookalike)["plaintext"] == b64(bytes(200))

    for name in "plain", "rsa":
        answer = target.send("POST", f"encrypt/{name}", dict(plaintext=CARD, context=CONTEXT))
        assert "context" in answer["warnings"][0]
        assert source.post(f"decrypt/{name}", ciphertext=answer["data"]["ciphertext"])["plaintext"] == CARD
        assert target.post(f"decrypt/{name}", ciphertext=answer["data"]["ciphertext"], context=CARD)["plaintext"] == CARD
    assert len(target.post("encrypt/plain", plaintext=CARD)["ciphertext"]) == 69
    assert target.post("hmac/derived", input=CARD, context=CONTEXT) == source.post("hmac/derived", input=CARD, context=CONTEXT)

    derived = target.post("encrypt/derived", plaintext=CARD, context=CONTEXT)["ciphertext"]
    target.post("keys/derived/config", auto_rotate_period="720h")
    node.admin("key", "update", "derived", "--tenant", tenant, "--label", "transit-derived=false")
    for message, path, fields in [
        ("cannot be decrypted", "decrypt/derived", dict(ciphertext=derived, context=CARD)),
        ("cannot be decrypted", "decrypt/derived", dict(ciphertext=derived[:-8], context=CONTEXT)),
        ("cannot be decrypted", "decrypt/plain", dict(ciphertext="vault:v1:AAAA")),
        ("needs one", "encrypt/derived", dict(plaintext=CARD)),
        ("below the key's min_encryption_version", "encrypt/plain", dict(plaintext=CARD, key_version=1)),
        ("below the key's min_encryption_version", "hmac/plain", dict(input=CARD, key_version=1)),
        ("above the key's latest_version", "encrypt/plain", dict(plaintext=CARD, key_version=4)),
        ("whole number", "encrypt/plain", dict(plaintext=CARD, key_version="two")),
        ("RSA key", "encrypt/rsa", dict(plaintext=CARD, associated_data=CARD)),
        ("does not sign", "sign/plain", dict(input=CARD)),
        ("cannot sign", "sign/rsa", dict(input=CARD)),
        ("type", "keys/new", dict(type="TRANSIT_AES_256_GCM_CONVERGENT")),
    ]:
        with pytest.raises(Refused, match=f"^400.*{message}"):
            target.post(path, **fields)

    with pytest.raises(AssertionError, match="labels that start with transit-"):
        node.admin("key", "update", "plain", "--tenant", tenant, "--label", "team=shop")
    target.post("keys/plain/config", min_encryption_version=0)
    assert target.post("encrypt/plain", plaintext=CARD, key_version=1)["key_version"] == 1

    assert target.post("keys/derived/rotate")["latest_version"] == 2
    assert target.post("encrypt/derived", plaintext=CARD, context=CONTEXT)["key_version"] == 2


def test_the_command_line_moves_a_ciphertext_to_an_ordinary_key(old: OldServer, node: Node, source: Transit, tenant: str, tmp_path: Path):
    source.create("orders", 4, derived=True)
    stored = source.post("encrypt/orders", plaintext=CARD, context=CONTEXT, key_version=3)["ciphertext"]
    old.import_keys(node, tenant, "--yes")
    node.admin("key", "create", "orders-new", "--tenant", tenant)
    claviger = lambda *words, input: run("claviger", *words, "--tenant", tenant, f"--context=context={CONTEXT}", env=node.variables(), input=input)

    bare = stored.removeprefix("vault:v3:")
    assert claviger("decrypt", "--key=orders", "--version=3", "--base64", input=bare) == "4111111111111111"
    moved = claviger("reencrypt", "--key=orders", "--version=3", "--to=orders-new", "--base64", input=bare)
    assert claviger("decrypt", "--key=orders-new", "--base64", input=moved) == "4111111111111111"

    mac = tmp_path / "mac"
    mac.write_text(source.post("hmac/orders/sha2-512", input=b64(b"data"))["hmac"])
    run("claviger", "verify", "--tenant", tenant, "--key=orders", "--hash=sha512", "--signature", mac, env=node.variables(), input="data")

    for message, words, input in [
        ("remove the prefix", ["decrypt"], stored),
        ("more than 64 KiB", ["encrypt"], "x" * 70_000),
        ("only the pairs", ["encrypt", "--context=year=2026"], "x"),
    ]:
        with pytest.raises(AssertionError, match=message):
            claviger(*words, "--key=orders", input=input)


def test_a_key_with_gaps_and_a_waiting_version_goes_back(source: Transit, capsys: pytest.CaptureFixture):
    """The numbers are those of a key that was rotated after a recovery. Version 3 is disabled, and the last waits for a backup."""
    build_backup = runpy.run_path(str(TOP / "docs/vectors/transit_backup.py"))["build_backup"]
    secrets = {number: os.urandom(64) for number in (1, 2, 3, 54_301, 54_302)}
    key = dict(
        name="k", key="k", algorithm=41, state=1, protected=0, labels={}, min_decrypt=2, versions=[(number, b"", 0) for number in secrets],
        origins=dict.fromkeys(secrets, 2), states=dict.fromkeys(secrets, 1) | {3: 2},
    )
    backup = build_backup(key, lambda number, _: secrets[number])
    assert "version 3 is left out" in capsys.readouterr().err
    assert len(json.loads(base64.b64decode(backup))["archived_keys"]["keys"]) == 2

    source.post("restore/k", backup=backup)
    assert source.post("keys/k/rotate")["latest_version"] == 54_303
    for number, secret in secrets.items():
        ciphertext = f"vault:v{number}:" + b64(bytes(12) + AESGCM(secret[:32]).encrypt(bytes(12), b"a", None))
        with pytest.raises(Refused) if number in (1, 3) else contextlib.nullcontext():
            assert source.post("decrypt/k", ciphertext=ciphertext)["plaintext"] == "YQ=="


def test_the_cloud_apis_refuse_an_imported_key(old: OldServer, node: Node, source: Transit, tenant: str):
    source.create("orders")
    bare = base64.b64decode(source.post("encrypt/orders", plaintext=CARD)["ciphertext"].removeprefix("vault:v1:"))
    old.import_keys(node, tenant, "--yes")

    google, name = connect_google(node.open_channel()), f"projects/{tenant}/locations/global/keyRings/default/cryptoKeys/orders"
    for call, fields in (google.encrypt, dict(plaintext=b"a")), (google.decrypt, dict(ciphertext=bare)):
        with pytest.raises(GoogleAPICallError, match="AES"):
            call(name=name, **fields)

    kms = AwsCaller(node, tenant).kms
    for call, fields in (kms.encrypt, dict(Plaintext=b"a")), (kms.decrypt, dict(CiphertextBlob=bare)), (kms.generate_data_key, dict(NumberOfBytes=16)):
        assert aws_refusal(call, KeyId="orders", **fields).startswith("Invalid")
