"""Keys in an HSM when the nodes do not share a token, an object is lost, or the device refuses or hangs."""

import re
from collections import Counter

import requests
from claviger_tests import KEYS, P256, new_key_name, read_reason, refusal, wait_until
from claviger_tests.hsm import HSM_AWAY, HsmCluster, HsmMember, get_object_id
from claviger_tests.softhsm import Token
from hsm_objects import start_creation

SIGNING_THREADS = 4
# For one certificate.
WAITING_CALLS_MAX = 48


def test_nodes_with_separate_tokens_refuse_the_creation(cluster: HsmCluster):
    first, second, third = cluster.start_with_tokens([cluster.token, Token(cluster.folder / "other"), None])
    error = refusal(first.create_key)
    assert error.startswith("bad_request: ") and "2, 3; the nodes must share one token" in error
    assert "no such key with this ID" in second.log.read_text()
    assert "this node has no HSM that can hold keys" in refusal(third.create_key)
    wait_until("the node deletes its object", lambda: "has deleted its objects" in first.log.read_text())
    assert (first.token.list_ids(), second.token.list_ids(), first.admin("key", "list")["keys"]) == ([], [], [])


def test_a_device_that_cannot_hold_the_key_says_why(cluster: HsmCluster):
    basic, full, extractable = cluster.start_with_tokens(devices=("basic", "full", "extractable"))
    for node, algorithm, expected in [
        (basic, "ec_sign_ed25519", "the HSM refuses this algorithm"),
        (basic, "rsa_sign_pss_2048_sha256", "the HSM refuses this algorithm"),
        (full, P256, "token is full"),
        (extractable, P256, "could leave the HSM"),
    ]:
        count_deletions = lambda: node.log.read_text().count("has deleted its objects")
        deletions, error = count_deletions(), refusal(node.create_key, algorithm)
        assert error.startswith("bad_request: ") and expected in error
        wait_until("the node deletes its object", lambda: count_deletions() > deletions)
    assert (cluster.token.list_ids(), basic.admin("key", "list")["keys"]) == ([], [])


def test_a_lost_object_is_reported_until_it_is_copied_back(cluster: HsmCluster):
    node, other, _ = cluster.start_with_tokens()
    key, intact = node.create_key(), node.create_key()
    name, id = key["name"], get_object_id(key)
    node.token = Token(cluster.folder / "own", copy_of=cluster.token)
    node.restart()
    node.check_signature(name)
    node.token.delete_key(id)

    assert (node.try_sign(name), node.try_sign(intact["name"])) == (HSM_AWAY, "ok")
    assert re.search(f"{id}.*no such key with this ID", node.log.read_text())
    url = f"{node.url}/v1/default/sign/{name.removeprefix(f'{KEYS}/')}"
    assert requests.post(url, json=dict(input="eA=="), cert=(node.cert, node.key), verify=node.ca, timeout=60).status_code == 503
    # The semicolon makes the client try this node first.
    node.check_signature(name, "--addr", f"{node.address};{other.address}")
    node.app("verify", "--key", name, "--signature", cluster.folder / "signature", cluster.data_file)

    node.wait_for_missing_versions(1)
    assert (node.read_health(hsm=True), node.read_health(hsm=False), other.read_health(hsm=True)) == ([False] * 3, [True] * 3, [True] * 3)
    assert other.read_reports() == dict(members=[1, 0, 0], status=["1"], doctor=["1"], report="missing")
    other.admin("key", "prepare", shared := other.create_key()["name"])
    assert f"The HSM of node {node.number} lacks" in other.inspect("key", "rotate", shared).stderr

    node.token.copy_missing_objects(cluster.token)
    node.wait_for_missing_versions(0)
    node.check_signature(name)
    assert node.read_health(hsm=True) == [True] * 3
    assert other.read_reports() == dict(members=[0, 0, 0], status=[], doctor=[], report="shown")


def hang_all_signing_threads(node: HsmMember, name: str) -> None:
    node.hang_file.touch()
    calls = [node.start_call("Sign", name, seconds=4) for _ in range(SIGNING_THREADS)]
    assert [read_reason(call) for call in calls] == [HSM_AWAY] * SIGNING_THREADS
    wait_until("the node notices", lambda: not node.is_serving("claviger.hsm"))
    assert node.hang_file.stat().st_size == SIGNING_THREADS


def test_a_hung_hsm_disturbs_only_its_own_keys(cluster: HsmCluster):
    nodes = cluster.start_with_tokens(devices=("hangs",) * 3)
    node, other = sorted(nodes, key=lambda one: -one.read_metric("raft_is_leader"))[:2]
    name, aes = node.create_key()["name"], node.manage_key("create", new_key_name())["name"]
    node.check_signature(name)
    terms = [one.read_metric("raft_term") for one in nodes]

    hang_all_signing_threads(node, name)
    assert node.try_sign(name) == HSM_AWAY
    # The node logs this only when it refuses without waiting.
    assert "all signing threads hang" in node.log.read_text()
    assert (node.read_health(hsm=True), node.read_health(hsm=False)) == ([False] * 3, [True] * 3)
    assert {read_reason(call) for call in [node.start_call("Encrypt", aes) for _ in range(100)]} == {"ok"}
    node.manage_key("rotate", aes)
    node.app("verify", "--key", name, "--signature", cluster.folder / "signature", cluster.data_file)
    assert "digest" in refusal(node.app, "sign", "--key", name, "--digest", "00" * 48)
    node.check_signature(name, "--addr", f"{node.address};{other.address}")

    node.hang_file.unlink()
    wait_until("a thread returns", lambda: node.read_health(hsm=True) == [True] * 3)
    node.check_signature(name)

    hang_all_signing_threads(node, name)
    assert [one.read_metric("raft_term") for one in nodes] == terms
    node.process.terminate()
    assert node.process.wait(60) == 0


def test_a_full_queue_gives_overloaded(cluster: HsmCluster):
    (node,) = cluster.start_with_tokens(devices=("hangs",))
    name = node.create_key()["name"]
    node.check_signature(name)

    def fill_queue() -> bool:
        """On a busy machine, the first calls may time out before the last ones arrive."""
        node.hang_file.touch()
        outcomes = Counter(map(read_reason, [node.start_call("Sign", name, seconds=4) for _ in range(WAITING_CALLS_MAX + 10)]))
        node.hang_file.unlink()
        wait_until("the node signs again", lambda: node.try_sign(name) == "ok")
        assert outcomes == {HSM_AWAY: WAITING_CALLS_MAX, "RESOURCE_EXHAUSTED overloaded": 10}
        return True

    wait_until("the queue fills", fill_queue)


def test_a_node_stops_cleanly_while_its_hsm_generates(cluster: HsmCluster):
    (node,) = cluster.start_with_tokens(devices=("shared",))
    cluster.set_habit("generate-ms", 600_000)

    start_creation(node).kill()
    node.process.terminate()
    assert node.process.wait(60) == 0


def test_a_restarted_node_notices_another_key_under_the_same_id(cluster: HsmCluster):
    (node,) = cluster.start_with_tokens([cluster.token])
    id = get_object_id(node.create_key())

    node.kill()
    cluster.token.delete_key(id)
    cluster.token.add_key(id)
    node.restart()
    node.wait_for_missing_versions(1)
