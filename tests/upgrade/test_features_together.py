"""Imported Transit keys and HSM keys, under the key policy, through an upgrade from the last release, a takeover and a restore."""

import copy
import re
from dataclasses import dataclass
from pathlib import Path

from acknowledged import CARDS, FIRMWARE, IMPORTED, INVOICES, TRANSIT_KEYS, Acknowledged
from claviger_tests import APP, KEYS, P256, refusal, wait_until
from claviger_tests.hsm import HsmMember, get_object_id
from claviger_tests.openbao import OldServer, roll_back, start_old_server
from claviger_tests.transit_values import KEY_OPTIONS
from two_regions import OLD_VERSION, TwoRegions, use_old_programs

OLD_LEVEL, NEW_LEVEL = 9, 10
IN_HSM = FIRMWARE, CARDS
IN_SOFTWARE = INVOICES, *IMPORTED.values()
ALGORITHMS = "aes_256_gcm", P256, "ec_sign_ed25519", "transit_aes_256_gcm", "transit_aes_256_gcm_convergent", "transit_hmac"
# An AES key in the HSM that is newer than the last backup.
LATE = "tenants/cards/keys/late"

WAITS_FOR_BACKUP = "waits for a verified backup"
NO_BACKUP = "no verified backup in the last 7 days"
NOT_IN_BACKUP = "The newest key material is in no backup"
# They end with the first rotation.
BREACHES = [f"transit/{name} breaks the rule forbid_import" for name in TRANSIT_KEYS]


@dataclass
class Loss:
    """What the cluster did after its last backup."""

    # These versions became primary. The backup holds them as waiting.
    primary_versions: dict[str, int]
    late_object_id: str


def test_keys_and_their_policy_survive_an_upgrade_a_takeover_and_a_restore(tmp_path: Path):
    acknowledged = Acknowledged()
    with use_old_programs():
        cluster = TwoRegions(tmp_path)

    with cluster, start_old_server(tmp_path, raft=True) as bao:
        old_backup = set_up_with_old_release(cluster, bao, acknowledged)
        in_old_backup = copy.deepcopy(acknowledged)

        upgrade_under_load(cluster, acknowledged)
        check_cluster(cluster, acknowledged)
        acknowledged.check_transit_values(bao.connect("transit"))

        rotate_when_backups_start(cluster)
        check_cluster(cluster, acknowledged)

        take_over_in_second_region(cluster)
        rotate_all_keys(cluster, above=10_000)
        cluster.check_doctor("only 2 voters")
        check_cluster(cluster, acknowledged)

        lost = lose_everything_after_a_rotation(cluster, acknowledged)
        restore_latest_backup(cluster, acknowledged, lost)
        rotate_all_keys(cluster, above=110_000)
        check_cluster(cluster, acknowledged)

        acknowledged.check_transit_values(roll_back(cluster.node, bao))
        restore_backup_of_old_release(cluster, old_backup, in_old_backup)


def set_up_with_old_release(cluster: TwoRegions, bao: OldServer, acknowledged: Acknowledged) -> str:
    """Returns the name of the backup."""
    with use_old_programs():
        cluster.start_regions(OLD_LEVEL)
        cluster.node.manage_key("create", INVOICES)
        cluster.node.manage_key("create", FIRMWARE, "--algorithm", P256, "--protection", "hsm")
        cluster.back_up_hsm()
        for tenant in "transit", "cards":
            cluster.node.admin("role", "grant", APP, f"tenants/{tenant}/keys/*=encrypt,decrypt,sign,verify,manage")

        import_transit_mount(cluster, bao, acknowledged)
        create_aes_key_in_hsm(cluster)
        turn_on_key_policy(cluster)
        check_cluster(cluster, acknowledged)
        cluster.back_up_once()

    (backup,) = cluster.backups.glob("*.snapshot")
    return backup.name


def fill_transit_mount(bao: OldServer) -> Acknowledged:
    """Each key gets three versions, and each version is used."""
    mount = bao.enable("transit")
    values = Acknowledged()
    for name in TRANSIT_KEYS:
        mount.create(name, **KEY_OPTIONS[name])
    values.use_transit_keys(mount)

    for _ in range(2):
        for name in TRANSIT_KEYS:
            mount.post(f"keys/{name}/rotate")
        values.use_transit_keys(mount)
    return values


def upgrade_under_load(cluster: TwoRegions, acknowledged: Acknowledged) -> None:
    leader = cluster.node.read_status()["leader"]
    *others, last = sorted(cluster.nodes, key=lambda node: node.number == leader)

    def upgrade(node: HsmMember) -> None:
        cluster.upgrade(node)
        acknowledged.sign_firmware(node)
        calls = len(acknowledged.ciphertexts)
        wait_until("the client goes on calling", lambda: len(acknowledged.ciphertexts) > calls)

    with acknowledged.keep_calling(cluster.variables_for_all_nodes("app")):
        for node in others:
            upgrade(node)
        check_mixed_cluster(cluster, acknowledged, new=others[0], old=last)
        upgrade(last)
        wait_until("the feature level rises", lambda: all(node.read_status()["feature_level"] == NEW_LEVEL for node in cluster.nodes))

    acknowledged.check(last)
    cluster.check_doctor(*BREACHES, notes=("tenant transit .* is not marked as shared",))


def check_mixed_cluster(cluster: TwoRegions, acknowledged: Acknowledged, new: HsmMember, old: HsmMember) -> None:
    assert new.read_status()["feature_level"] == OLD_LEVEL
    cluster.check_doctor(f"different versions: {OLD_VERSION}.* on node {old.number};", *BREACHES)
    objects = cluster.token.list_ids()

    for writer, reader in (new, old), (old, new):
        acknowledged.use_all_keys(writer)
        acknowledged.check(reader)
        check_key_policy(writer)

    assert cluster.token.list_ids() == objects, "a refused key leaves no object in the HSM"


def import_transit_mount(cluster: TwoRegions, bao: OldServer, acknowledged: Acknowledged) -> None:
    in_bao = fill_transit_mount(bao)
    keys = bao.import_keys(cluster.node, "transit", "--yes")
    assert {name: key["state"] for name, key in keys.items()} == dict.fromkeys(TRANSIT_KEYS, "copied")
    acknowledged.transit_values = in_bao.transit_values


def create_aes_key_in_hsm(cluster: TwoRegions) -> None:
    cluster.node.manage_key("create", CARDS, "--protection", "hsm")
    for node in cluster.nodes[3:]:
        node.wait_for_missing_versions(1)
    cluster.check_doctor(
        "HSM of node 4 lacks 1 key version", "HSM of node 5 lacks 1 key version", NO_BACKUP,
        notes=("cards/numbers cannot encrypt until", "transit/orders still encrypts with a version from Vault"),
    )

    cluster.back_up_hsm()
    cluster.node.manage_key("confirm-backup", CARDS, "--version", 1, "--yes")


def turn_on_key_policy(cluster: TwoRegions) -> None:
    node = cluster.node
    node.admin(
        "key", "policy", "--max-rotation-period", 90, "--min-destroy-wait", 30, "--allowed-algorithms", ",".join(ALGORITHMS),
        "--forbid-exportable", "--forbid-import", "--rotate-after-backup",
    )
    node.admin("key", "policy", "--tenant", "cards", "--require-hsm")
    # The nodes would do this within an hour.
    node.manage_key("update", INVOICES, "--rotate-every", 90)

    cluster.check_doctor(
        NO_BACKUP, *BREACHES,
        notes=("cards/numbers has no rotation schedule", "transit/orders has no rotation schedule"),
    )
    assert re.search("key rotate .*/hmac-32 .* must first send key_version", node.inspect("doctor").stdout)


def check_cluster(cluster: TwoRegions, acknowledged: Acknowledged) -> None:
    """With two regions, one region writes the values, and the other checks them."""
    first, last = cluster.live_nodes[0], cluster.live_nodes[-1]
    acknowledged.use_all_keys(first)
    acknowledged.check(last)
    acknowledged.encrypt(last, CARDS)
    acknowledged.sign_firmware(last)
    check_key_policy(last)


def check_key_policy(node: HsmMember) -> None:
    for rule, words in dict(
        max_rotation_period=("update", IMPORTED["orders"], "--rotate-every", 365),
        allowed_algorithms=("create", f"{KEYS}/new", "--algorithm", "ec_sign_p384_sha384", "--protection", "hsm"),
        forbid_exportable=("create", f"{KEYS}/new", "--exportable"),
        forbid_import=("attach", f"{KEYS}/new", "--hsm-id", "0a", "--algorithm", P256),
        require_hsm=("create", "tenants/cards/keys/new"),
        min_destroy_wait=("create", f"{KEYS}/new", "--destroy-after", 7),
    ).items():
        assert f"the key policy's rule {rule} " in refusal(node.admin, "key", *words)


def read_primary_versions(node: HsmMember, names: tuple[str, ...] = IN_SOFTWARE + IN_HSM) -> dict[str, int]:
    return {name: node.manage_key("get", name)["primary_version"] for name in names}


def prepare_in_hsm(cluster: TwoRegions) -> dict[str, int]:
    """Returns the next versions."""
    versions = {name: cluster.node.admin("key", "prepare", name)["next_version"] for name in IN_HSM}
    cluster.back_up_hsm()
    return versions


def confirm_hsm_backup(node: HsmMember, versions: dict[str, int]) -> None:
    node.manage_key("confirm-backup", CARDS, "--version", versions[CARDS], "--yes")


def request_rotation(node: HsmMember, name: str) -> int:
    """Needs stopped backups. Returns the version that waits."""
    wait_until("the rotation waits", lambda: WAITS_FOR_BACKUP in refusal(node.admin, "key", "rotate", name, "--deadline-ms", 1500))
    key = node.manage_key("get", name)
    waiting = key["versions"][-1]["number"]
    assert waiting > key["primary_version"]
    return waiting


def finish_rotations(node: HsmMember, waiting: dict[str, int]) -> None:
    """Needs a backup of the waiting versions. The nodes rotate the keys in software, and a person rotates those in the HSM."""
    in_software = {name: waiting[name] for name in IN_SOFTWARE}
    wait_until("the nodes finish the rotations", lambda: read_primary_versions(node, IN_SOFTWARE) == in_software)
    for name in IN_HSM:
        assert node.manage_key("rotate", name)["primary_version"] == waiting[name]


def request_all_rotations(cluster: TwoRegions) -> dict[str, int]:
    confirm_hsm_backup(cluster.node, prepare_in_hsm(cluster))
    return {name: request_rotation(cluster.node, name) for name in IN_SOFTWARE + IN_HSM}


def rotate_when_backups_start(cluster: TwoRegions) -> None:
    waiting = request_all_rotations(cluster)
    assert waiting == {INVOICES: 2, FIRMWARE: 2, CARDS: 2} | dict.fromkeys(IMPORTED.values(), 4)

    cluster.start_backups()
    finish_rotations(cluster.node, waiting)
    cluster.check_doctor()


def take_over_in_second_region(cluster: TwoRegions) -> None:
    """The steps of deploy/runbooks/region-lost.md. The backup program keeps running."""
    far_nodes = cluster.nodes[3:]
    # A node catches up before it answers, so the takeover has nothing to lose.
    before = read_primary_versions(far_nodes[0])
    for node in cluster.nodes[:3]:
        node.kill()

    for node in far_nodes:
        wait_until("the learner misses its leader", lambda: not node.is_serving())
    other, survivor = sorted(far_nodes, key=lambda node: node.read_metric("raft_last_log_index"))
    survivor.recover(cluster.nodes, "--with", other.number)
    survivor.open()
    other.wait_until_serving()
    survivor.admin("operator", "promote", other.number)

    for node in far_nodes:
        node.wait_for_missing_versions(0)
    assert read_primary_versions(other) == before
    wait_until("the backup program saves the new generation", lambda: list(cluster.backups.glob("*.g2.*.snapshot")))


def rotate_all_keys(cluster: TwoRegions, above: int) -> None:
    """Needs running backups. The new version numbers must be above `above`, which no earlier generation has reached."""
    before = read_primary_versions(cluster.node)
    assert max(before.values()) < above

    confirm_hsm_backup(cluster.node, prepare_in_hsm(cluster))
    for name in before:
        assert cluster.node.manage_key("rotate", name)["primary_version"] > above, name


def lose_everything_after_a_rotation(cluster: TwoRegions, acknowledged: Acknowledged) -> Loss:
    """The only backup comes between the two halves of each rotation, as a copy on change does."""
    node = cluster.node
    cluster.stop_backups()
    next_versions = prepare_in_hsm(cluster)
    waiting = {name: request_rotation(node, name) for name in IN_SOFTWARE + IN_HSM}
    cluster.back_up_once()
    confirm_hsm_backup(node, next_versions)
    finish_rotations(node, waiting)
    acknowledged.use_all_keys(node)

    # The rule rotate_after_backup does not hold back a new key.
    late = node.create_aes_key(LATE)
    cluster.back_up_hsm()
    acknowledged.encrypt(node, LATE)
    cluster.check_doctor("only 2 voters", NOT_IN_BACKUP)

    for node in cluster.live_nodes:
        node.kill()
    return Loss(waiting, get_object_id(late))


def restore_latest_backup(cluster: TwoRegions, acknowledged: Acknowledged, lost: Loss) -> None:
    """The steps of deploy/runbooks/nothing-left.md."""
    node = cluster.restore_on_new_node("latest")
    for name, version in read_primary_versions(node).items():
        assert version < lost.primary_versions[name], name
    # The lost nodes had the audit record of the last backup.
    cluster.check_doctor("only 1 voter", NOT_IN_BACKUP, NO_BACKUP, notes=("The rotation of transit/orders waits",))

    attach_despite_policy(node, lost.late_object_id)
    acknowledged.check(node)

    cluster.start_backups()
    assert "claviger key confirm-backup" in refusal(node.admin, "key", "rotate", CARDS)
    confirm_hsm_backup(node, lost.primary_versions)
    finish_rotations(node, lost.primary_versions)
    cluster.check_doctor("only 1 voter", "cards/late breaks the rule forbid_import")


def attach_despite_policy(node: HsmMember, object_id: str) -> None:
    attach = "key", "attach", LATE, "--hsm-id", object_id, "--algorithm", "aes_256_gcm", "--version", 1
    assert "forbid_import" in refusal(node.admin, *attach)

    node.run_with_approval("key", "policy", "--forbid-import=false")
    node.admin(*attach)
    node.admin("key", "policy", "--forbid-import")


def restore_backup_of_old_release(cluster: TwoRegions, backup: str, in_backup: Acknowledged) -> None:
    newer_ciphertext = cluster.node.encrypt(INVOICES)
    cluster.stop_backups()
    cluster.node.kill()

    # The custodians have seen later generations.
    node = cluster.restore_on_new_node(backup, "--rolled-back")
    wait_until("the feature level rises", lambda: node.read_status()["feature_level"] == NEW_LEVEL)
    in_backup.sign_firmware(node)
    in_backup.check(node)
    check_key_policy(node)

    (file := cluster.folder / "newer.clav").write_bytes(newer_ciphertext)
    assert "was lost when the cluster was recovered" in refusal(node.app, "decrypt", "--key", INVOICES, file)
