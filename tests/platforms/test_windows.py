"""A custodian and a program on Windows, against real nodes on Linux."""

import json
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from claviger_tests import APP, DOMAIN, KEYS, SLOW_ELECTIONS, Cluster, Member
from wine import Laptop, start_laptop

CUSTODIAN = "--private-file", "ada.custodian"
ADMINISTRATOR = "--tls-cert", "me.crt", "--tls-key", "me.key"


@pytest.fixture(scope="module")
def laptop() -> Iterator[Laptop]:
    with start_laptop() as started:
        yield started


@pytest.fixture(scope="module")
def node(laptop: Laptop, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Member]:
    """Ada's private file never leaves her laptop, and the cluster cannot open without her."""
    with Cluster(tmp_path_factory.mktemp("cluster"), SLOW_ELECTIONS) as cluster:
        laptop.run("custodian", "keygen", "--name", f"spiffe://{DOMAIN}/claviger/custodian/ada", "--out", "~")
        (cluster.folder / "ada.custodian").unlink()
        shutil.copy(laptop.home / "ada.custodian.pub", cluster.folder)

        cluster.initialize()
        for name in "ada.crt", "ada.key", "me.crt", "me.key", "app.crt", "app.key", "callers/ca.crt", "shares/ada.share":
            shutil.copy(cluster.folder / name, laptop.home)

        # As Windows PowerShell's `>` saves it.
        config = f"addr = '{cluster.addresses()}'\r\nca = '~\\ca.crt'\r\ncert = '~\\ada.crt'\r\nkey_file = '~/ada.key'\r\n"
        (laptop.home / ".config/claviger").mkdir(parents=True)
        (laptop.home / ".config/claviger/config.toml").write_text(config, "utf-16", newline="")

        first = cluster.nodes[0]
        laptop.run("custodian", "offer", "ada.share", *CUSTODIAN)
        first.run_as_custodians("custodian", "offer", "shares/NAME.share", names=["ben"])
        cluster.wait_until_ready()

        first.admin("role", "grant", APP, f"{KEYS}/*=encrypt,decrypt,manage")
        first.manage_key("create", "files")
        yield first


def as_app(node: Member) -> dict[str, str]:
    return dict(CLAVIGER_ADDR=node.address, CLAVIGER_CA="ca.crt", CLAVIGER_CERT="app.crt", CLAVIGER_KEY_FILE="app.key", CLAVIGER_KEY="files")


def test_linux_decrypts_what_windows_has_encrypted(laptop: Laptop, node: Member, tmp_path: Path):
    # Text mode would change the first bytes, or stop at them.
    plaintext = b"\n\r\n\x1a\0" + os.urandom(3_000_000)
    (laptop.home / "Büro plan.bin").write_bytes(plaintext)

    laptop.run(f"{KEYS}/files", "Büro plan.bin", "library.clav", program="file", env=as_app(node))
    laptop.run("encrypt", "Büro plan.bin", "-o", "file.clav", env=as_app(node))
    piped = laptop.try_run("encrypt", env=as_app(node), input=plaintext)
    (laptop.home / "pipe.clav").write_bytes(piped.stdout)
    assert b"PowerShell destroys" in piped.stderr

    for name in "library", "file", "pipe":
        node.run_as_app("decrypt", "--key", "files", laptop.home / f"{name}.clav", "-o", tmp_path / name)
        assert (tmp_path / name).read_bytes() == plaintext

    laptop.run("decrypt", "file.clav", "-o", "file.clav", env=as_app(node))
    assert (laptop.home / "file.clav").read_bytes() == plaintext


def test_private_files_are_private_and_others_are_refused(laptop: Laptop, node: Member):
    laptop.run("cert", "create-ca", "--out", "pki\\callers", "--algorithm", "p256")
    assert not any(map(laptop.is_open_to_everyone, ("ada.custodian", "pki", "pki/callers/ca.key")))
    assert laptop.is_open_to_everyone("ada.custodian.pub")

    shutil.copy(laptop.home / "ada.custodian", laptop.home / "open.custodian")
    (laptop.home / "open.custodian").chmod(0o644)
    refused = laptop.try_run("custodian", "verify", "ada.share", "--private-file", "open.custodian")
    assert refused.returncode == 1 and b"other users can read" in refused.stderr and b"icacls" in refused.stderr


def test_a_renewal_and_an_access_key_replace_files_that_are_open(laptop: Laptop, node: Member):
    laptop.run("cert", "create-ca", "--out", "ca", "--algorithm", "p256")
    issued = json.loads(laptop.run("cert", "issue", "--ca", "ca", "--out", "job", "--uri", APP, "--output", "json"))
    renewed = json.loads(laptop.run("cert", "renew", "job.crt", "--ca", "ca", "--output", "json"))
    assert renewed["serial"] != issued["serial"]

    laptop.run("credential", "create", APP, "-o", "app.token", *ADMINISTRATOR)
    assert (laptop.home / "app.token").read_text().startswith("claviger_")
    assert not laptop.is_open_to_everyone("app.token")


@pytest.mark.parametrize("encoding", ["utf-16", "utf-8-sig"])
def test_files_that_powershell_has_saved_work(laptop: Laptop, node: Member, encoding: str):
    for name in "ada.share", "ada.custodian", "ada.key", "ada.crt", "ca.crt":
        copy = shutil.copy(laptop.home / name, laptop.home / f"saved-{name}")
        copy.write_text(copy.read_text(), encoding, newline="\r\n")

    tls = "--tls-ca", "saved-ca.crt", "--tls-cert", "saved-ada.crt", "--tls-key", "saved-ada.key"
    laptop.run("custodian", "rehearse", "saved-ada.share", "--private-file", "saved-ada.custodian", *tls)


def test_refuses_to_replace_a_file_by_its_signature(laptop: Laptop, node: Member):
    (laptop.home / "release.zip").write_text("release")
    refused = laptop.try_run("sign", "release.zip", "-o", ".\\RELEASE.ZIP", env=as_app(node))

    assert b"is the file to sign" in refused.stderr


def test_a_private_file_may_have_a_long_path(laptop: Laptop, node: Member):
    folder = "\\".join(["a" * 100] * 3)
    laptop.run("cert", "create-ca", "--out", folder, "--name", "deep")
    laptop.run("cert", "issue", "--ca", folder, "--out", f"{folder}\\app", "--uri", APP)


def test_the_audit_feed_continues_its_file(laptop: Laptop, node: Member):
    sizes = []
    for _ in range(2):
        laptop.run("audit", "tail", "--cursor", "cursor", "--out", "audit.jsonl", *ADMINISTRATOR)
        sizes.append(len([json.loads(line) for line in (laptop.home / "audit.jsonl").read_text().splitlines()]))

    assert 0 < sizes[0] < sizes[1]


def test_a_custodian_signs_an_approval(laptop: Laptop, node: Member):
    """It comes last, because its policy also guards the other tests' calls."""
    node.admin("approval", "policy", "--approvals=2", "--operation=EnableKey")
    name = node.manage_key("create", "guarded")["name"]
    node.manage_key("disable", name)
    request = node.request_approval("key", "enable", name)

    laptop.run("approval", "sign", request, "--yes", *CUSTODIAN)
    node.run_as_custodians("approval", "sign", request, "--yes", names=["ben"])

    assert node.manage_key("enable", name)["state"] == "enabled"
