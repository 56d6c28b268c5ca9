"""Rotations under the rule `rotate_after_backup`, with the default deadline."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from claviger_tests import Cluster, run, wait_until
from claviger_tests.drivers import Connect

DEFAULT_DEADLINE_MS = 10_000


@pytest.fixture(autouse=True)
def rule(cluster: Cluster) -> Iterator[None]:
    wait_until("the rule is on", lambda: cluster.admin("key", "policy", "--rotate-after-backup"))
    yield
    cluster.admin("key", "policy", "--rotate-after-backup=false")


def test_a_rotation_outlasts_the_attempt_at_one_node(cluster: Cluster, connect: Connect, key: str, tmp_path: Path) -> None:
    client = connect(DEADLINE_MS=DEFAULT_DEADLINE_MS)
    search = "claviger", "audit", "search", "--operation", "RotateKey", "--key", key

    client.send("rotate_key", name=key)
    wait_until("a node has stopped waiting", lambda: "bad_request" in run(*search, env=cluster.variables("me")))
    cluster.admin("operator", "snapshot", "save", "--out", tmp_path / "snapshot")

    assert client.receive().get("primary_version") == 2
    assert len(cluster.admin("key", "get", key)["key"]["versions"]) == 2


def test_without_a_backup_a_rotation_says_why_and_can_be_repeated(cluster: Cluster, connect: Connect, key: str, tmp_path: Path) -> None:
    client = connect(DEADLINE_MS=DEFAULT_DEADLINE_MS)
    assert client.fail("rotate_key", name=key) == ("refused", "rotation_waiting")
    assert client.call("encrypt", name=key, plaintext=b"text")["version"] == 1

    cluster.admin("operator", "snapshot", "save", "--out", tmp_path / "snapshot")
    assert client.call("rotate_key", name=key)["primary_version"] == 2
    assert len(cluster.admin("key", "get", key)["key"]["versions"]) == 2
