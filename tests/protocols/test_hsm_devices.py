"""An HSM that is slow, shared, sometimes away, or without AES. The habits are those of node/hsm/tests/device.c."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from claviger_tests import APP, read_reason, refusal, wait_until, write_private
from claviger_tests.hsm import HSM_AWAY, HsmCluster
from claviger_tests.hsm_checks import check_node_opens_itself, read_findings
from hsm_objects import start_creation

SHARED = ("shared",) * 3


def test_a_slow_device_signs_once_for_each_call(cluster: HsmCluster):
    node = cluster.start_with_tokens(devices=SHARED)[0]
    name = node.create_key()["name"]
    # The second call waits longer than a read index lasts, and longer than a third of its deadline.
    cluster.set_habit("sign-ms", 2500)
    before = cluster.count_device_events("signatures")

    sign = lambda _: node.app("sign", "--key", name, cluster.data_file, "--addr", cluster.addresses(), "--deadline-ms", 12_000)
    with ThreadPoolExecutor() as pool:
        assert [signed["version"] for signed in pool.map(sign, range(2))] == [1, 1]
    assert cluster.count_device_events("signatures") - before == 2


@pytest.mark.parametrize("change", ["disable", "revoke"])
def test_a_slow_signature_is_withheld_after_a_change(cluster: HsmCluster, change: str):
    (node,) = cluster.start_with_tokens(devices=("shared",))
    name = node.create_key()["name"]
    cluster.set_habit("sign-ms", 5000)

    call = node.start_call("Sign", name)
    wait_until("the call waits", lambda: node.is_serving("claviger.hsm.waiting"))
    node.admin(*(("key", "disable", name) if change == "disable" else ("role", "set", APP, "--grant", f"{name}=verify")))
    assert read_reason(call) == dict(disable="FAILED_PRECONDITION disabled", revoke="PERMISSION_DENIED denied")[change]
    assert not node.is_serving("claviger.hsm.waiting")


def test_calls_wait_for_the_only_free_session(cluster: HsmCluster):
    cluster.set_habit("sessions", 2)
    (node,) = cluster.start_with_tokens(devices=("shared",))
    name = node.create_key()["name"]

    cluster.set_habit("sign-ms", 50)
    assert {read_reason(call) for call in [node.start_call("Sign", name) for _ in range(20)]} == {"ok"}


def test_a_long_generation_seals_no_node_that_needs_its_hsm(cluster: HsmCluster):
    cluster.hsm_settings["hsm.needed"] = True
    nodes = cluster.start_with_tokens(devices=SHARED)

    cluster.set_habit("generate-ms", 20_000)
    start_creation(nodes[0]).kill()
    wait_until("the node deletes that key", lambda: "has deleted its objects" in nodes[0].log.read_text())

    key = nodes[0].create_key()
    assert [node.try_sign(key["name"]) for node in nodes] == ["ok"] * 3
    assert not any("seals itself" in node.log.read_text() for node in nodes)

    cluster.set_habit("down")
    wait_until("a real loss still seals", lambda: all("seals itself" in node.log.read_text() for node in nodes))


def test_a_pin_that_has_worked_is_tried_again_soon_and_never_stored_as_wrong(cluster: HsmCluster):
    (node,) = cluster.start_with_tokens(devices=("shared",))
    name = node.create_key()["name"]

    def wait_for_logins(more: int) -> None:
        """A node that waited a minute after each of them would make this time out."""
        wanted = cluster.count_device_events("logins") + more
        wait_until("the node tries to log in", lambda: cluster.count_device_events("logins") >= wanted)

    down = cluster.set_habit("down")
    wait_for_logins(3)
    assert node.try_sign(name) == HSM_AWAY

    locked = cluster.set_habit("locked")
    down.unlink()
    wait_for_logins(2)
    assert "the token is locked" in node.log.read_text()

    unreadable = cluster.set_habit("unreadable")
    wait_until("the log has the module's error", lambda: re.search("was not found: .*C_GetTokenInfo with DeviceError", node.log.read_text()))

    locked.unlink()
    unreadable.unlink()
    wait_until("the node signs again", lambda: node.try_sign(name) == "ok")
    assert not (node.folder / "data/hsm-pin-refused").exists()


def test_a_token_that_only_signs_needs_no_key(cluster: HsmCluster):
    cluster.hsm_settings.clear()
    (node,) = cluster.start_with_tokens(devices=("no-aes",))
    assert not node.read_status()["nodes"][0]["auto_unseal"]

    node.check_signature(node.create_key()["name"])
    assert "set `key` under [hsm]" in refusal(node.admin, "operator", "slot", "add")


def test_a_node_without_a_key_notices_that_its_module_has_lost_the_device(cluster: HsmCluster):
    cluster.hsm_settings.clear()
    (node,) = cluster.start_with_tokens(devices=("shared",))
    name = node.create_key()["name"]

    cluster.set_habit("resets", 1)
    assert node.try_sign(name) == HSM_AWAY
    wait_until("the node signs again", lambda: node.try_sign(name) == "ok")


def test_a_device_without_aes_opens_its_node_with_rsa(cluster: HsmCluster):
    check_node_opens_itself(cluster.start_with_tokens(devices=("no-aes",))[0])


def test_check_says_what_the_device_can_do_and_leaves_no_object(cluster: HsmCluster):
    (node,) = cluster.start_with_tokens(devices=("no-aes",))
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
    (node,) = cluster.start_with_tokens(devices=("shared",))
    write_private(wrong := cluster.folder / "wrong.pin", b"000000")
    before = cluster.count_device_events("logins")

    for _ in range(2):
        done = node.check_hsm("--pin-file", wrong)
        assert done.returncode == 1 and "refused" in done.stderr
    assert cluster.count_device_events("logins") == before + 1
