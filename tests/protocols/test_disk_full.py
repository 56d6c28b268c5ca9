"""What the clients of each protocol see while a node's disk has only its reserve left."""

import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import requests
from all_clients import GRANTS, REFUSALS, Clients
from claviger_tests import APP, Cluster, Member, run, skip, wait_until

pytestmark = pytest.mark.usefixtures("isolated")


@pytest.fixture
def disk(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    point = tmp_path_factory.mktemp("disk")
    if subprocess.run(["mount", "-t", "tmpfs", "-o", "size=128m", "tmpfs", point]).returncode != 0:
        skip("this test needs to mount a file system")
    yield point
    run("umount", "--lazy", point)


def test_every_protocol_is_refused_without_a_record_until_space_is_free(disk: Path, tmp_path: Path):
    with Cluster(tmp_path, {"node.data_dir": disk / "data"}) as cluster:
        (node,) = cluster.start([Member(cluster, 1)])
        node.admin("role", "set", APP, *GRANTS)

        clients = Clients(node, node.access_key())
        clients.connect_kmip()
        key = clients.create_key()
        uses = clients.list_uses(key, clients.create_object())
        stranger = Clients(node, node.access_key() | dict(secret="wrong"))

        run("fallocate", "--length", shutil.disk_usage(disk).free - (16 << 20), disk / "other")
        wait_until("the node uses its reserve", lambda: node.read_metric("disk_reserve_in_use") == 1)
        records = node.read_metrics()["audit_pages"]

        for name, use in uses.items():
            with pytest.raises(REFUSALS, match=None if name == "kmip" else "disk is full"):
                use()
        with pytest.raises(REFUSALS):
            stranger.aws.encrypt(KeyId=key, Plaintext=b"x")
        malformed = requests.post(f"{node.url}/v1/default/encrypt/{key}", "{", cert=(node.cert, node.key), verify=node.ca)
        assert malformed.status_code == 400
        assert node.read_metrics()["audit_pages"] == records

        (disk / "other").unlink()
        node.wait_until_serving()
        clients.connect_kmip()
        for use in uses.values():
            use()
        assert "unauthenticated" in node.audit("--refused")
