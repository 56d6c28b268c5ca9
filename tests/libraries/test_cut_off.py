"""A learner that is cut off from the voter, and lacks a revision that the client has seen."""

import contextlib
import signal
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from claviger_tests import KEYS, P256, Member, new_key_name, wait_until
from claviger_tests.cut_off import VoterAndLearner
from claviger_tests.drivers import Connect, Driver
from encryptions import find_busiest_node

KEY = f"{KEYS}/k"
SIGNER = f"{KEYS}/signer"
TEXT = b"text"

Outage = Callable[[Member], contextlib.AbstractContextManager[None]]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[VoterAndLearner]:
    """The link between the two nodes stays cut."""
    with VoterAndLearner(tmp_path_factory.mktemp("cut-off")) as cluster:
        cluster.start_with_rule()
        cluster.admin("key", "create", KEY)
        cluster.admin("key", "create", SIGNER, "--algorithm", P256)
        cluster.cut_link()
        yield cluster


@contextlib.contextmanager
def paused(node: Member) -> Iterator[None]:
    node.pause()
    try:
        yield
    finally:
        node.process.send_signal(signal.SIGCONT)
        node.wait_until_caught_up()


@contextlib.contextmanager
def killed(node: Member) -> Iterator[None]:
    node.kill()
    try:
        yield
    finally:
        node.start()
        node.wait_until_caught_up()


def see_newer_revision(client: Driver) -> str:
    """Returns the name of a key that only the voter has."""
    name = new_key_name()
    client.call("create_key", name=name)
    return name


@pytest.mark.parametrize("lost", [paused, killed])
def test_a_client_uses_the_learner_until_the_voter_is_back(cluster: VoterAndLearner, connect: Connect, lost: Outage) -> None:
    client = connect(ADDR=f"{cluster.voter.address};{cluster.learner.address}")
    see_newer_revision(client)
    ciphertext = client.call("encrypt", name=KEY, plaintext=TEXT)["ciphertext"]
    seen = client.call("revision")["revision"]

    with lost(cluster.voter):
        assert client.call("decrypt", name=KEY, ciphertext=ciphertext)["plaintext"] == TEXT
        client.call("encrypt", name=KEY, plaintext=TEXT)
        assert client.call("revision")["revision"] == seen

    wait_until("the voter answers again", lambda: find_busiest_node(cluster.nodes[::-1], client, KEY) is cluster.voter, retry_on=())


def test_a_client_leaves_a_near_learner_for_a_far_voter(cluster: VoterAndLearner, connect: Connect) -> None:
    client = connect(ADDR=f"{cluster.learner.address};{cluster.voter.address}")
    wait_until("the voter answers", lambda: find_busiest_node(cluster.nodes[::-1], client, KEY) is cluster.voter, retry_on=())


def test_a_key_that_the_learner_lacks_is_found_at_the_voter(cluster: VoterAndLearner, connect: Connect) -> None:
    name = see_newer_revision(connect(ADDR=cluster.voter.address))
    addresses = f"{cluster.learner.address};{cluster.voter.address}"

    assert connect(ADDR=cluster.learner.address).fail("encrypt", name=name, plaintext=TEXT) == ("unavailable", "no_quorum")
    assert connect(ADDR=addresses).call("encrypt", name=name, plaintext=TEXT)["ciphertext"]
    assert "ciphertext" in connect(ADDR=addresses).call("encrypt_batch", items=[{"name": name, "plaintext": TEXT}])["results"][0]


def test_every_use_of_a_key_works_at_the_learner(cluster: VoterAndLearner, connect: Connect, tmp_path: Path) -> None:
    plain, sealed, opened = (tmp_path / name for name in ("plain", "sealed", "opened"))
    plain.write_bytes(TEXT)
    client = connect()
    ciphertext = client.call("encrypt", name=KEY, plaintext=TEXT)["ciphertext"]
    signature = client.call("sign", name=SIGNER, data=TEXT)["signature"]
    uses = [
        ("encrypt_file", {"name": KEY, "input": plain, "output": sealed}),
        ("decrypt_file", {"name": KEY, "input": sealed, "output": opened}),
        ("encrypt_batch", {"items": [{"name": KEY, "plaintext": TEXT}]}),
        ("decrypt_batch", {"items": [{"name": KEY, "ciphertext": ciphertext}]}),
        ("generate_data_key", {"name": KEY}),
        ("sign", {"name": SIGNER, "data": TEXT, "jws": True}),
        ("sign_batch", {"items": [{"name": SIGNER, "data": TEXT}]}),
        ("verify", {"name": SIGNER, "data": TEXT, "signature": signature}),
        ("public_key_set", {"name": SIGNER}),
        ("get_key", {"name": KEY}),
    ]

    # Each use gets a client of its own, which has not given up its revision yet.
    clients = [connect(ADDR=f"{cluster.voter.address};{cluster.learner.address}") for _ in uses]
    for client in clients:
        see_newer_revision(client)

    with killed(cluster.voter):
        for client, (op, fields) in zip(clients, uses, strict=True):
            results = client.call(op, **fields).get("results", [])
            assert not any("error" in result for result in results), op
    assert opened.read_bytes() == TEXT


def test_a_client_keeps_the_revision_that_its_program_requires(cluster: VoterAndLearner, connect: Connect) -> None:
    writer = connect(ADDR=cluster.voter.address)
    see_newer_revision(writer)
    client = connect(ADDR=f"{cluster.learner.address},{cluster.voter.address}", DEADLINE_MS=4_000)
    client.call("at_least", revision=writer.call("revision")["revision"])

    with killed(cluster.voter):
        assert client.fail("encrypt", name=KEY, plaintext=TEXT)[0] == "unavailable"
    wait_until("the voter answers", lambda: client.call("encrypt", name=KEY, plaintext=TEXT))
