"""The PKCS #11 module finds and reads its settings as people save them, and says what is wrong with them."""

import os
import re
import shutil
import stat
from pathlib import Path

import pytest
from claviger_tests import APP, P256, Node
from claviger_tests.pkcs11.cryptoki import Module, format_settings, mechanism
from claviger_tests.pkcs11.keys import Tenant, check_signature


@pytest.fixture(scope="module")
def keys(node: Node) -> Tenant:
    return Tenant(node, web=P256)


def format_tenant_settings(keys: Tenant, **changes: object) -> str:
    return format_settings(keys.node, **dict(tenant=keys.name) | changes)


def check_module(keys: Tenant, module: Module) -> None:
    session = module.open_session()
    check_signature(session, session.find_key("web"), keys.get_public_key("web"))
    assert module.read_log() == ""


EDITORS = {
    "byte order mark": lambda text: "\ufeff" + text,
    "CRLF": lambda text: text.replace("\n", "\r\n"),
    "Notepad": lambda text: "\ufeff# Schlüssel\r\n" + text.replace("\n", " \r\n").rstrip(),
    "tabs and comments": lambda text: text.replace(" = ", "\t=\t").replace("\n", " # note\n\n  "),
}


@pytest.mark.parametrize("editor", EDITORS)
def test_the_habits_of_an_editor_change_nothing(keys: Tenant, tmp_path: Path, editor: str):
    with Module(tmp_path, EDITORS[editor](format_tenant_settings(keys))) as module:
        check_module(keys, module)


def test_paths_begin_at_the_settings_file_or_at_home(node: Node, keys: Tenant, tmp_path: Path):
    (folder := tmp_path / ".config/claviger").mkdir(parents=True)
    shutil.copy(node.cert, folder / "my app.pem")
    shutil.copy(node.key, tmp_path / "app.key")
    (folder / "pkcs11.toml").write_text(format_tenant_settings(keys, cert="my app.pem", key_file="~/app.key"))
    with Module(tmp_path, None, CLAVIGER_PKCS11_CONFIG="") as module:
        check_module(keys, module)


def test_the_variables_come_before_the_file_at_home(keys: Tenant, tmp_path: Path):
    for folder, text in (".config", "damaged"), ("xdg", format_tenant_settings(keys)):
        (tmp_path / folder / "claviger").mkdir(parents=True)
        (tmp_path / folder / "claviger/pkcs11.toml").write_text(text)
    with Module(tmp_path, None, XDG_CONFIG_HOME=str(tmp_path / "xdg")) as module:
        check_module(keys, module)
    with Module(tmp_path, format_tenant_settings(keys)) as module:
        check_module(keys, module)


def test_a_token_serves_instead_of_a_certificate(node: Node, keys: Tenant, tmp_path: Path):
    node.admin("credential", "create", APP, "--out", tmp_path / "token")
    settings = format_tenant_settings(keys, addr=f"127.0.0.1:{node.token_grpc}", cert=None, key_file=None, token_file="token")
    with Module(tmp_path, settings) as module:
        check_module(keys, module)


def test_a_deleted_token_is_rejected_and_not_logged(node: Node, keys: Tenant, tmp_path: Path):
    credential = node.access_key()
    node.admin("credential", "delete", credential["id"])
    (tmp_path / "token").touch(0o600)
    (tmp_path / "token").write_text(credential["token"])
    settings = format_tenant_settings(keys, addr=f"127.0.0.1:{node.token_grpc}", cert=None, key_file=None, token_file="token")
    with Module(tmp_path, settings) as module:
        assert module.open_session().C_FindObjectsInit(None, 0) == "FUNCTION_REJECTED"
        assert credential["secret"] not in module.expect_log("a valid certificate or token")


MISTAKES = {
    "unknown setting": (dict(tennant="shop"), "line 6: unknown field `tennant`"),
    "no addr": (dict(addr=None), "missing field `addr`"),
    "no ca": (dict(ca=None), "missing field `ca`"),
    "no port": (dict(addr="127.0.0.1"), "`addr`"),
    "no key": (dict(key_file=None), "`key_file`"),
    "certificate and token": (dict(token_file="token"), "only `token_file`"),
    "quoted number": (dict(deadline_ms="2000"), "line 5"),
    "too stale": (dict(allow_stale_ms=2001), "`allow_stale_ms` must be between 0 and 2000"),
    "no time": (dict(deadline_ms=0), "`deadline_ms` must be between"),
    "keys without brackets": (dict(keys="web"), "line 6"),
    "no keys": (dict(keys=[]), "`keys` is empty"),
    "a version in keys": (dict(keys=["web@2"]), "leave out versions"),
    "a key of another tenant": (dict(keys=["tenants/shop/keys/web"]), "in tenant default"),
    "a pattern as tenant": (dict(tenant="*"), "`tenant`"),
}


@pytest.mark.parametrize("mistake", MISTAKES)
def test_a_wrong_setting_is_named(node: Node, tmp_path: Path, mistake: str):
    changes, reason = MISTAKES[mistake]
    with Module(tmp_path, format_settings(node, **changes)) as module:
        assert module.C_Initialize(None) == "FUNCTION_FAILED"
        module.expect_log(tmp_path / "pkcs11.toml", reason)
        assert module.C_GetSlotList(1, None, [0]) == "CRYPTOKI_NOT_INITIALIZED"


def test_a_file_that_holds_no_settings_is_named_and_can_be_fixed(node: Node, keys: Tenant, tmp_path: Path):
    file, settings, secret = tmp_path / "settings", format_tenant_settings(keys), Path(node.key).read_text()

    def expect_failure(reason: str) -> str:
        assert module.C_Initialize(None) == "FUNCTION_FAILED"
        return module.expect_log(file, reason)

    with Module(tmp_path, None, CLAVIGER_PKCS11_CONFIG=str(file)) as module:
        expect_failure("No such file")
        for create, remove in (os.mkdir, os.rmdir), (os.mkfifo, os.unlink):
            create(file)
            expect_failure("not a regular file")
            remove(file)
        for content, reason in [
            (b"", "missing field"), (settings.encode("utf-16"), "save it as UTF-8"), (b"#" * 65537, "64 KiB"),
            (settings.replace('"', "“").encode(), "line 1"), (2 * settings.encode(), "line 7"), (secret.encode(), "line 1"),
        ]:
            file.write_bytes(content)
            assert secret.splitlines()[1] not in expect_failure(reason)
        file.write_text(settings)
        check_module(keys, module)


@pytest.mark.parametrize("setting", ["ca", "cert", "key_file"])
def test_unreadable_credentials_fail_calls_until_they_are_fixed(node: Node, keys: Tenant, tmp_path: Path, setting: str):
    file = tmp_path / "late.pem"
    with Module(tmp_path, format_tenant_settings(keys, **{setting: file})) as module:
        session = module.open_session()
        for _ in "missing", "empty":
            assert session.C_FindObjectsInit(None, 0) == "DEVICE_ERROR"
            module.expect_log(file, "must be able to read the files")
            file.touch(0o600)
        shutil.copy(dict(ca=node.ca, cert=node.cert, key_file=node.key)[setting], file)
        check_signature(session, session.find_key("web"), keys.get_public_key("web"))


def test_the_log_file_gets_the_lines_and_may_be_rotated(keys: Tenant, tmp_path: Path):
    log = tmp_path / "module.log"
    with Module(tmp_path, format_tenant_settings(keys, log="module.log")) as module:
        session = module.open_session()
        for _ in range(2):
            assert session.try_sign(session.find_key("web"), mechanism("ECDSA"), b"")[0] == "DATA_LEN_RANGE"
            assert re.fullmatch(rf"claviger-pkcs11: \S+Z \[{module.process.pid}\] cannot sign with web: .*\n", log.read_text())
            assert not log.stat().st_mode & stat.S_IRWXO
            log.unlink()
        assert module.read_log() == ""
        log.mkdir()
        session.try_sign(session.find_key("web"), mechanism("ECDSA"), b"")
        module.expect_log("cannot sign with web", f"cannot log to {log}")
