"""The fixtures that several files of this suite use."""

from collections.abc import Iterator
from pathlib import Path

import hvac
import pytest
from claviger_tests import APP, Cluster, Member, Node
from claviger_tests.clients import connect_hvac
from claviger_tests.hsm import HsmCluster
from claviger_tests.openbao import OldServer, Transit, start_old_server
from kmip_requests import Ask, ask_over

pytest_plugins = [
    "claviger_tests.aws",
    "claviger_tests.development_node",
    "claviger_tests.hsm",
    "claviger_tests.manual_node",
    "claviger_tests.pkcs11.host",
    "claviger_tests.recovered_cluster",
]


@pytest.fixture
def member(tmp_path: Path) -> Iterator[Member]:
    """The only node of a cluster with custodians."""
    with Cluster(tmp_path) as cluster:
        yield cluster.start([Member(cluster, 1)])[0]


@pytest.fixture(scope="module")
def shared_hsm_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[HsmCluster]:
    with HsmCluster(tmp_path_factory.mktemp("hsm")) as cluster:
        cluster.start_with_tokens()
        yield cluster


@pytest.fixture
def ask(node: Node, tenant: str) -> Iterator[Ask]:
    with node.connect(node.kmip) as connection:
        yield ask_over(connection)


@pytest.fixture
def vault(node: Node) -> hvac.Client:
    return connect_hvac(node)


@pytest.fixture(scope="module")
def old(tmp_path_factory: pytest.TempPathFactory) -> Iterator[OldServer]:
    with start_old_server(tmp_path_factory.mktemp("old")) as one:
        yield one


@pytest.fixture
def source(old: OldServer, node: Node, tenant: str) -> Transit:
    node.admin("role", "grant", APP, f"tenants/{tenant}/keys/*=encrypt,decrypt,sign,verify,manage")
    return old.enable(tenant)
