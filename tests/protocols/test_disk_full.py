"""What the clients of each protocol see while a node's disk has only its reserve left."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import requests
from claviger_tests.aws import isolated  # noqa: F401
from claviger_tests.cluster import free_address
from claviger_tests.hsm import HsmCluster, Member, wait_until
from claviger_tests.node import APP, run
from test_stale_reads import GRANTS, REFUSALS, Clients


@pytest.fixture
def disk(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    point = tmp_path_factory.mktemp("disk")
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=128m", "tmpfs", point]).returncode != 0:
        (pytest.fail if os.environ.get("CI") else pytest.skip)("this test needs to mount a file system")
    yield point
    run("umount", "--lazy", point)


def test_every_protocol_is_refused_without_a_record_until_space_is_free(disk: Path, tmp_path: Path):
    with HsmCluster(tmp_path) as cluster:
        node = Member(cluster, 1, None)
        kmip = free_address()
        node.kmip = int(kmip.split(":")[1])
        node.overrides = dict(CLAVIGERD_NODE_DATA_DIR=f"{disk}/data", CLAVIGERD_LISTEN_GOOGLE="true", CLAVIGERD_KMIP_LISTEN=kmip)
        cluster.nodes = [node]
        cluster.start_and_initialize()
        node.admin("role", "set", APP, *GRANTS)

        clients = Clients(node, node.access_key())
        clients.connect_kmip()
        key = clients.create_key()
        uses = clients.list_uses(key, clients.create_object())
        stranger = Clients(node, node.access_key() | dict(secret="wrong"))

        def metric(name):
            return requests.get(f"http://{node.metrics_address}/metrics").text.split(f"\nclaviger_{name} ")[1].split()[0]

        run("fallocate", "--length", shutil.disk_usage(disk).free - (16 << 20), disk / "other")
        wait_until("the node uses its reserve", lambda: metric("disk_reserve_in_use") == "1")
        records = metric("audit_pages")

        for name, use in uses.items():
            with pytest.raises(REFUSALS, match=None if name == "kmip" else "disk is full"):
                use()
        with pytest.raises(REFUSALS):
            stranger.aws.encrypt(KeyId=key, Plaintext=b"x")
        malformed = requests.post(f"{node.url}/v1/default/encrypt/{key}", "{", cert=(node.cert, node.key), verify=node.ca)
        assert malformed.status_code == 400
        assert metric("audit_pages") == records

        (disk / "other").unlink()
        node.wait_until_serving()
        clients.connect_kmip()
        for use in uses.values():
            use()
        assert "unauthenticated" in node.audit("--refused")
