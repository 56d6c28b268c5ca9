"""Runs the Java and Node examples with the last command of their READMEs. `setup-examples` has built them."""

import os
import re
import shlex
from pathlib import Path

import pytest
from claviger_tests import TOP, Cluster, new_key_name, run

pytestmark = pytest.mark.parametrize("language", ["java", "javascript-example"])


def run_example(cluster: Cluster, language: str, key: str) -> str:
    built = os.environ.get("CLAVIGER_TEST_EXAMPLES")
    assert built, "the examples are not built: use `make test-libraries`"
    readme = (TOP / "client" / language / "README.md").read_text()
    [command] = re.findall(r"^(.*) tenants/default/keys/invoices$", readme, re.MULTILINE)
    return run(*shlex.split(command), key, env=cluster.variables(), cwd=Path(built, "client", language))


def test_the_example_encrypts_and_decrypts(cluster: Cluster, key: str, language: str) -> None:
    cluster.admin("key", "rotate", key)
    assert run_example(cluster, language, key) == "encrypted with version 2\ndecrypted: ada@example.org\n"


def test_the_example_reports_a_missing_key(cluster: Cluster, language: str) -> None:
    with pytest.raises(AssertionError, match="NOT_FOUND"):
        run_example(cluster, language, new_key_name())
