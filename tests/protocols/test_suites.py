"""The integration tests of PyKMIP and hvac, as their source packages hold them."""

import os
import sys
from pathlib import Path

import pytest
from claviger_tests import APP, ENVIRONMENT, Node, run

SOURCES = Path(os.environ["CLAVIGER_TEST_CLIENTS"]) / "sources"
HVAC_FILES = ["tests/integration_tests/api/secrets_engines/test_transit.py"]


@pytest.mark.parametrize("source, files, passed, with_token", [
    ("pykmip", ["kmip/tests/integration/services/" + name for name in ("test_integration.py", "test_proxykmipclient.py")], 30, False),
    ("hvac", HVAC_FILES, 37, False),
    ("hvac", HVAC_FILES, 37, True),
])
def test_their_own_suite(node: Node, source: str, files: list[str], passed: int, with_token: bool):
    prefix = "token" if with_token else "hvac"
    mounts = [f"tenants/{prefix}{n}/keys/*=encrypt,decrypt,sign,verify,manage" for n in range(50)]
    node.admin("role", "grant", APP, *mounts, "--objects", "pykmip=create,use,export,destroy")
    (node.folder / ".pykmip").mkdir(exist_ok=True)
    (node.folder / ".pykmip/pykmip.conf").write_text(
        f"[client]\nhost=127.0.0.1\nport={node.kmip}\nca_certs={node.ca}\ncertfile={node.cert}\nkeyfile={node.key}\n"
    )
    env = node.variables() | dict(VAULT_ADDR=node.url, PYTHONPATH=f"{Path(__file__).parent}:{ENVIRONMENT['PYTHONPATH']}")
    env |= dict(MOUNT_PREFIX=prefix)
    if with_token:
        env |= dict(VAULT_ADDR=node.token_url, VAULT_TOKEN=node.access_key()["token"])
    options = "-q --tb=short -W ignore -o addopts= -p no:cacheprovider -p their_suites".split()
    assert f"\n{passed} passed" in run(sys.executable, "-B", "-m", "pytest", *options, *files, env=env, cwd=SOURCES / source)
