"""An HSM that is slow, shared, sometimes away, or without AES. The habits are those of node/pkcs11/tests/device.c."""

import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from claviger_tests.hsm import HSM_AWAY, HsmCluster, Member, read_reason, refusal, wait_until, write_private
from claviger_tests.node import APP
from test_hsm_keys_faults import cluster, start_creation

SHARED = ("shared",) * 3


def count(cluster: HsmCluster, events: str) -> int:
    return (cluster.device_folder / events).stat().st_size


def set_habit(cluster: HsmCluster, name: str, value: object = "") -> Path:
    (path := cluster.device_folder / name).write_text(str(value))
    return path


def test_a_slow_device_signs_once_for_each_call(cluster: HsmCluster):
    node = cluster.start(devices=SHARED)[0]
    name = node.create_key()["name"]
    # The second call waits longer than a read index lasts, and longer than a third of its deadline.
    set_habit(cluster, "sign-ms", 2500)
    before = count(cluster, "signatures")

    sign = lambda _: node.app("sign", "--key", name, cluster.data_file, "--addr", cluster.addresses(), "--deadline-ms", 12_000)
    with ThreadPoolExecutor() as pool:
        assert [signed["version"] for signed in pool.map(sign, range(2))] == [1, 1]
    assert count(cluster, "signatures") - before == 2


@pytest.mark.parametrize("change", ["disable", "revoke"])
def test_a_slow_signature_is_withheld_after_a_change(cluster: HsmCluster, change: str):
    (node,) = cluster.start(devices=("shared",))
    name = node.create_key()["name"]
    set_habit(cluster, "sign-ms", 5000)

    call = node.start_call("Sign", name)
    wait_until("the call waits", lambda: node.is_serving("claviger.hsm.waiting"))
    node.admin(*(("key", "disable", name) if change == "disable" else ("role", "set", APP, "--grant", f"{name}=verify")))
    assert read_reason(call) == dict(disable="FAILED_PRECONDITION disabled", revoke="PERMISSION_DENIED denied")[change]
    assert not node.is_serving("claviger.hsm.waiting")


def test_calls_wait_for_the_only_free_session(cluster: HsmCluster):
    set_habit(cluster, "sessions", 2)
    (node,) = cluster.start(devices=("shared",))
    name = node.create_key()["name"]

    set_habit(cluster, "sign-ms", 50)
    assert {read_reason(call) for call in [node.start_call("Sign", name) for _ in range(20)]} == {"ok"}


def test_a_long_generation_seals_no_node_that_needs_its_hsm(cluster: HsmCluster):
    cluster.hsm_settings.append("needed = true")
    nodes = cluster.start(devices=SHARED)

    set_habit(cluster, "generate-ms", 20_000)
    start_creation(nodes[0]).kill()
    wait_until("the node deletes that key", lambda: "has deleted its objects" in nodes[0].log.read_text())

    key = nodes[0].create_key()
    assert [node.try_sign(key["name"]) for node in nodes] == ["ok"] * 3
    assert not any("seals itself" in node.log.read_text() for node in nodes)

    set_habit(cluster, "down")
    wait_until("a real loss still seals", lambda: all("seals itself" in node.log.read_text() for node in nodes))


def test_a_pin_that_has_worked_is_tried_again_soon_and_never_stored_as_wrong(cluster: HsmCluster):
    (node,) = cluster.start(devices=("shared",))
    name = node.create_key()["name"]

    def wait_for_logins(more: int) -> None:
        """A node that waited a minute after each of them would make this time out."""
        wanted = count(cluster, "logins") + more
        wait_until("the node tries to log in", lambda: count(cluster, "logins") >= wanted)

    down = set_habit(cluster, "down")
    wait_for_logins(3)
    assert node.try_sign(name) == HSM_AWAY

    locked = set_habit(cluster, "locked")
    down.unlink()
    wait_for_logins(2)
    assert "the token is locked" in node.log.read_text()

    unreadable = set_habit(cluster, "unreadable")
    wait_until("the log has the module's error", lambda: re.search("was not found: .*C_GetTokenInfo with DeviceError", node.log.read_text()))

    locked.unlink()
    unreadable.unlink()
    wait_until("the node signs again", lambda: node.try_sign(name) == "ok")
    assert not (node.folder / "data/hsm-pin-refused").exists()


def test_a_token_that_only_signs_needs_no_key(cluster: HsmCluster):
    cluster.hsm_settings.clear()
    (node,) = cluster.start(devices=("no-aes",))
    assert not node.read_status()["nodes"][0]["auto_unseal"]

    node.check_signature(node.create_key()["name"])
    assert "set `key` under [hsm]" in refusal(node.admin, "operator", "slot", "add")


def test_a_node_without_a_key_notices_that_its_module_has_lost_the_device(cluster: HsmCluster):
    cluster.hsm_settings.clear()
    (node,) = cluster.start(devices=("shared",))
    name = node.create_key()["name"]

    set_habit(cluster, "resets", 1)
    assert node.try_sign(name) == HSM_AWAY
    wait_until("the node signs again", lambda: node.try_sign(name) == "ok")


def check_node_opens_itself(node: Member) -> None:
    node.admin("operator", "slot", "add")
    node.kill()
    node.start()
    node.wait_until_serving()
    assert "its HSM has opened the node" in node.log.read_text()


def test_a_device_without_aes_opens_its_node_with_rsa(cluster: HsmCluster):
    check_node_opens_itself(cluster.start(devices=("no-aes",))[0])


def read_findings(output: str) -> dict[str, str]:
    return dict(re.findall(r"^# hsm: (.*?)  +((?:works|FAILS)  .*)", output, re.M))


def test_check_says_what_the_device_can_do_and_leaves_no_object(cluster: HsmCluster):
    (node,) = cluster.start(devices=("no-aes",))
    objects = cluster.token.list_ids()

    done = node.check_hsm()
    findings = read_findings(done.stdout)
    assert done.returncode == 0, done.stderr
    assert "SoftHSM" in findings["login"] and "RSA-OAEP" in findings['your key "root"']
    assert re.fullmatch(r"works  \S+s to sign, \S+s to generate", findings["rsa_sign_pss_2048_sha256"])
    assert "for an HMAC" in findings["aes_256_gcm"]
    assert re.match("FAILS .*C_EncryptInit with MechanismInvalid", findings["slot with AES-GCM"])
    assert re.match("FAILS .*C_GenerateKeyPair with KeySizeRange", findings["rsa_sign_pss_3072_sha256"])

    assert cluster.token.list_ids() == objects
    assert len(list(cluster.token.objects.glob("*/*.object"))) == 1 + len(objects)


def test_check_tries_a_wrong_pin_only_once(cluster: HsmCluster):
    (node,) = cluster.start(devices=("shared",))
    write_private(wrong := cluster.folder / "wrong.pin", b"000000")
    before = count(cluster, "logins")

    for _ in range(2):
        done = node.check_hsm("--pin-file", wrong)
        assert done.returncode == 1 and "refused" in done.stderr
    assert count(cluster, "logins") == before + 1
