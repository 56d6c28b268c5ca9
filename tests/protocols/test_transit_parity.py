"""Sends each row of the table in parity/ to a real OpenBao, and to a node that has imported its keys."""

import pytest
from claviger_tests import APP, Node, b64
from claviger_tests.openbao import TOKEN, OldServer
from parity import FINISHED_TOPICS, SHARED_TOPICS
from parity.imported import CARD, CONTEXT, create_keys
from parity.reasons import IN_ALL_ANSWERS
from parity.table import MOUNT, Row, Server, find_differences, matches


@pytest.fixture(scope="module")
def old_server(old: OldServer, node: Node) -> Server:
    create_keys(old.enable(MOUNT))
    keys = old.import_keys(node, MOUNT, "--rsa-sign=rsa-sign", "--rsa-decrypt=rsa-decrypt", "--yes")
    assert not [key for key in keys.values() if key["state"] in ("skipped", "waiting")]

    node.admin("role", "set", APP, "--grant", f"tenants/{MOUNT}/keys/*=encrypt,decrypt,sign,verify,manage")
    first = Server(old.url, TOKEN, is_old=True, host=old)
    second = Server(node.token_url, node.access_key()["token"], is_old=False, host=node, ca=node.ca)
    first.other, second.other = second, first
    return first


def check_row(row: Row, old_server: Server) -> list[str]:
    found = find_differences(row, old_server)
    unlisted = [f"{place}: {values}" for place, values in found.items() if not matches(place, row.differs | IN_ALL_ANSWERS)]
    outdated = [f"{listed} no longer differs" for listed in row.differs if not any(matches(place, [listed]) for place in found)]
    return [f"{row}\n    {fault}" for fault in unlisted[:8] + outdated]


@pytest.mark.parametrize("topic", SHARED_TOPICS | FINISHED_TOPICS)
def test_answers_differ_only_as_the_table_says(old_server: Server, node: Node, topic: str):
    node.admin("key", "policy", "--tenant", MOUNT, f"--shared-with-old-server={str(topic in SHARED_TOPICS).lower()}")

    faults = [fault for row in (SHARED_TOPICS | FINISHED_TOPICS)[topic] for fault in check_row(row, old_server)]
    if faults:
        pytest.fail("old server / Claviger:\n" + "\n".join(faults), pytrace=False)


@pytest.mark.parametrize("path, field, more", [("hmac/aes", "input", {}), ("encrypt/aes-convergent", "plaintext", dict(context=CONTEXT))])
def test_a_long_batch_gives_what_the_old_server_gives_in_parts(old_server: Server, path: str, field: str, more: dict):
    items = [{field: b64(b"%d" % number), "reference": str(number)} | more for number in range(1500)]
    parts = [old_server.post(path, batch_input=items[start : start + 100])["batch_results"] for start in range(0, len(items), 100)]

    assert old_server.other.post(path, batch_input=items)["batch_results"] == sum(parts, [])


def test_hash_algorithm_does_not_change_an_hmac_and_its_older_values_still_verify(old_server: Server):
    request = dict(input=CARD, hash_algorithm="sha2-512")
    answer = old_server.other.send("POST", "hmac/aes", request).body
    assert "hash_algorithm was ignored" in answer["warnings"][0]

    of_release_0_5 = old_server.post("hmac/aes/sha2-512", input=CARD)["hmac"]
    for mac in answer["data"]["hmac"], of_release_0_5:
        assert old_server.other.post("verify/aes", **request, hmac=mac)["valid"]


def test_the_differences_of_all_answers_still_occur(old_server: Server):
    assert set(IN_ALL_ANSWERS) <= set(find_differences(Row("random"), old_server))
