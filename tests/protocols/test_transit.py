"""Transit: hvac, Tink, the request patterns of Terraform, Spring and Ceph, and bad input."""

import base64
import json
from collections.abc import Callable

import hvac
import pytest
import requests
import tink
from claviger_tests import APP, Node, b64, wait_until
from tink import aead
from tink.integration import hcvault

Send = Callable[..., requests.Response]


@pytest.fixture
def send(node: Node, tenant: str) -> Send:
    """Sends JSON, or bytes as they are, to a mount that has the key `k`."""
    def one(path: str, body: object = b"", method: str = "POST", **more: object) -> requests.Response:
        data = json.dumps(body) if isinstance(body, dict) else body
        url = f"{node.url}/v1/{tenant}/{path}"
        return requests.request(method, url, data=data, cert=(node.cert, node.key), verify=node.ca, timeout=20, **more)
    assert one("keys/k").ok
    return one


def test_tink_wraps_its_data_keys(vault: hvac.Client, tenant: str, send: Send):
    aead.register()
    envelope = aead.KmsEnvelopeAead(aead.aead_key_templates.AES256_GCM, hcvault.new_aead(f"/{tenant}/keys/k", vault))
    ciphertext = envelope.encrypt(b"text", b"row")
    assert envelope.decrypt(ciphertext, b"row") == b"text"
    with pytest.raises(tink.TinkError):
        envelope.decrypt(ciphertext, b"other")


def test_terraform_logs_in_and_manages_a_key_to_its_end(node: Node, vault: hvac.Client, tenant: str, send: Send):
    assert vault.is_authenticated() and not vault.sys.is_sealed()
    assert vault.auth.token.create(ttl="20m")["auth"]["client_token"] == "certificate"
    off = dict(exportable=False, allow_plaintext_backup=False, auto_rotate_period=86400)
    assert send("keys/tf", dict(off, type="aes256-gcm96", derived=False, convergent_encryption=False), "PUT").ok
    assert "deletion_allowed" in send("keys/tf", method="DELETE").text
    assert send("keys/tf/config", dict(off, min_decryption_version=1, min_encryption_version=0, deletion_allowed=True)).ok
    assert send("keys/tf", method="GET").json()["data"]["auto_rotate_period"] == 86400
    assert send("keys/tf", method="DELETE").status_code == 204
    assert send("keys/tf", method="GET").json() == {"errors": []}
    assert send("keys?list=true", method="GET").json()["data"]["keys"] == ["k"]
    assert node.admin("key", "get", f"tenants/{tenant}/keys/tf")["key"]["versions"][0]["state"] == "destroy_scheduled"


def test_a_data_key_is_bound_to_its_context_through_rotation(send: Send):
    context = dict(context=b64(b"bucket/object"))
    made = send("datakey/plaintext/k", context).json()["data"]
    assert "plaintext" not in send("datakey/wrapped/k").json()["data"]
    send("keys/k/rotate")
    new = send("rewrap/k", dict(context, ciphertext=made["ciphertext"])).json()["data"]["ciphertext"]
    send("keys/k/config", dict(min_decryption_version="2"))
    assert "administrator" in send("keys/k/config", dict(min_decryption_version=1)).text
    assert send("decrypt/k", dict(context, ciphertext=new)).json()["data"]["plaintext"] == made["plaintext"]
    for bad in (
        dict(ciphertext=new), dict(associated_data=context["context"], ciphertext=new),
        dict(context, ciphertext=made["ciphertext"]), dict(context, ciphertext=new.replace(":v2:", ":v3:")),
    ):
        assert send("decrypt/k", bad).status_code == 400


def test_a_batch_keeps_its_order_and_names_the_item_that_failed(send: Send):
    items = [dict(plaintext=b64(bytes(n)), reference=str(n)) for n in range(250)]
    made = send("encrypt/k", dict(batch_input=items)).json()["data"]["batch_results"]
    assert send("decrypt/k", dict(batch_input=made)).json()["data"]["batch_results"] == items
    made[120]["ciphertext"] = "vault:v1:"
    assert send("decrypt/k", dict(batch_input=made)).status_code == 400
    partly = send("decrypt/k", dict(batch_input=made, partial_failure_response_code=207))
    assert partly.status_code == 207
    assert [one["reference"] for one in partly.json()["data"]["batch_results"] if "error" in one] == ["120"]


def test_a_bad_item_of_a_rewrap_fails_alone_but_a_bad_key_fails_the_request(node: Node, tenant: str, send: Send):
    good = dict(ciphertext=send("encrypt/k", dict(plaintext="")).json()["data"]["ciphertext"])
    batch = dict(batch_input=[good, dict(ciphertext="vault:v1:", reference=7), good])

    answer = send("rewrap/k", batch)
    assert answer.status_code == 200
    assert [one["reference"] for one in answer.json()["data"]["batch_results"] if "error" in one] == ["7"]
    assert send("rewrap/k", dict(batch, partial_failure_response_code=400)).status_code == 400

    assert send("rewrap/absent", batch).status_code == 400
    node.admin("key", "disable", f"tenants/{tenant}/keys/k")
    assert send("rewrap/k", batch).status_code == 400
    node.admin("role", "set", APP, "--grant", f"tenants/{tenant}/keys/other=encrypt")
    assert "permission denied" in send("rewrap/k", dict(good)).json()["errors"][0]
    assert send("rewrap/k", dict(batch_input=[good])).status_code == 403


def test_fields_that_vault_ignores_give_a_warning(send: Send):
    made = send("encrypt/k", dict(plaintext="", nonce=b64(bytes(12)))).json()
    assert "nonce" in made["warnings"][0]

    answer = send("decrypt/k", dict(made["data"], nonce=b64(bytes(12)), convergent_encryption=True))
    assert answer.json()["warnings"] == ["these fields were ignored: convergent_encryption, nonce"]


def test_an_rsa_key_refuses_another_padding_than_oaep(node: Node, tenant: str, send: Send):
    node.admin("key", "create", f"tenants/{tenant}/keys/rsa", "--algorithm", "RSA_DECRYPT_OAEP_2048_SHA256")

    assert send("encrypt/rsa", dict(plaintext="", padding_scheme="oaep")).json()["warnings"] is None
    assert "must be oaep" in send("encrypt/rsa", dict(plaintext="", padding_scheme="pkcs1v15")).json()["errors"][0]


def test_a_long_batch_holds_its_callers_memory_until_the_caller_leaves(node: Node, tenant: str, send: Send):
    node.admin("role", "grant", APP, f"tenants/{tenant}/keys/*=sign,manage")
    assert send("keys/slow", dict(type="rsa-2048")).ok
    body = json.dumps(dict(batch_input=[dict(input="")] * 50_000)).encode()
    head = f"POST /v1/{tenant}/sign/slow HTTP/1.1\r\nHost: node\r\nContent-Length: {len(body)}\r\n\r\n"

    with node.connect(node.transit) as connection:
        connection.sendall(head.encode() + body)
        wait_until("the batch has begun", lambda: APP in node.audit("--key", f"tenants/{tenant}/keys/slow", "--operation", "sign", "--by", "caller"))
        assert send("sign/absent", body).status_code == 429
        assert send("encrypt/k", dict(batch_input=[dict(plaintext="")] * 1000)).ok

    wait_until("the batch has ended", lambda: send("sign/absent", body).status_code == 400)


def test_managing_and_using_are_separate_rights(node: Node, tenant: str, send: Send):
    key = f"tenants/{tenant}/keys/k"
    statuses = lambda: [send(path, dict(plaintext="")).status_code for path in ("encrypt/k", "keys/k/rotate", "keys/b")]
    node.admin("role", "set", APP, "--grant", f"{key}=encrypt")
    assert statuses() == [200, 403, 403]
    node.admin("role", "set", APP, "--grant", f"{key}=manage")
    assert statuses() == [403, 200, 403]
    node.admin("key", "disable", key)
    with pytest.raises(AssertionError, match="denied"):
        node.app("key", "enable", key)
    assert "denied" in node.audit("--key", key, "--operation", "encrypt")


def test_names_and_grants_are_case_sensitive_and_have_up_to_128_characters(node: Node, vault: hvac.Client, tenant: str, send: Send):
    transit, names = vault.secrets.transit, ["KEK-Orders", "Long".ljust(128, "g"), "kek-orders"]
    for name in names:
        transit.create_key(name, mount_point=tenant)
        ciphertext = transit.encrypt_data(name, "aGk=", mount_point=tenant)["data"]["ciphertext"]
        assert transit.decrypt_data(name, ciphertext, mount_point=tenant)["data"]["plaintext"] == "aGk="
    assert send("decrypt/KEK-Orders", dict(ciphertext=ciphertext)).status_code == 400
    assert transit.list_keys(mount_point=tenant)["data"]["keys"] == sorted([*names, "k"])
    for selector, allowed in zip(["KEK-*", names[1], "kek-*"], names):
        node.admin("role", "set", APP, "--grant", f"tenants/{tenant}/keys/{selector}=encrypt")
        assert [name for name in names if send(f"encrypt/{name}", dict(plaintext="")).ok] == [allowed]
    assert f"keys/{names[1]}" in node.audit("--key", f"tenants/{tenant}/keys/{names[1]}", "--operation", "encrypt", "--output", "csv")


def test_bodies_as_people_send_them(send: Send):
    wrapped = base64.encodebytes(bytes(100)).decode()
    made = send("encrypt/k", b"\xef\xbb\xbf" + json.dumps(dict(plaintext=wrapped, colour="red")).encode() + b"\r\n").json()
    assert "colour" in made["warnings"][0]
    assert send("decrypt/k", made["data"]).json()["data"]["plaintext"] == b64(bytes(100))


def test_loose_base64_and_booleans(send: Send):
    for loose, standard in [("aGl=", "aGk="), ("aGk", "aGk=")]:
        made = send("encrypt/k", dict(plaintext=loose, context=loose)).json()["data"]
        assert send("decrypt/k", dict(made, context=standard)).json()["data"]["plaintext"] == standard
    assert send("encrypt/k", dict(plaintext="my-secret_pw")).status_code == 400
    assert send("encrypt/k", dict(plaintext="", key_version=False)).ok
    for word, meaning in [(1, True), ("0", False), ("T", True), ("f", False), ("1", True)]:
        assert send("keys/k/config", dict(deletion_allowed=word, exportable="F")).json()["data"]["deletion_allowed"] == meaning


def test_unknown_fields_are_named_in_batches_and_urls(send: Send):
    items = [dict(plaintext="", reference="a")] * 150 + [dict(plaintext="", associatedData="eA==", contxt="eA==", SECRET=1)]
    made = send("encrypt/k", dict(batch_input=items)).json()
    assert made["warnings"] == ["these fields in batch_input were ignored: ?, associatedData, contxt"]
    results = made["data"]["batch_results"]
    for path in ("decrypt/k", "rewrap/k"):
        assert send(path, dict(batch_input=results)).json()["warnings"] is None
        assert "contxt" in send(path, dict(batch_input=[dict(results[0], contxt="eA==")])).json()["warnings"][0]
    assert send("encrypt/k", dict(batch_input=[dict(plaintext="!", context="eA==")])).json()["warnings"] is None
    assert "URL were ignored: context" in send("encrypt/k?context=eA", dict(plaintext="")).json()["warnings"][0]


def test_a_derived_key_never_encrypts_without_a_context(node: Node, tenant: str, send: Send):
    key, bound = f"tenants/{tenant}/keys/d", dict(plaintext="aGk=", context="YQ==")
    assert send("keys/d", dict(derived=True)).ok and send("keys/d", dict(derived=True)).ok
    assert send("keys/d/rotate").ok and send("keys/d/config", dict(min_encryption_version=2)).json()["data"]["derived"]
    for path in ("encrypt/d", "datakey/plaintext/d"):
        for unbound in ({}, dict(context=""), dict(contxt="YQ=="), dict(associated_data="YQ==")):
            assert "needs one" in send(path, dict(unbound, plaintext="")).json()["errors"][0]
    assert "bad_request" in node.audit("--key", key, "--operation", "encrypt")
    made, refused = send("encrypt/d", dict(batch_input=[bound, dict(plaintext="")])).json()["data"]["batch_results"]
    assert "needs one" in refused["error"]
    assert [send("decrypt/d", dict(made, context=one)).status_code for one in ("YQ==", "Yg==", "")] == [200, 400, 400]
    with pytest.raises(AssertionError, match="must include transit-derived"):
        node.admin("key", "update", key, "--label", "owner=ops")
    node.admin("role", "set", APP, "--grant", f"tenants/{tenant}/keys/k=encrypt")
    assert send("encrypt/d", dict(plaintext="")).status_code == 403
    node.admin("role", "set", APP, "--grant", f"{key}=encrypt")
    node.admin("key", "update", key, "--label", "transit-derived=false")
    assert send("encrypt/d", dict(plaintext="")).ok


def test_only_the_newest_version_can_be_asked_for(send: Send):
    old = send("encrypt/k", dict(plaintext="", key_version=1)).json()["data"]["ciphertext"]
    send("keys/k/rotate")
    for path, body in [("encrypt/k", dict(plaintext="")), ("rewrap/k", dict(ciphertext=old)), ("datakey/wrapped/k", {})]:
        assert [send(path, dict(body, key_version=n)).status_code for n in (0, 1, "2", 3)] == [200, 400, 200, 400]
    batch = send("encrypt/k", dict(batch_input=[dict(plaintext="", key_version=n) for n in (1, 2)])).json()["data"]
    assert ["ciphertext" in one for one in batch["batch_results"]] == [False, True]
    for lowest in (2, 1, 0):
        assert send("keys/k/config", dict(min_encryption_version=lowest)).ok
        assert send("keys/k", method="GET").json()["data"]["min_encryption_version"] == lowest
    assert "above the key's latest_version" in send("keys/k/config", dict(min_encryption_version=3)).text


def test_a_list_has_pages(send: Send):
    for name in "cab":
        send(f"keys/{name}")
    page = lambda query: send(f"keys?{query}", method="LIST").json().get("data", {}).get("keys")
    assert [page(query) for query in ("limit=2", "limit=1&after=%62", "after=bb&limit=-1", "after=&limit=0", "after=k")] == [
        ["a", "b"], ["c"], ["c", "k"], ["a", "b", "c", "k"], None,
    ]


def test_a_namespace_is_refused(send: Send):
    statuses = [send("keys/new", headers={"X-Vault-Namespace": name}).status_code for name in ("team-a", "root/a")]
    assert statuses == [400, 400] and send("keys/new", method="GET").status_code == 404
    assert all(send("keys/new", headers={"X-Vault-Namespace": name}).ok for name in ("", "/", "root", "root/"))


def test_mounts_are_the_tenants_that_the_caller_may_see(node: Node, vault: hvac.Client, tenant: str, send: Send):
    node.admin("key", "create", "tenants/hidden/keys/k")
    node.admin("role", "grant", APP, "tenants/empty/keys/a=encrypt", "--objects", "hidden=create")
    assert set(vault.sys.list_mounted_secrets_engines()["data"]) == {"empty/", f"{tenant}/"}
    admin = hvac.Client(node.url, cert=node.certificate("me"), verify=node.ca)
    assert {"hidden/", f"{tenant}/"} <= set(admin.sys.list_mounted_secrets_engines()["data"])
    vault.sys.enable_secrets_engine("transit", "empty")
    with pytest.raises(hvac.exceptions.InvalidRequest, match="must be transit"):
        vault.sys.enable_secrets_engine("kv", "empty")
    with pytest.raises(hvac.exceptions.Forbidden):
        vault.sys.enable_secrets_engine("transit", "hidden")
    node.allow_objects("hidden=create")
    with pytest.raises(hvac.exceptions.Forbidden):
        vault.sys.list_mounted_secrets_engines()


def test_bad_input_is_named_and_not_repeated(send: Send):
    for status, word, path, body in [
        (400, "JSON", "encrypt/k", b"plaintext=SECRET"),
        (400, "JSON", "encrypt/k", '{"plaintext": ""}'.encode("utf-16")),
        (400, "levels", "encrypt/k", b'{"a":' * 9 + b"1" + b"}" * 9),
        (400, "values", "encrypt/k", dict(a=[0] * 300_001)),
        (400, "base64", "encrypt/k", dict(plaintext="SECRET!")),
        (400, "missing", "encrypt/k", {}),
        (400, "too long", "encrypt/k", dict(plaintext=b64(bytes(65537)))),
        (400, "convergent", "encrypt/k", dict(plaintext="", convergent_encryption=True)),
        (400, "batch_input", "encrypt/k", dict(batch_input=[{}] * 50_001)),
        (400, "each item", "encrypt/k", dict(context="YQ==", batch_input=[dict(plaintext="")])),
        (400, "must be aes256", "encrypt/absent", dict(plaintext="", type="ed25519")),
        (400, "valid name", "encrypt/SECRET!", dict(plaintext="")),
        (400, "valid name", "keys/" + "SECRET".ljust(129, "k"), {}),
        (400, "not made by Claviger", "decrypt/k", dict(ciphertext="vault:v1:" + b64(bytes(60)))),
        (400, "convergent", "keys/new", dict(derived=True, convergent_encryption=1)),
        (400, "exportable", "keys/new", dict(exportable=True)),
        (400, "not derived", "keys/k", dict(derived=True)),
        (400, "base64", "encrypt/k", dict(plaintext="", context="user12")),
        (400, "base64", "encrypt/k", dict(plaintext="", context="====")),
        (400, "limit", "keys?list=1&limit=SECRET", None),
        (400, "24 hours", "keys/new", dict(auto_rotate_period="1h")),
        (400, "claviger key export", "export/encryption-key/k", b""),
        (404, "unsupported", "SECRET/k", b""),
        (413, "4 MiB", "encrypt/k", bytes((4 << 20) + 1)),
        (413, "4 MiB", "encrypt/k", iter([bytes(4 << 20), b"in chunks"])),
    ]:
        answer = send(path, body, "GET" if body is None else "POST")
        assert answer.status_code == status and word in answer.json()["errors"][0] and "SECRET" not in answer.text
    assert send("encrypt/k", headers={"X-Long": "x" * 40000}).status_code == 431
    assert send("datakey/plaintext/k", headers={"X-Vault-Wrap-TTL": "60"}).status_code == 400
    assert send("keys", method="LIST").json()["data"]["keys"] == ["k"]


def test_a_key_version_beside_a_batch_holds_for_its_items(send: Send):
    old = send("encrypt/k", dict(plaintext="")).json()["data"]["ciphertext"]
    send("keys/k/rotate")

    for path, item in ("encrypt/k", dict(plaintext="")), ("rewrap/k", dict(ciphertext=old)):
        assert "must be the key's latest_version" in send(path, dict(key_version=1, batch_input=[item])).text
        assert send(path, dict(key_version=1, batch_input=[dict(item, key_version=2)])).ok
        assert send(path, dict(key_version=2, batch_input=[item])).json()["warnings"] is None


def test_a_deletion_with_a_condition_destroys_nothing(send: Send):
    send("keys/k/config", dict(deletion_allowed=True))

    assert "--version" in send("keys/k?version=1", method="DELETE").text
    assert "--version" in send("keys/k", dict(versions=[1]), "DELETE").text
    assert send("keys/k", dict(name="k"), "DELETE").status_code == 204


def test_a_caller_with_a_certificate_learns_that_a_token_restricts_nothing(vault: hvac.Client):
    assert "ignored" in vault.auth.token.create(policies=["reader"])["warnings"][0]
    assert vault.auth.token.create(ttl="20m")["warnings"] is None
