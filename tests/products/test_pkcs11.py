"""The PKCS #11 module with p11-kit, OpenSSL, GnuTLS, Knot and osslsigncode, with the lines of docs/pkcs11.md."""

import re
import shutil

import pytest
from claviger_tests import P256, TOP, run
from installed import PRODUCTS
from pkcs11_machine import ED25519, P384, RSA, SETTINGS, Machine

NEW_REQUEST = "openssl req -new -newkey ed25519 -noenc -subj /CN=app -keyout app.key -out app.csr"


def check_ca(machine: Machine, *issued: str) -> None:
    assert machine.read_public_key("acme.crt") == machine.public_key
    run("openssl", "verify", "-check_ss_sig", "-CAfile", "acme.crt", "acme.crt", *issued, cwd=machine.folder)


def test_p11_kit_finds_the_installed_module(machine: Machine):
    unconfigured = machine.shell("p11-kit list-modules")
    assert "claviger: claviger-pkcs11.so" in unconfigured and "token: claviger" not in unconfigured
    machine.connect()
    assert re.findall("token: (claviger.*)", machine.shell("p11-kit list-modules")) == ["claviger", "claviger-ed25519"]
    machine.administer(f"claviger key rotate {machine.key}")
    assert re.findall("Label: (.*)", machine.shell(machine.read_blocks("Connect")[1])) == ["web", "web@2"]
    machine.shell("dpkg --remove claviger-pkcs11")
    assert "claviger" not in machine.shell("p11-kit list-modules")


def test_the_page_lists_every_setting():
    fields = re.search(r"struct SettingsFile {(.*?)}", (TOP / "client/pkcs11-module/src/config.rs").read_text(), re.S)[1]
    table = (TOP / "docs/pkcs11.md").read_text().split("## Settings")[1].split("\n## ")[0]
    listed = [name for cell in re.findall(r"^\|(.*?)\|", table, re.M) for name in re.findall(r"`(\w+)`", cell)]
    assert sorted(listed) == sorted(re.findall(r"(\w+): ", fields))


@pytest.mark.parametrize("algorithm", [P256, P384, "ec_sign_p521_sha512", "ec_sign_secp256k1_sha256", RSA, "rsa_sign_pkcs1_2048_sha256"])
def test_openssl_issues_a_certificate_through_the_engine(machine: Machine, algorithm: str):
    machine.connect(algorithm)
    machine.shell(NEW_REQUEST)
    assert "claviger-pkcs11:" not in machine.shell(machine.read_blocks("OpenSSL")[0])
    check_ca(machine, "app.crt")


@pytest.mark.parametrize("algorithm", [P256, P384, RSA, ED25519])
def test_openssl_issues_a_certificate_through_the_provider(machine: Machine, algorithm: str):
    """There is no `no-deinit` quirk, so the provider finalizes the module in an exit handler. A crash there would fail the commands."""
    machine.connect(algorithm)
    machine.shell(NEW_REQUEST)
    trixie = PRODUCTS / "pkcs11_trixie/usr"
    (libraries,) = trixie.glob("lib/*-linux-gnu")
    (loader,) = libraries.glob("ld-linux*")
    debian_13 = f'openssl() {{ OPENSSL_MODULES={libraries}/ossl-modules {loader} --library-path {libraries} {trixie}/bin/openssl "$@"; }}\n'
    assert "Library: OpenSSL 3.5" in machine.shell(debian_13 + "openssl version")
    assert "claviger-pkcs11:" not in machine.shell(debian_13 + machine.read_blocks("OpenSSL")[1])
    check_ca(machine, "app.crt")


def test_a_token_replaces_the_certificate_until_it_is_deleted(machine: Machine):
    machine.connect()
    machine.administer(machine.read_blocks("With a token")[0])
    machine.shell(f"rm /etc/claviger-pkcs11/client.*; cp client.token /etc/claviger-pkcs11/; {NEW_REQUEST}")
    machine.path(SETTINGS).write_text(machine.read_blocks("With a token", "toml")[0])
    machine.shell(machine.read_blocks("OpenSSL")[0])
    check_ca(machine, "app.crt")
    credential = (machine.folder / "client.token").read_text().split("_")[1]
    machine.nodes.admin("credential", "delete", credential)
    with pytest.raises(AssertionError, match="claviger-pkcs11: cannot list the keys .* needs a valid certificate or token"):
        machine.shell(machine.read_blocks("OpenSSL")[0])


@pytest.mark.parametrize("algorithm", [P256, P384, RSA, ED25519])
def test_gnutls_signs_a_certificate(machine: Machine, algorithm: str):
    machine.connect(algorithm)
    machine.shell(machine.read_blocks("GnuTLS")[0])
    check_ca(machine)


@pytest.mark.parametrize(("algorithm", "number"), [(P256, 13), (P384, 14), (ED25519, 15), (RSA, 8)])
def test_knot_signs_a_zone(machine: Machine, algorithm: str, number: int):
    machine.connect(algorithm)
    machine.path("/etc/knot/knot.conf").write_text(machine.read_blocks("Knot DNS", "yaml")[0])
    records = ["@ 60 SOA ns admin 1 60 60 60 60", "@ 60 NS ns", "ns 60 A 192.0.2.1", *(f"host{n} 60 A 192.0.2.2" for n in range(20))]
    machine.path("/var/lib/knot/example.org.zone").write_text("\n".join(records) + "\n")
    machine.shell(machine.read_blocks("Knot DNS")[0].replace("algorithm=13", f"algorithm={number}"))
    assert "Zone is verified and complete" in machine.shell("ldns-verify-zone example.org.zone")
    assert len(re.findall(rf"RRSIG\s+A {number} ", (machine.folder / "example.org.zone").read_text())) == 21


@pytest.mark.parametrize("algorithm", [P256, P384, RSA])
def test_osslsigncode_signs_a_windows_program(machine: Machine, algorithm: str):
    machine.connect(algorithm)
    machine.certify("codeSigning")
    shutil.copy(PRODUCTS / "distlib/distlib/t64.exe", machine.folder / "setup.exe")
    machine.shell(machine.read_blocks("osslsigncode")[0])
    assert "Signature verification: ok" in machine.shell("osslsigncode verify -CAfile chain.crt -in signed.exe")
