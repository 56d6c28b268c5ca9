"""The programs and the Python library of the last release, with a cut-off learner and with a witness."""

import os
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from claviger_tests import ENVIRONMENT, KEYS, Cluster, Member, refusal, run, skip, wait_until
from claviger_tests.cut_off import VoterAndLearner
from two_regions import AUDITOR, use_old_programs

KEY = f"{KEYS}/k"
ROUND_TRIP = f"""
import claviger
client = claviger.Client()
print(claviger.__file__, client.decrypt("{KEY}", client.encrypt("{KEY}", b"text").ciphertext).decode())
"""


@pytest.fixture(scope="module")
def cut_off(tmp_path_factory: pytest.TempPathFactory) -> Iterator[VoterAndLearner]:
    """The voter is lost."""
    with VoterAndLearner(tmp_path_factory.mktemp("cut-off")) as cluster:
        cluster.start_with_rule()
        cluster.admin("key", "create", KEY)
        cluster.cut_link()
        cluster.voter.kill()
        yield cluster


def test_the_old_command_line_uses_a_cut_off_learner(cut_off: VoterAndLearner, tmp_path: Path):
    (tmp_path / "plain").write_text("text")
    variables = cut_off.variables() | dict(HOME=str(tmp_path))

    with use_old_programs():
        run("claviger", "encrypt", "--key", KEY, "plain", "-o", "sealed", env=variables, cwd=tmp_path)
        assert run("claviger", "decrypt", "--key", KEY, "sealed", env=variables, cwd=tmp_path) == "text"
        assert cut_off.learner.app("key", "get", KEY)["key"]["name"] == KEY
        assert refusal(cut_off.learner.app, "key", "get", f"{KEYS}/missing").startswith("no_quorum")

        learner = cut_off.learner.read_status()["nodes"][1]
        assert not learner["serving"]


def test_the_old_python_library_uses_a_cut_off_learner(cut_off: VoterAndLearner):
    library = Path(os.environ["CLAVIGER_TEST_OLD_PROGRAMS"], "source/client/python/src")
    if not library.exists():
        skip("OLD has no folder `source` with the release's sources")

    variables = cut_off.variables() | dict(PYTHONPATH=f"{library}:{ENVIRONMENT['PYTHONPATH']}")
    assert run(sys.executable, "-B", "-c", ROUND_TRIP, env=variables).split() == [f"{library}/claviger/__init__.py", "text"]


@pytest.fixture(scope="module")
def with_witness(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three voters. Node 3 is the witness."""
    with Cluster(tmp_path_factory.mktemp("witness")) as cluster:
        (first,) = cluster.start([Member(cluster, 1)])
        Member(cluster, 2).join(first)

        witness, ticket = Member(cluster, 3), cluster.folder / "witness.ticket"
        cluster.nodes.append(witness)
        first.admin("operator", "join", witness.number, "--ticket", ticket, "--witness")
        witness.start("--join", ticket)
        wait_until("the witness has joined", lambda: read_states(first) == ["open", "open", "sealed"])

        first.admin("operator", "promote", "1,2,3", "--only", "--yes")
        yield cluster


def read_states(node: Member) -> list[str]:
    return [one["state"] for one in node.read_status()["nodes"]]


def test_the_old_status_shows_a_witness_as_sealed(with_witness: Cluster):
    with use_old_programs():
        for node in with_witness.nodes:
            wait_until(f"node {node.number} lists all nodes", lambda: read_states(node) == ["open", "open", "sealed"])


def test_old_custodians_open_all_nodes_but_the_witness(with_witness: Cluster):
    first, second, witness = with_witness.nodes
    for node in with_witness.nodes:
        node.kill()
        node.start()
    wait_until("a ceremony starts", lambda: first.admin("operator", "unseal"))

    # The custodians know all addresses, and the first one is the witness's.
    addresses = ",".join(node.address for node in (witness, second, first))
    with use_old_programs():
        first.run_as_custodians("custodian", "offer", "shares/NAME.share", "--addr", addresses)

    for node in first, second:
        node.wait_until_serving()
    assert read_states(witness)[2] == "sealed"


def test_the_old_backup_program_passes_over_a_witness(with_witness: Cluster, tmp_path: Path):
    first, _, witness = with_witness.nodes
    with_witness.issue(with_witness.folder / "backup", "operator", "backup")
    first.admin("role", "set", AUDITOR, "--kind", "auditor")

    variables = first.variables("backup") | dict(CLAVIGER_ADDR=f"{witness.address};{first.address}")
    with use_old_programs():
        run("claviger-backup", "once", "--to", tmp_path, env=variables)

    assert len(list(tmp_path.glob("*.snapshot"))) == 1
