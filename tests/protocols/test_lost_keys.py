"""The runbook lost-version for imported keys and HSM keys, and what people hear before and after a key is lost."""

import json
import os
import shutil
from pathlib import Path

import pytest
from claviger_tests import APP, DATA, KEYS, Member, read_section, refusal, run, running, try_run
from claviger_tests.hsm import HsmCluster, HsmMember, get_object_id
from claviger_tests.softhsm import Token

pytestmark = pytest.mark.usefixtures("isolated")

RUNBOOK = "deploy/runbooks/lost-version.md"
WAGES = f"{KEYS}/wages"


def follow_runbook(node: Member, heading: str, key: str, ciphertext: bytes) -> None:
    (node.cluster.folder / "lost.clav").write_bytes(ciphertext)
    run("bash", "-euc", read_section(RUNBOOK, heading), env=node.variables("me") | dict(KEY=key), cwd=node.cluster.folder)


def save_snapshot(node: Member) -> Path:
    node.admin("operator", "snapshot", "save", "--out", snapshot := node.cluster.folder / "saved.snapshot")
    return snapshot


def restore(old: Member, snapshot: Path) -> Member:
    old.kill()
    restored = Member(old.cluster, 4)
    restored.restore(snapshot, [old, restored])
    return restored


def import_key(node: Member, secret: bytes, *flags: object) -> dict:
    (file := node.cluster.folder / "original.key").write_bytes(secret)
    return node.admin("key", "import", WAGES, file, "--algorithm", "aes_256_gcm", "--wrapping-key", "wrapper", *flags)


@pytest.fixture
def importer(member: Member) -> Member:
    member.admin("key", "create", "wrapper", "--algorithm", "rsa_oaep_4096_sha256_aes_256")
    return member


def test_the_runbook_brings_back_an_imported_key_under_another_name(importer: Member):
    snapshot = save_snapshot(importer)
    import_key(importer, secret := os.urandom(32))
    ciphertext = importer.encrypt(WAGES)
    node = restore(importer, snapshot)

    (sample := node.cluster.folder / "lost.clav").write_bytes(ciphertext)
    assert "has not made the sample" in refusal(import_key, node, os.urandom(32), "--sample", sample)

    node.admin("key", "create", WAGES)
    message = refusal(node.app, "decrypt", "--key", WAGES, sample, "--out", node.folder / "plain")
    assert "another key made this ciphertext" in message
    assert "lost-version.md" in message

    (node.cluster.folder / "original.key").write_bytes(secret)
    follow_runbook(node, "An imported AES key", f"{WAGES}-old", ciphertext)
    assert node.try_decrypt(f"{WAGES}-old", ciphertext) == "ok"


def test_the_same_import_brings_back_a_lost_version_without_a_sample(importer: Member):
    import_key(importer, os.urandom(32))
    snapshot = save_snapshot(importer)
    import_key(importer, secret := os.urandom(32))
    ciphertext = importer.encrypt(WAGES)

    node = restore(importer, snapshot)
    import_key(node, secret)
    assert node.try_decrypt(WAGES, ciphertext) == "ok"


def test_a_large_file_is_a_sample_together_with_its_context(importer: Member, tmp_path: Path):
    snapshot = save_snapshot(importer)
    import_key(importer, secret := os.urandom(32))
    (plain := tmp_path / "plain").write_bytes(DATA * 100_000)
    importer.run_as_app("encrypt", "--key", WAGES, "--context", "year=2026", plain, "--out", sample := tmp_path / "plain.clav")

    node = restore(importer, snapshot)
    assert "the context" in refusal(import_key, node, secret, "--sample", sample)
    import_key(node, secret, "--sample", sample, "--context", "year=2026")

    node.run_as_app("decrypt", "--key", WAGES, "--context", "year=2026", sample, "--out", tmp_path / "again")
    assert (tmp_path / "again").read_bytes() == plain.read_bytes()


def test_the_runbook_brings_back_an_hsm_key_even_after_a_wrong_attach(cluster: HsmCluster, tmp_path: Path):
    (old,) = cluster.start_with_tokens(devices=(None,))
    snapshot = save_snapshot(old)
    name = old.create_aes_key()["name"]
    ciphertexts = [old.encrypt(name)]
    for number in 2, 3:
        for verb in ("prepare",), ("confirm-backup", "--version", number), ("rotate",):
            key = old.manage_key(*verb, name)
        ciphertexts.append(old.encrypt(name))
    wrong_id = get_object_id(key, 2)

    old.kill()
    node = HsmMember(cluster, 4, Token(tmp_path / "backup", copy_of=cluster.token))
    node.restore(snapshot, [old, node])
    node.wait_for_token()

    (sample := tmp_path / "sample").write_bytes(ciphertexts[0])
    assert "sample" in refusal(lambda: node.attach(name, wrong_id, "--sample", sample, algorithm="aes_256_gcm"))
    node.attach(name, wrong_id, algorithm="aes_256_gcm")
    with pytest.raises(AssertionError, match="claviger key disable --version"):
        follow_runbook(node, "An AES key in an HSM", name, ciphertexts[0])
    node.manage_key("disable", name, "--version", 1)

    for ciphertext in ciphertexts:
        follow_runbook(node, "An AES key in an HSM", name, ciphertext)
    assert [node.try_decrypt(name, ciphertext) for ciphertext in ciphertexts] == ["ok"] * 3

    with pytest.raises(AssertionError, match="already"):
        follow_runbook(node, "An AES key in an HSM", f"{name}-twice", ciphertexts[0])


@pytest.mark.parametrize("kind", ["key", "object"])
def test_the_only_copy_of_a_key_outlives_a_rollback_and_doctor_says_so(member: Member, tmp_path: Path, kind: str):
    member.admin("role", "grant", APP, "--objects", "default=create")
    (folder := tmp_path / "backups").mkdir()
    back_up = lambda: try_run("claviger-backup", "once", "--to", folder, "--keep", "1s", env=member.variables("me"))
    member.kill()
    shutil.copytree(member.folder / "data", image := tmp_path / "image")
    member.start()
    member.open()

    member.app(kind, "create", "lost")
    assert back_up().returncode == 0
    (only_copy,) = folder.glob("*.snapshot")

    member.kill()
    shutil.rmtree(member.folder / "data")
    image.rename(member.folder / "data")
    member.start()
    member.open("--rolled-back")

    # The cluster passes the backup's revision, and the program makes more backups than it always keeps.
    for _ in range(9):
        for _ in range(5):
            member.cluster.create_key()
        save_snapshot(member).unlink()
        done = back_up()
        assert done.returncode == 4
        assert f"{only_copy.name}: holds changes that the cluster has lost" in done.stderr

    assert only_copy.exists()
    assert "changes that the cluster has lost" in member.inspect("doctor").stdout


def test_a_change_of_slots_is_copied(cluster: HsmCluster, tmp_path: Path):
    (node,) = cluster.start_with_tokens(devices=(None,))
    (folder := tmp_path / "backups").mkdir()
    node.cluster.create_key()
    run("claviger-backup", "once", "--to", folder, env=node.variables("me"))

    node.admin("operator", "slot", "add")
    assert "slots" in node.inspect("doctor").stdout

    is_copied = lambda: node.read_metric("shares_without_backup") == 0
    assert not is_copied()
    with running(tmp_path / "backup.log", is_copied, "claviger-backup", "run", "--to", folder, env=node.variables("me")):
        assert list(folder.glob("*.change.snapshot"))


def test_a_snapshot_in_the_data_folder_releases_no_rotation(member: Member):
    member.admin("key", "policy", "--rotate-after-backup")
    name = member.cluster.create_key()
    rotate = lambda: member.manage_key("rotate", name, "--deadline-ms", 1000)
    assert "waits for a verified backup" in refusal(rotate)

    assert not member.admin("operator", "snapshot", "save", "--out", member.folder / "data/saved.snapshot")["confirmed"]
    assert "will not count it" in try_run("claviger-backup", "once", "--to", member.folder / "data", env=member.variables("me")).stderr
    assert "waits for a verified backup" in refusal(rotate)

    assert "releases each rotation" in member.inspect("operator", "snapshot", "save", "--out", member.folder / "saved.snapshot").stdout
    assert rotate()["primary_version"] == 2


def test_a_refused_use_of_a_doomed_key_comes_first_in_the_next_notification(member: Member, tmp_path: Path):
    def notify() -> str:
        member.inspect("doctor", "--notify", f"cat > {tmp_path}/mail")
        return (tmp_path / "mail").read_text()

    name = member.cluster.create_key()
    ciphertext = member.encrypt(name)
    member.admin("key", "disable", name)
    member.admin("key", "destroy", name, "--all", "--yes")
    refusal(member.admin, "key", "enable", name, "--version", 1)
    assert "still needs" not in notify()

    assert member.try_decrypt(name, ciphertext) != "ok"
    new, known = notify().split("Known problems")
    assert "still needs this key" in new
    assert "backups:" in known

    assert "New since" not in notify()
    findings = json.loads(member.inspect("doctor", "--output", "json").stdout)["findings"]
    (fix,) = (finding["fix"] for finding in findings if "still needs" in finding["message"])
    run("bash", "-c", fix, env=member.variables("me"))
    assert member.try_decrypt(name, ciphertext) == "ok"
