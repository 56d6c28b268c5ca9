"""Under the rule `rotate_after_backup`, a product gets no new KMIP key while a restore would lose that key."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from claviger_tests import Member, refusal, running, wait_until
from kmip.pie.client import ProxyKmipClient
from kmip.pie.exceptions import KmipOperationFailure
from kmip_requests import AES

pytestmark = pytest.mark.usefixtures("isolated")


@pytest.fixture
def database(member: Member) -> Iterator[ProxyKmipClient]:
    member.allow_objects("default=create,use,export")
    with ProxyKmipClient("127.0.0.1", member.kmip, cert=member.cert, key=member.key, ca=member.ca) as client:
        yield client


@pytest.fixture
def master_key(member: Member, database: ProxyKmipClient) -> str:
    """Afterwards, the node knows that the backups are dead."""
    uid = database.create(AES, 256, name="master")
    member.admin("key", "policy", "--rotate-after-backup")
    assert "waits for a verified backup" in refusal(member.admin, "key", "rotate", member.cluster.create_key(), "--deadline-ms", 4000)
    return uid


def test_a_refused_rekey_names_the_reason_and_keeps_the_old_key(database: ProxyKmipClient, master_key: str):
    before = database.get(master_key).value
    with pytest.raises(KmipOperationFailure, match="rotate_after_backup .* the backups are behind"):
        database.rekey(master_key)

    assert database.locate() == [master_key]
    assert database.get(master_key).value == before


def test_only_a_cluster_administrator_suspends_the_refusal(member: Member, database: ProxyKmipClient, master_key: str):
    assert refusal(member.app, "key", "policy", "--allow-kmip-without-backup", "1h").startswith("denied")
    assert "7 days or less" in refusal(member.admin, "key", "policy", "--allow-kmip-without-backup", 8)

    assert member.admin("key", "policy", "--allow-kmip-without-backup", "1h")["allow_kmip_without_backup_until"]
    new_key = database.rekey(master_key)

    member.admin("key", "policy", "--allow-kmip-without-backup", 0)
    with pytest.raises(KmipOperationFailure, match="rotate_after_backup"):
        database.rekey(new_key)


def test_no_call_waits_for_a_backup_program_that_runs(member: Member, database: ProxyKmipClient, master_key: str, tmp_path: Path):
    (folder := tmp_path / "backups").mkdir()
    is_up_to_date = lambda: member.read_metric("key_material_without_backup") == 0

    with running(tmp_path / "backup.log", is_up_to_date, "claviger-backup", "run", "--to", folder, env=member.variables("me")):
        master_key = database.rekey(master_key)
        wait_until("a backup holds the new key", is_up_to_date)

    # The program has ended just now, so this call cannot have waited for it.
    assert database.rekey(master_key) != master_key


def test_a_backup_program_that_cannot_store_does_not_count(member: Member, database: ProxyKmipClient, master_key: str, tmp_path: Path):
    (folder := tmp_path / "backups").mkdir()
    failing_program = "claviger-backup", "run", "--to", folder, "--lineage", "ab" * 32
    log = tmp_path / "backup.log"

    with running(log, lambda: "another cluster" in log.read_text(), *failing_program, env=member.variables("me")):
        # A working program counts after four seconds.
        end = time.monotonic() + 7
        while time.monotonic() < end:
            with pytest.raises(KmipOperationFailure, match="the backups are behind"):
                database.rekey(master_key)
