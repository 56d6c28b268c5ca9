"""The variables, and the files that they name."""

import codecs
import pickle
import traceback
from pathlib import Path

import pytest
from conftest import Authority, uri

from claviger import Client, Config, ConfigError, DataKey, Item, UnavailableError
from claviger._config import parse_addresses
from claviger._credentials import Credentials

VARIABLES = {"CLAVIGER_ADDR": "a:1", "CLAVIGER_CA": "ca", "CLAVIGER_CERT": "cert", "CLAVIGER_KEY_FILE": "key"}


def test_addresses_are_near_or_far_and_count_once() -> None:
    assert parse_addresses("a:1, https://b.c:2,a:1,; [::1]:3,a:1") == (["a:1", "b.c:2"], ["[::1]:3"])


@pytest.mark.parametrize("text", ["", "a", "a:0", "a:65536", "http://a:1", "::1:7", ";a:1", "a:1;b:1;c:1", "a:١"])
def test_bad_addresses_name_the_variable(text: str) -> None:
    with pytest.raises(ConfigError, match="CLAVIGER_ADDR"):
        parse_addresses(text)


def test_addresses_in_brackets() -> None:
    assert parse_addresses('["[::1]:3", "a:1"]') == (["[::1]:3", "a:1"], [])


def test_variables() -> None:
    more = {"CLAVIGER_DEADLINE_MS": "2500", "CLAVIGER_TENANT": "shop", "CLAVIGER_TOKEN_FILE": ""}
    expected = Config(addr="a:1", ca="ca", cert="cert", key_file="key", tenant="shop", deadline=2.5)
    assert Config.from_env(VARIABLES | more) == expected


@pytest.mark.parametrize(
    ("name", "value"), [("CA", ""), ("KEY_FILE", ""), ("TOKEN_FILE", "t"), ("DEADLINE_MS", "5s"), ("DEADLINE_MS", "0")]
)
def test_a_bad_variable_is_named(name: str, value: str) -> None:
    with pytest.raises(ConfigError, match=f"CLAVIGER_{name}"):
        Config.from_env(VARIABLES | {f"CLAVIGER_{name}": value})


def test_pem_files_may_have_a_byte_order_mark_and_crlf(authority: Authority) -> None:
    chain = Credentials(authority.config()).certificates.chain
    for file in authority.folder.iterdir():
        file.write_bytes(codecs.BOM_UTF8 + file.read_bytes().replace(b"\n", b"\r\n"))
    assert Credentials(authority.config()).certificates.chain == chain


@pytest.mark.parametrize(
    ("file", "content", "cause"),
    [
        ("app.key", "ca.key", "is not the key"),
        ("app.key", "app.crt", "no private key"),
        ("app.crt", "ca.crt", "exactly one URI"),
        ("ca.crt", "ca.key", "no certificate"),
    ],
)
def test_a_wrong_file_is_named(authority: Authority, file: str, content: str, cause: str) -> None:
    (authority.folder / file).write_bytes((authority.folder / content).read_bytes())
    with pytest.raises(ConfigError, match=f"{file}.*{cause}"):
        Client(authority.config())


def test_others_must_not_read_the_key(authority: Authority) -> None:
    (authority.folder / "app.key").chmod(0o644)
    with pytest.raises(ConfigError, match="chmod 600"):
        Client(authority.config())


def test_the_old_certificate_outlasts_half_a_renewal(authority: Authority) -> None:
    credentials = Credentials(authority.config())
    old = credentials.certificates
    key, certificate = authority.issue("next", uri("service/app"))
    (authority.folder / "app.crt").write_bytes(certificate)
    assert credentials.reread() and credentials.certificates is old
    (authority.folder / "app.key").write_bytes(key)
    assert not credentials.reread() and credentials.certificates.chain == certificate


def load_token(folder: Path, content: bytes) -> Credentials:
    (folder / "token").write_bytes(content)
    (folder / "token").chmod(0o644)
    return Credentials(Config(addr="a:1", ca=folder / "ca.crt", token_file=folder / "token"))


def test_a_token_is_read_as_people_save_it(authority: Authority) -> None:
    assert load_token(authority.folder, codecs.BOM_UTF8 + b"a.b.c\r\n").metadata == (("authorization", "Bearer a.b.c"),)


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b"\n", "is empty"),
        ("SECRET".encode("utf-16"), "UTF-16"),
        (b'{"token": "SECRET"}', "JSON"),
        (b"Bearer SECRET", "one word"),
        (b"SECRET" * 2000, "8 KiB"),
        (b"claviger_ID_SECRET", "chmod 600"),
    ],
    ids=range(6),
)
def test_a_bad_token_is_explained_and_not_quoted(authority: Authority, content: bytes, cause: str) -> None:
    with pytest.raises(ConfigError, match=cause) as caught:
        load_token(authority.folder, content)
    assert "SECRET" not in str(caught.value)


def test_secrets_are_not_printed(authority: Authority) -> None:
    config = Config(addr="a:1", ca=authority.folder / "ca.crt", token_file="claviger_CLAVA_SECRET")
    with pytest.raises(ConfigError) as caught:
        Client(config)
    printed = traceback.format_exception(caught.value), config, DataKey(b"SECRET", b"", 1), Item("key", b"SECRET")
    assert "SECRET" not in repr(printed)


def test_errors_pass_between_processes() -> None:
    error = UnavailableError("the node is sealed", "sealed")
    copy = pickle.loads(pickle.dumps(error))
    assert (type(copy), copy.reason, str(copy)) == (UnavailableError, "sealed", str(error))
