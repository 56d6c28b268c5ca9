"""A pytest plugin for the suites of others: leaves out the expected failures, and gives hvac our node in place of a Vault."""

import os
from fnmatch import fnmatch
from pathlib import Path

import hvac
import pytest


def pytest_configure() -> None:
    if Path.cwd().name == "hvac":
        from tests import utils
        utils.get_vault_version_string.cache = "1.14.0"


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    lines = Path(__file__).with_name("expected-failures.txt").read_text().splitlines()
    patterns = [line.split()[0] for line in lines if line and not line.startswith("#")]
    items[:] = [item for item in items if not any(fnmatch(item.nodeid, f"*::{pattern}") for pattern in patterns)]
    if Path.cwd().name == "hvac":
        suite, mounts, env = items[0].cls, iter(range(len(items))), os.environ
        cert = None if "VAULT_TOKEN" in env else (env["CLAVIGER_CERT"], env["CLAVIGER_KEY_FILE"])
        suite.client = hvac.Client(cert=cert, verify=env["CLAVIGER_CA"])
        suite.setUp = lambda test: setattr(test, "TEST_MOUNT_POINT", f"{env['MOUNT_PREFIX']}{next(mounts)}")
        suite.tearDown = lambda test: None


@pytest.hookimpl(tryfirst=True)
def pytest_pycollect_makeitem(name: str, obj: type) -> None:
    if name == "TestTransit":
        obj.setUpClass = classmethod(lambda suite: None)
