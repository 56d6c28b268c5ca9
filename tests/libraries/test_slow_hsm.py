"""Three nodes share a slow HSM, so asking a second node would only double its work. Python does not ask whether a node waits."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from claviger_tests import APP, write_private
from claviger_tests.drivers import Connect
from claviger_tests.hsm import HsmCluster


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HsmCluster]:
    with HsmCluster(tmp_path_factory.mktemp("hsm")) as one:
        one.start_with_tokens(devices=("shared",) * 3)
        yield one


@pytest.mark.parametrize("library", ["go", "typescript", "java"])
@pytest.mark.parametrize("has_token", [False, True], ids=["certificate", "token"])
def test_a_slow_hsm_signs_once(cluster: HsmCluster, connect: Connect, tmp_path: Path, has_token: bool) -> None:
    name = cluster.nodes[0].create_key()["name"]
    write_private(tmp_path / "token", cluster.admin("credential", "create", APP)["token"].encode())
    addresses = ",".join(node.token_address for node in cluster.nodes)
    client = connect(ADDR=addresses, CERT=None, KEY_FILE=None, TOKEN_FILE=tmp_path / "token") if has_token else connect()
    client.call("get_key", name=name)

    habit = cluster.set_habit("sign-ms", 2500)
    before = cluster.count_device_events("signatures")
    client.call("sign", name=name, data=b"text")
    habit.unlink()
    assert cluster.count_device_events("signatures") - before == 1
