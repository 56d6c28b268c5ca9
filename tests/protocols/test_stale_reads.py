"""`[protocols] allow_stale_ms` and the module's `allow_stale_ms`, on nodes that are far from the leader or cut off from it."""

import contextlib
import json
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import hvac
import pytest
from all_clients import ENCODED, GRANTS, REFUSALS, Clients
from botocore.exceptions import ClientError
from claviger_tests import APP, DATA, KEYS, P256, Cluster, Member, Relay, cut, wait_until
from claviger_tests.aws import connect_aws
from claviger_tests.pkcs11.cryptoki import Module, format_settings, mechanism
from kmip.core.enums import Operation as Op
from kmip_requests import SUPERSEDED, on

pytestmark = pytest.mark.usefixtures("isolated")

ROUND_TRIP_SECONDS = 0.2
STALE_SECONDS = 2
# A single voter needs no long elections. They would make a call on a node that is cut off wait longer.
SHORT_ELECTIONS = {"raft.election_min_ms": 600, "raft.election_max_ms": 750}


class Regions(NamedTuple):
    leader: Clients
    stale: Clients
    linearizable: Clients
    link: list[Relay]


@pytest.fixture(scope="module")
def started(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Regions]:
    """One voter, and two distant learners. Only node 2 allows stale reads."""
    with Cluster(tmp_path_factory.mktemp("regions"), SHORT_ELECTIONS) as cluster:
        leader, *learners = nodes = [Member(cluster, number) for number in (1, 2, 3)]
        link = [node.put_behind_relay() for node in nodes]
        learners[0].settings["protocols.allow_stale_ms"] = 2000
        cluster.start([leader])

        for node in learners:
            leader.admin("operator", "join", node.number, "--ticket", ticket := cluster.folder / f"node{node.number}.ticket")
            node.start("--join", ticket, peers=[node])
        wait_until("the nodes have joined", lambda: [one["state"] for one in leader.read_status()["nodes"]][1:] == ["sealed"] * 2)
        learners[0].open()
        learners[1].wait_until_serving()
        access_key = leader.access_key()
        for relay in link:
            relay.delay_seconds = ROUND_TRIP_SECONDS / 2
        yield Regions(*(Clients(node, access_key) for node in nodes), link)


@pytest.fixture
def regions(started: Regions) -> Iterator[Regions]:
    started.leader.node.admin("role", "set", APP, *GRANTS)
    for far in (started.stale, started.linearizable):
        far.node.wait_until_caught_up()
    with started.leader.connect_kmip(), started.stale.connect_kmip(), started.linearizable.connect_kmip():
        yield started


def measure_fastest(call: Callable[[], object], times: int) -> float:
    """In seconds. A busy machine makes some calls slower, but none faster."""
    def measure() -> float:
        began = time.monotonic()
        call()
        return time.monotonic() - began
    return min(measure() for _ in range(times))


def succeeds(call: Callable[[], object]) -> bool:
    with contextlib.suppress(*REFUSALS):
        call()
        return True
    return False


def test_only_the_node_with_the_setting_uses_keys_without_the_leader(regions: Regions):
    key, uid = regions.leader.create_key(), regions.leader.create_object()
    for name, use in regions.stale.list_uses(key, uid).items():
        assert measure_fastest(use, 8) < ROUND_TRIP_SECONDS, name
    for name, use in regions.linearizable.list_uses(key, uid).items():
        assert measure_fastest(use, 2) >= ROUND_TRIP_SECONDS, name


def test_decryption_signatures_and_kmip_get_need_no_leader(regions: Regions):
    far, key, uid = regions.stale, regions.leader.create_key(), regions.leader.create_object()
    regions.leader.node.manage_key("create", f"{KEYS}/signer", "--algorithm", P256)
    ciphertext, blob = far.encrypt(key)["ciphertext"], far.aws.encrypt(KeyId=key, Plaintext=DATA)["CiphertextBlob"]
    sign = lambda: far.transit.sign_data("signer", ENCODED, mount_point="default")["data"]["signature"]
    signature = sign()
    uses = [
        lambda: far.transit.decrypt_data(key, ciphertext, mount_point="default"),
        lambda: far.encrypt(key, key_version=1),
        sign,
        lambda: far.transit.verify_signed_data("signer", ENCODED, signature=signature, mount_point="default"),
        lambda: far.aws.decrypt(CiphertextBlob=blob),
        lambda: far.aws.sign(KeyId="signer", Message=DATA, SigningAlgorithm="ECDSA_SHA_256"),
        lambda: far.aws.get_public_key(KeyId="signer"),
        lambda: far.kmip(on(uid, Op.GET)),
    ]
    assert [number for number, use in enumerate(uses) if measure_fastest(use, 8) >= ROUND_TRIP_SECONDS] == []


def test_grpc_descriptions_and_rewrap_still_ask_the_leader(regions: Regions):
    far, key, uid = regions.stale, regions.leader.create_key(), regions.leader.create_object()
    ciphertext = far.encrypt(key)["ciphertext"]
    calls = [
        lambda: far.node.start_call("Encrypt", f"{KEYS}/{key}").result(),
        lambda: far.transit.read_key(key, mount_point="default"),
        lambda: far.transit.rewrap_data(key, ciphertext, mount_point="default"),
        lambda: far.aws.describe_key(KeyId=f"alias/to-{key}"),
        lambda: far.kmip(on(uid, Op.GET_ATTRIBUTES)),
    ]
    assert [number for number, call in enumerate(calls) if measure_fastest(call, 2) < ROUND_TRIP_SECONDS] == []


@pytest.mark.parametrize("way", ["transit", "batch", "aws", "alias", "google", "kmip"])
def test_a_new_key_an_enabled_key_and_a_new_right_work_at_once(regions: Regions, way: str):
    leader, far = regions.leader, regions.stale
    key, uid = ("", leader.create_object()) if way == "kmip" else (leader.create_key(), "")
    use = far.list_uses(key, uid)[way]
    use()
    if key:
        leader.node.manage_key("disable", f"{KEYS}/{key}")
        wait_until("the node refuses the key", lambda: not succeeds(use))
        leader.node.manage_key("enable", f"{KEYS}/{key}")
        use()
    leader.node.admin("role", "set", APP, "--grant", f"{KEYS}/other=encrypt")
    wait_until("the node refuses the caller", lambda: not succeeds(use))
    leader.node.admin("role", "set", APP, *GRANTS)
    use()


def test_a_new_version_and_a_new_access_key_work_at_once(regions: Regions):
    leader, far, key = regions.leader, regions.stale, regions.leader.create_key()
    rotate = lambda: leader.transit.rotate_key(key, mount_point="default")
    far.encrypt(key)
    rotate()
    assert far.transit.decrypt_data(key, leader.encrypt(key)["ciphertext"], mount_point="default")["data"]["plaintext"] == ENCODED
    rotate()
    assert far.encrypt(key, key_version=3)["key_version"] == 3
    rotate()
    assert far.encrypt(key, batch_input=[dict(plaintext=ENCODED, key_version=4)])["batch_results"][0]["key_version"] == 4
    rotate()
    assert far.encrypt_with_google(f"{key}/cryptoKeyVersions/5").name.endswith("/5")
    assert Clients(far.node, leader.node.access_key()).aws.encrypt(KeyId=key, Plaintext=DATA)["CiphertextBlob"]


def test_an_alias_that_has_just_moved_decrypts_with_its_new_key(regions: Regions):
    leader, far = regions.leader, regions.stale
    old, new = leader.create_key(), leader.create_key()
    blob, alias = far.aws.encrypt(KeyId=new, Plaintext=DATA)["CiphertextBlob"], f"alias/to-{old}"
    with pytest.raises(ClientError, match="IncorrectKeyException"):
        far.aws.decrypt(KeyId=alias, CiphertextBlob=blob)
    leader.aws.update_alias(AliasName=alias, TargetKeyId=new)
    assert far.aws.decrypt(KeyId=alias, CiphertextBlob=blob)["Plaintext"] == DATA


def test_a_description_shows_a_change_at_once(regions: Regions):
    leader, far, key = regions.leader, regions.stale, regions.leader.create_key()
    assert far.aws.describe_key(KeyId=f"alias/to-{key}")["KeyMetadata"]["Enabled"]
    leader.aws.disable_key(KeyId=key)
    assert not far.aws.describe_key(KeyId=f"alias/to-{key}")["KeyMetadata"]["Enabled"]
    new = leader.aws.create_key()["KeyMetadata"]["KeyId"]
    far.aws.create_alias(AliasName=f"alias/to-{new}", TargetKeyId=new)
    assert far.aws.encrypt(KeyId=f"alias/to-{new}", Plaintext=DATA)["KeyId"].endswith(new)


def test_a_node_that_is_cut_off_ends_a_deleted_access_key_and_serves_no_login_or_change(regions: Regions):
    leader, key, access_key = regions.leader.node, regions.leader.create_key(), regions.leader.node.access_key()
    far = Clients(regions.stale.node, access_key)
    sts = connect_aws("sts", far.node, access_key)
    log_in = lambda: sts.assume_role_with_web_identity(RoleArn="unused", RoleSessionName="app", WebIdentityToken=access_key["token"])
    use = lambda: far.aws.encrypt(KeyId=key, Plaintext=DATA)
    assert log_in()["Credentials"] and use()
    with cut(*regions.link), ThreadPoolExecutor(2) as threads:
        refused = threads.map(succeeds, [log_in, lambda: far.aws.disable_key(KeyId=key)])
        leader.admin("credential", "delete", access_key["id"])
        check_uses_end_in_time(dict(aws=use), time.monotonic())
        assert list(refused) == [False, False]


def test_a_refusal_that_newer_records_lift_is_not_counted(regions: Regions):
    leader, far, key = regions.leader, regions.stale, regions.leader.create_key()
    count_failures = lambda: [one for one in far.node.read_metrics().items() if one[0].startswith("requests_total") and '"ok"' not in one[0]]
    far.encrypt(key)
    before = count_failures()
    leader.transit.rotate_key(key, mount_point="default")
    far.transit.decrypt_data(key, leader.encrypt(key)["ciphertext"], mount_point="default")
    assert sorted(count_failures()) == sorted(before)


def check_uses_end_in_time(uses: dict[str, Callable[[], object]], revoked_at: float) -> None:
    """Repeats each use until one has begun after the limit."""
    def keep_using(use: Callable[[], object]) -> bool:
        while time.monotonic() <= revoked_at + STALE_SECONDS:
            succeeds(use)
        return succeeds(use)
    with ThreadPoolExecutor(len(uses)) as threads:
        assert [name for name, has_served in zip(uses, threads.map(keep_using, uses.values())) if has_served] == []


@pytest.mark.parametrize("revoked", ["key", "right"])
def test_a_revocation_takes_effect_within_two_seconds_on_a_node_that_is_cut_off(regions: Regions, revoked: str):
    leader, key, uid = regions.leader, regions.leader.create_key(), regions.leader.create_object()
    uses = regions.stale.list_uses(key, uid)
    assert all(map(succeeds, uses.values()))
    with cut(*regions.link):
        if revoked == "key":
            leader.aws.disable_key(KeyId=key)
            leader.kmip(on(uid, Op.REVOKE, revocation_reason=SUPERSEDED))
        else:
            leader.node.admin("role", "set", APP, "--grant", f"{KEYS}/other=encrypt")
        check_uses_end_in_time(uses, time.monotonic())


def test_the_module_signs_without_the_leader_only_if_its_user_allows_it(regions: Regions, tmp_path: Path):
    leader, far, name = regions.leader.node, regions.linearizable.node, f"{KEYS}/web"
    leader.manage_key("create", name, "--algorithm", P256)

    @contextlib.contextmanager
    def open_signer(**settings: object) -> Iterator[Callable[[], None]]:
        (folder := tmp_path / str(len(settings))).mkdir()
        with Module(folder, format_settings(far, keys=["web"], deadline_ms=5_000, **settings)) as module:
            session = module.open_session()
            key = session.find_key("web")
            yield lambda: session.sign(key, mechanism("ECDSA_SHA256"), DATA)

    with open_signer(allow_stale_ms=2000) as sign, open_signer() as sign_by_default:
        assert measure_fastest(sign, 8) < ROUND_TRIP_SECONDS <= measure_fastest(sign_by_default, 2)
        leader.manage_key("disable", name)
        wait_until("the node refuses the key", lambda: not succeeds(sign))
        leader.manage_key("enable", name)
        sign()
        with cut(*regions.link):
            leader.manage_key("disable", name)
            check_uses_end_in_time(dict(module=sign), time.monotonic())


def test_status_and_doctor_name_the_setting(regions: Regions):
    leader = regions.leader.node
    wait_until("all nodes report", lambda: [node["allow_stale_ms"] for node in leader.read_status()["nodes"]] == [0, 2000, 0])
    findings = json.loads(leader.inspect("doctor", "--output", "json").stdout)["findings"]
    [finding] = [one for one in findings if "[protocols] allow_stale_ms" in one["message"]]
    assert (finding["check"], finding["severity"]) == ("nodes", "note")
    assert "on node 2." in finding["message"] and "2000 ms" in finding["message"]


def test_a_restarted_node_does_not_use_a_key_that_was_disabled_while_it_was_down(regions: Regions):
    far, key = regions.stale, regions.leader.create_key()
    far.encrypt(key)
    far.node.kill()
    regions.leader.aws.disable_key(KeyId=key)
    far.node.start(peers=[far.node])
    with ThreadPoolExecutor(1) as threads:
        opened = threads.submit(far.node.open)
        while not opened.done():
            assert not succeeds(lambda: far.encrypt(key))
        opened.result()
    with pytest.raises(hvac.exceptions.InvalidRequest, match="disabled"):
        far.encrypt(key)
