"""What the PKCS #11 module shows and logs when keys, rights, certificates and nodes change."""

import contextlib
import datetime
import json
import os
import re
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest
from claviger_tests import APP, DATA, P256, Node, Relay, wait_until
from claviger_tests.pkcs11.cryptoki import CKO, Module, Session, format_settings, mechanism
from claviger_tests.pkcs11.keys import Tenant, check_signature
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes
from cryptography.hazmat.primitives.serialization import Encoding

CA_KEY = ec.generate_private_key(ec.SECP256R1())


@pytest.fixture
def keys(node: Node) -> Tenant:
    return Tenant(node, web=P256)


@pytest.fixture
def open_session(node: Node, keys: Tenant, tmp_path: Path) -> Iterator:
    """Each call starts a process with these changes to the settings."""
    with contextlib.ExitStack() as stack:
        def start(**changes: object) -> Session:
            (folder := tmp_path / str(len(list(tmp_path.iterdir())))).mkdir()
            return stack.enter_context(Module(folder, format_settings(node, **dict(tenant=keys.name) | changes))).open_session()

        yield start


def wait_for_module(what: str, condition: Callable[[], object]) -> None:
    """For changes that the module sees only when it renews its list. No call may fail meanwhile."""
    wait_until(what, condition, seconds=30, retry_on=())


def try_sign(session: Session, key: int) -> str:
    return session.try_sign(key, mechanism("ECDSA_SHA256"), DATA)[0]


@pytest.mark.parametrize("settings", [{}, dict(keys=["web"])], ids=["all", "named"])
def test_the_right_to_sign_with_one_key_is_enough(keys: Tenant, open_session, settings: dict):
    keys.key("create", "other", "--algorithm", P256)
    keys.allow("web=sign")
    session = open_session(**settings)
    assert session.list_labels() == session.list_labels(CKO.PUBLIC_KEY) == ["web"]
    assert session.read(session.find_key("web"), "EC_POINT")
    check_signature(session, session.find_key("web"), keys.get_public_key("web"))
    assert session.module.read_log() == ""


def test_unusable_names_in_keys_hide_no_other_key(keys: Tenant, open_session):
    keys.key("create", "unnamed", "--algorithm", P256)
    keys.key("create", "aes")
    assert open_session().list_labels() == ["unnamed", "web"]
    session = open_session(keys=["missing", "aes", f"tenants/{keys.name}/keys/web", "web"])
    assert session.list_labels() == ["web"]
    missing, aes = session.module.read_log().splitlines()
    assert "keys/missing" in missing and "`keys`" in missing and "keys/aes" in aes and "`keys`" in aes


def test_only_a_search_that_names_a_secp256k1_key_finds_its_public_key(keys: Tenant, open_session):
    """ssh-agent exits when it meets such a key."""
    keys.key("create", "wallet", "--algorithm", "ec_sign_secp256k1_sha256")
    session = open_session()
    assert (session.list_labels(), session.list_labels(CKO.PUBLIC_KEY)) == (["wallet", "web"], ["web"])
    assert session.find_key("wallet", CKO.PUBLIC_KEY)


def test_a_wrong_tenant_is_logged(open_session):
    session = open_session(tenant="other")
    assert session.C_FindObjectsInit(None, 0) == "FUNCTION_REJECTED"
    session.module.expect_log("tenants/other/keys/NAME=sign")


def test_each_signature_and_each_denial_is_audited(node: Node, keys: Tenant, open_session):
    session, name = open_session(), f"tenants/{keys.name}/keys/web"
    key = session.find_key("web")
    assert [try_sign(session, key) for _ in range(3)] == ["OK"] * 3
    keys.allow("web=verify")
    assert try_sign(session, key) == "FUNCTION_REJECTED"
    session.module.expect_log("cannot sign with web", f"{name}=sign")

    def count(outcome: str) -> int:
        records = map(json.loads, node.audit("--key", name, "--caller", APP, "--output", "json").splitlines())
        return sum(one["count"] for one in records if one["operation"].startswith("Sign") and one["outcome"] == outcome)

    wait_for_module("the audit log has all calls", lambda: (count("ok"), count("denied")) == (3, 1))


def test_a_disabled_key_signs_again_once_it_is_enabled(keys: Tenant, open_session):
    session, public_key = open_session(), keys.get_public_key("web")
    key = session.find_key("web")
    keys.key("disable", "web")
    assert try_sign(session, key) == "FUNCTION_REJECTED"
    session.module.expect_log("cannot sign with web", "disabled", "claviger key enable")
    later = open_session()
    assert (later.list_labels(), later.list_labels(CKO.PUBLIC_KEY)) == (["web"], [])
    assert later.module.read_log() == "", "the program may want another key"
    assert later.find(CLASS=CKO.PUBLIC_KEY, LABEL="web") == []
    later.module.expect_log("web is disabled", "claviger key get")

    keys.key("enable", "web")
    check_signature(session, key, public_key)
    wait_for_module("the module lists the public key", lambda: later.find(CLASS=CKO.PUBLIC_KEY, LABEL="web"))


def test_a_label_keeps_its_public_key_through_a_rotation(keys: Tenant, open_session):
    session, first = open_session(), keys.get_public_key("web")
    key = session.find_key("web")
    keys.key("rotate", "web")
    keys.key("prepare", "web")
    wait_for_module("the module lists the new version", lambda: session.find(LABEL="web@2"))
    assert session.list_labels() == ["web", "web@2"] and session.find_key("web") == key
    check_signature(session, key, first)
    check_signature(session, session.find_key("web@2"), keys.get_public_key("web", "--version", 2))
    old_id, new_id = (session.read(session.find_key(label), "ID") for label in ("web", "web@2"))
    assert len(old_id) == 20 and (old_id[16:], new_id) == (b"\0\0\0\1", old_id[:16] + b"\0\0\0\2")
    assert session.find(ID=new_id) == [session.find_key("web@2"), session.find_key("web@2", CKO.PUBLIC_KEY)]


@pytest.mark.parametrize("words, reason", [
    (("disable", "web", "--version", 1), "disabled"),
    (("destroy", "web", "--version", 1), "destr"),
    (("update", "web", "--min-decrypt-version", 2), "below the key's minimum"),
], ids=["disabled", "destroyed", "retired"])
def test_an_old_version_stops_signing(keys: Tenant, open_session, words: tuple, reason: str):
    keys.key("rotate", "web")
    session = open_session()
    key = session.find_key("web")
    keys.key(*words)
    assert try_sign(session, key) == "FUNCTION_REJECTED"
    session.module.expect_log("cannot sign with web:", reason, "claviger key get")
    check_signature(session, session.find_key("web@2"), keys.get_public_key("web"))
    assert open_session().list_labels(CKO.PUBLIC_KEY) == ["web@2"]


def test_sessions_and_the_list_outlast_an_outage(node: Node, open_session):
    with Relay(node.address) as relay:
        session = open_session(addr=relay.address, deadline_ms=500)
        module = session.module
        # On a busy machine, the short deadline may also end a call that should succeed.
        wait_for_module("the module lists the keys", lambda: session.C_FindObjectsInit(None, 0) == "OK" == session.C_FindObjectsFinal())
        key = session.find_key("web")
        relay.is_refusing = True
        relay.break_connections(fin=False, reset=True)
        module.read_log()
        assert try_sign(session, key) == "DEVICE_ERROR"
        module.expect_log("cannot sign with web", "check `addr`")
        has_tried = lambda: session.find(CLASS=CKO.PRIVATE_KEY) != [key] or "cannot list the keys" in module.read_log()
        wait_for_module("the module tries to renew its list", has_tried)
        assert session.find(CLASS=CKO.PRIVATE_KEY) == [key]

        later = open_session(addr=relay.address, deadline_ms=100)
        assert later.find(CLASS=CKO.SECRET_KEY) == later.find(CLASS=CKO.CERTIFICATE) == [], "these searches need no node"
        assert later.C_FindObjectsInit(None, 0) == "DEVICE_ERROR"
        later.module.expect_log("cannot list the keys", "check `addr`")
        assert later.C_FindObjectsFinal() == "OPERATION_NOT_INITIALIZED"

        relay.is_refusing = False
        wait_for_module("the module signs again", lambda: try_sign(session, key) == "OK")


def test_a_node_that_stops_responding_costs_only_the_deadline(node: Node, open_session):
    with Relay(node.address) as relay:
        session = open_session(addr=relay.address, deadline_ms=200)
        relay.hold_answers()
        assert session.C_FindObjectsInit(None, 0) == "DEVICE_ERROR"
        session.module.expect_log("cannot list the keys", "check `addr`")


def test_a_broken_node_is_a_device_error(node: Node, open_session):
    class BrokenNode(grpc.GenericRpcHandler):
        def service(self, _: object) -> grpc.RpcMethodHandler:
            return grpc.unary_unary_rpc_method_handler(lambda _, call: call.abort(grpc.StatusCode.INTERNAL, "first line\nsecond line"))

    server = grpc.server(ThreadPoolExecutor(1), [BrokenNode()])
    identity = (node.tls / "server.key").read_bytes(), (node.tls / "server.pem").read_bytes()
    port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([identity]))
    server.start()
    try:
        session = open_session(addr=f"127.0.0.1:{port}")
        assert session.C_FindObjectsInit(None, 0) == "DEVICE_ERROR"
        session.module.expect_log("cannot list the keys", "second line", "read the logs of the nodes")
    finally:
        server.stop(None).wait()


def issue(name: str, public_key: PublicKeyTypes, days: tuple[int, int] = (-1, 1)) -> x509.Certificate:
    """`days` are the start and the end of the validity, from now."""
    subject, issuer = (x509.Name.from_rfc4514_string(f"CN={one}") for one in (name, "ca"))
    start, end = (datetime.datetime.now(datetime.UTC) + datetime.timedelta(one) for one in days)
    builder = x509.CertificateBuilder(issuer, subject, public_key, x509.random_serial_number(), start, end)
    return builder.add_extension(x509.BasicConstraints(name == "ca", None), True).sign(CA_KEY, hashes.SHA256())


def read_certificates(session: Session, **attributes: object) -> list[x509.Certificate]:
    return [x509.load_der_x509_certificate(session.read(one, "VALUE")) for one in session.find(CLASS=CKO.CERTIFICATE, **attributes)]


def test_a_key_gets_its_newest_valid_certificate(keys: Tenant, open_session, tmp_path: Path):
    public_key = keys.get_public_key("web")
    old, newest, future = (issue("web", public_key, days) for days in ((-9, 9), (-2, 2), (1, 9)))
    ca = issue("ca", CA_KEY.public_key())
    (folder := tmp_path / "certificates").mkdir()
    (folder / "chain.pem").write_bytes(b"".join(one.public_bytes(Encoding.PEM) for one in (old, future, ca)))
    (folder / "new.der").write_bytes(newest.public_bytes(Encoding.DER))
    session = open_session(certificates=folder)
    assert read_certificates(session) == [newest]
    assert read_certificates(session, LABEL="web", ID=session.read(session.find_key("web"), "ID")) == [newest]
    assert read_certificates(session, SUBJECT=newest.issuer.public_bytes()) == [ca]
    assert session.module.read_log() == ""
    keys.key("disable", "web")
    assert read_certificates(open_session(certificates=folder)) == []


def test_damaged_certificates_are_skipped_and_logged_once(keys: Tenant, open_session, tmp_path: Path):
    good = issue("web", keys.get_public_key("web"))
    pem, der = good.public_bytes(Encoding.PEM), good.public_bytes(Encoding.DER)
    lines = pem.splitlines(keepends=True)
    damaged = {
        "empty": b"", "cut.pem": pem[:200], "cut.der": der[:-1], "line-missing.pem": b"".join(lines[:2] + lines[3:]),
        "not-base64.pem": pem[:99] + b"!" + pem[100:], "notes.txt": b"renew in May\n", "huge.pem": pem * 4000,
    }
    (folder := tmp_path / "certificates").mkdir()
    for name, content in damaged.items():
        (folder / name).write_bytes(content)
    os.mkfifo(folder / "pipe")
    (folder / "link").symlink_to("missing")
    (folder / ".web.pem.swp").write_bytes(b"\0")
    session = open_session(certificates=folder)
    assert (session.list_labels(), read_certificates(session)) == (["web"], [])
    skipped = re.findall(r"skipped \S+/(\S+): .*; replace or remove the file", session.module.read_log())
    assert sorted(skipped) == sorted([*damaged, "pipe", "link"])

    (folder / "windows.pem").write_bytes(b"\xef\xbb\xbf" + pem.replace(b"\n", b"\r\n"))
    wait_for_module("the module lists the certificate", lambda: read_certificates(session) == [good])
    assert session.module.read_log() == ""


def test_a_missing_folder_of_certificates_hides_no_key(open_session, tmp_path: Path):
    session = open_session(certificates=tmp_path / "missing")
    assert session.list_labels() == ["web"]
    session.module.expect_log(tmp_path / "missing", "`certificates`")
