"""`claviger key import-transit` while both servers serve: the tenant's mark, and the comparison of the servers."""

import json
import re
import time
from pathlib import Path

import pytest
from claviger_tests import Member, Node, wait_until
from claviger_tests.openbao import OldServer, Refused, Transit, connect_to_node, end_sharing
from claviger_tests.transit_values import CARD

pytestmark = pytest.mark.usefixtures("isolated")


@pytest.fixture
def target(node: Node, tenant: str) -> Transit:
    return connect_to_node(node, tenant)


def read_report(old: OldServer, node: Node, *words: str, status: int = 0) -> dict:
    done = old.run_import(node, *words, "--output", "json")
    assert done.returncode == status, done.stdout + done.stderr
    return json.loads(done.stdout)


def list_drift(keys: dict[str, dict]) -> dict[str, dict[str, list[int]]]:
    return {name: {one["kind"]: one["versions"] for one in key["drift"]} for name, key in keys.items() if key["drift"]}


def list_findings(node: Node, tenant: str) -> list[dict]:
    findings = json.loads(node.inspect("doctor", "--output", "json").stdout)["findings"]
    return [finding for finding in findings if finding["check"] == "keys" and tenant in finding["message"]]


def run_commands(old: OldServer, node: Node, *commands: str) -> None:
    done = old.run_lines(node, "\n".join(commands))
    assert done.returncode == 0, done.stderr


def erase(source: Transit, name: str) -> None:
    source.post(f"keys/{name}/config", deletion_allowed=True)
    source.send("DELETE", f"keys/{name}")


def test_a_first_import_marks_the_tenant_until_an_administrator_ends_that(old: OldServer, node: Node, source: Transit, target: Transit, tenant: str):
    read_state = lambda: node.admin("key", "policy", "--tenant", tenant)["transit_move"]
    source.create("orders")
    source.create("lookup", derived=True, convergent_encryption=True)
    node.admin("key", "create", "older-than-the-import", "--tenant", tenant)
    unmarked = read_state()

    assert f"marks the tenant {tenant} as shared" in old.run_import(node, tenant).stdout
    assert read_state() == unmarked

    done = old.run_import(node, tenant, "--yes")
    assert done.returncode == 0, done.stdout
    assert f"claviger key policy --tenant {tenant} --shared-with-old-server=false" in done.stdout
    assert read_report(old, node, tenant)["mark"]["state"] == "shared"
    with pytest.raises(Refused, match="shared with the old server"):
        target.post("encrypt/customer-2", plaintext=CARD)

    [note] = list_findings(node, tenant)
    assert "is shared with the old server" in note["message"]
    run_commands(old, node, note["fix"])
    assert [finding["fix"] for finding in list_findings(node, tenant)] == [f"claviger key rotate tenants/{tenant}/keys/orders"]

    source.create("late")
    done = old.run_import(node, tenant, "--yes")
    assert done.returncode == 0, done.stdout
    assert "no longer marked as shared" in done.stdout
    assert read_state() == "finished"

    # An empty mount is compared, but a mount that does not exist is not: it would make every key look erased.
    for name in "orders", "lookup", "late":
        erase(source, name)
    assert list_drift(old.import_keys(node, tenant)) == dict.fromkeys(["late", "lookup", "orders"], dict(erased_there=[1]))
    assert "has no Transit keys" in old.run_import(node, "absent", "--tenant", tenant).stderr


def test_a_tenant_of_an_earlier_release_only_gets_a_suggestion(old: OldServer, node: Node, source: Transit, target: Transit, tenant: str, tmp_path: Path):
    """Makes the calls that 0.5.0's import made."""
    source.create("signer", type="ecdsa-p256")
    pem = tmp_path / "signer.pem"
    pem.write_text(source.get("export/signing-key/signer")["keys"]["1"])
    node.admin("key", "create", "claviger-import", "--tenant", tenant, "--algorithm=rsa_oaep_4096_sha256_aes_256")
    node.admin("key", "import", "signer", pem, "--tenant", tenant, "--version=1", "-a", "ec_sign_p256_sha256", "--wrapping-key=claviger-import")

    source.create("orders")
    assert read_report(old, node, tenant, "--yes")["mark"]["state"] == "suggested"
    target.post("keys/orders/rotate")

    [note] = [finding for finding in list_findings(node, tenant) if "not marked as shared" in finding["message"]]
    assert note["severity"] == "note"
    run_commands(old, node, note["fix"])
    assert read_report(old, node, tenant, "signer")["mark"]["state"] == "shared"


def test_a_mark_that_needs_approval_is_set_by_the_next_run(old: OldServer, member: Member):
    old.enable("guarded").create("orders")
    member.admin("approval", "policy", "--approvals=2", "--operation=UpdateKeyPolicy")

    report = read_report(old, member, "guarded", "--yes", status=1)
    assert report["keys"][0]["state"] == "copied"
    assert report["mark"]["state"] == "waiting"

    member.approve(report["mark"]["request"])
    assert read_report(old, member, "guarded", "--yes")["mark"]["state"] == "set"


def test_the_plan_shows_each_drift_and_its_advice_ends_it(old: OldServer, node: Node, source: Transit, target: Transit, tenant: str):
    expected = {
        "rotated-there": dict(missing_here=[3, 4]),
        "retired-there": dict(retired_there=[1]),
        "write-retired-there": dict(retired_there=[1]),
        "trimmed": dict(erased_there=[1], retired_there=[1]),
        "erased": dict(erased_there=[1, 2]),
        "soft-deleted": dict(disabled_there=[1, 2]),
        "retired-here": dict(retired_here=[1]),
        "disabled": dict(disabled_here=[1, 2]),
        "version-disabled": dict(disabled_here=[1]),
        "destroyed": dict(destroyed_here=[1, 2]),
    }
    for name in *expected, "same":
        source.create(name, 2)
    old.import_keys(node, tenant, "--yes")
    assert not read_report(old, node, tenant)["drifted"]

    for _ in range(2):
        source.post("keys/rotated-there/rotate")
    for name in "retired-there", "trimmed":
        source.post(f"keys/{name}/config", min_decryption_version=2, min_encryption_version=2)
    source.post("keys/write-retired-there/config", min_encryption_version=2)
    source.post("keys/trimmed/trim", min_available_version=2)
    erase(source, "erased")
    source.send("DELETE", "keys/soft-deleted/soft-delete")
    source.create("new-there")
    target.post("keys/retired-here/config", min_decryption_version=2)
    node.admin("key", "disable", "disabled", "--tenant", tenant)
    node.admin("key", "disable", "version-disabled", "--version=1", "--tenant", tenant)
    erase(target, "destroyed")
    node.admin("key", "create", "new-here", "--tenant", tenant)
    expected |= {"new-there": dict(missing_here=[1]), "new-here": dict(only_here=[1])}

    keys = old.import_keys(node, tenant)
    assert list_drift(keys) == expected
    assert {name for name, key in keys.items() if key["state"] == "planned"} == {"same", "rotated-there", "retired-there", "write-retired-there", "new-there"}
    text = old.run_import(node, tenant).stdout
    assert re.search(r"\nrotated-there +aes256-gcm96 +1-4 +3-4 ", text)
    assert "With --yes, the command copies 2 of 11 keys" in text

    assert not read_report(old, node, tenant, "same", "new-there")["drifted"], "a mount can move key by key"
    assert list_drift(old.import_keys(node, tenant, "erased")) == dict(erased=expected["erased"])

    keys = old.import_keys(node, tenant, "--yes")
    assert set(list_drift(keys)) == set(expected) - {"rotated-there", "retired-there", "write-retired-there", "new-there"}

    messages = [one["message"] for key in keys.values() for one in key["drift"]]
    run_commands(old, node, *re.findall("`(claviger [^`]*)`", " ".join(messages)))
    assert list_drift(old.import_keys(node, tenant)) == {}


def test_other_secrets_and_rotations_here_show_without_an_export(old: OldServer, node: Node, source: Transit, target: Transit, tenant: str):
    options = {"again": {}, "again-ed25519": dict(type="ed25519"), "again-p256": dict(type="ecdsa-p256"), "again-hmac": dict(type="hmac", key_size=32)}
    for name in "rotated-here", "both", "refused-there", "refused-here":
        source.create(name)
    for name in options:
        source.create(name, **options[name])
    first_date = source.get("keys/again")["keys"]["1"]
    old.import_keys(node, tenant, "--yes")
    end_sharing(node, tenant)

    for server, name in (target, "rotated-here"), (source, "both"), (target, "both"), (source, "refused-there"), (target, "refused-here"):
        server.post(f"keys/{name}/rotate")
    source.post("keys/refused-there/config", min_decryption_version=2)
    target.post("keys/refused-here/config", min_decryption_version=2)

    wait_until("the old server's dates change", lambda: time.time() >= first_date + 1)
    for name in options:
        erase(source, name)
        source.create(name, **options[name])

    expected = {
        "rotated-here": dict(only_here=[2]),
        "both": dict(other_material=[2]),
        "refused-there": dict(missing_here=[2], retired_there=[1]),
        "refused-here": dict(only_here=[2], retired_here=[1]),
    }
    expected |= {name: dict(other_material=[1]) for name in options if name != "again-hmac"}
    keys = old.import_keys(node, tenant)
    assert list_drift(keys) == expected
    assert "refuses every value that Claviger creates" in keys["refused-there"]["drift"][1]["message"]
    assert "the old server still writes" in keys["refused-here"]["drift"][1]["message"]

    keys = old.import_keys(node, tenant, "--yes")
    assert list_drift(keys) == expected | {"again-hmac": dict(other_material=[1])}
    assert keys["rotated-here"]["state"] == "drifted"


def test_public_keys_tell_keys_apart_where_dates_do_not(old: OldServer, node: Node, source: Transit, tenant: str):
    """The key `older` is made first, and later replaces the other one."""
    for name in "older", "signer":
        source.create(name, type="ed25519", allow_plaintext_backup=True)
    old.import_keys(node, tenant, "--yes")

    source.post("restore/signer", backup=source.get("backup/older")["backup"], force=True)
    assert list_drift(old.import_keys(node, tenant)) == dict(signer=dict(other_material=[1]))
