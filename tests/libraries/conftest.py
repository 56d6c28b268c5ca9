"""One cluster for all cases, and the fixtures that run a case once for each library."""

import contextlib
import functools
from collections.abc import Callable, Iterator

import pytest
from claviger_tests import APP, Cluster, Relay
from claviger_tests.drivers import LIBRARIES, Connect, Driver, prepare_driver


@pytest.fixture(scope="session")
def shared_cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    with Cluster(tmp_path_factory.mktemp("cluster"), opens_itself=True) as cluster:
        cluster.start()
        cluster.admin("role", "grant", APP, "tenants/many/keys/*=encrypt,decrypt,sign,verify,manage")
        yield cluster


@pytest.fixture
def cluster(shared_cluster: Cluster) -> Cluster:
    """All three nodes serve, whatever the case before did to them."""
    shared_cluster.heal()
    return shared_cluster


@pytest.fixture(scope="session")
def driver_command(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], list[str]]:
    return functools.cache(functools.partial(prepare_driver, folder=tmp_path_factory.mktemp("drivers")))


@pytest.fixture(params=LIBRARIES)
def library(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def connect(cluster: Cluster, library: str, driver_command: Callable[[str], list[str]]) -> Iterator[Connect]:
    with contextlib.ExitStack() as drivers:

        def start(library: str = library, **changes: object) -> Driver:
            variables = cluster.variables() | {f"CLAVIGER_{name}": value for name, value in changes.items()}
            driver = Driver(driver_command(library), {name: str(value) for name, value in variables.items() if value is not None})
            drivers.callback(driver.close)
            return driver

        yield start


@pytest.fixture
def client(connect: Connect) -> Driver:
    return connect()


@pytest.fixture
def key(cluster: Cluster) -> str:
    return cluster.create_key()


@pytest.fixture
def signing_key(cluster: Cluster) -> str:
    return cluster.create_key("ec_sign_p256_sha256")


@pytest.fixture
def relay(cluster: Cluster) -> Iterator[Relay]:
    """In front of the first node."""
    with Relay(cluster.nodes[0].address) as one:
        yield one
