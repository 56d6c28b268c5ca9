"""The fixtures of this suite. All tests share one guest."""

import os
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from claviger_tests import TOP, read_block
from virtual_cluster import BASE_IMAGE, VirtualCluster
from workstation import INSTALLATION, Workstation


@pytest.fixture(scope="session")
def cluster(request: pytest.FixtureRequest) -> Iterator[VirtualCluster]:
    cluster = VirtualCluster(Path(os.environ["CLAVIGER_TEST_GUEST"]))
    if os.environ.get("CLAVIGER_TEST_GUEST_RUNS"):
        yield cluster
        return

    with cluster.started():
        yield cluster
        if os.environ.get("KEEP"):
            with request.config.pluginmanager.get_plugin("capturemanager").global_and_fixture_disabled():
                print(f"\nThe guest keeps running for other runs of this suite. Its logs are in {cluster.folder}. Press Ctrl-C to stop it.", flush=True)
            signal.pause()


@pytest.fixture(scope="session")
def image(cluster: VirtualCluster) -> None:
    version = yaml.safe_load((TOP / "deploy/helm/claviger/Chart.yaml").read_text())["appVersion"]
    cluster.registry.push_claviger(version, Path(os.environ["CLAVIGER_TEST_PROGRAMS"]), BASE_IMAGE)


@pytest.fixture(scope="module")
def desk(cluster: VirtualCluster, image: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Workstation]:
    """A workstation, and an empty Kubernetes cluster."""
    with Workstation(cluster, tmp_path_factory.mktemp("workstation")).opened() as desk:
        yield desk


@pytest.fixture(scope="module")
def installed(desk: Workstation) -> Workstation:
    """A new installation, by the page. The tests of one file share it."""
    desk.write_values("values.yaml", read_block(INSTALLATION, "Before you begin", "yaml"))
    desk.install()
    return desk
