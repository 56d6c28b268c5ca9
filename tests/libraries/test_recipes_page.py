"""Runs docs/recipes.md as it stands. tests/products/test_aws_clients.py runs its last section."""

import os
from collections.abc import Iterator
from typing import Any

import claviger
import pytest
from claviger.testing import start_dev_node
from claviger.v1 import keys_pb2
from claviger_tests import read_section, run

PAGE = "docs/recipes.md"


@pytest.fixture
def admin(monkeypatch: pytest.MonkeyPatch) -> Iterator[claviger.Client]:
    """Also sets the variables of the program."""
    with start_dev_node() as node, claviger.Client(node.admin) as client:
        for name, value in node.app_env.items():
            monkeypatch.setenv(name, value)
        yield client


def run_recipe(heading: str) -> dict[str, Any]:
    as_admin = {name: value.replace("/app.", "/me.") for name, value in os.environ.items() if name.startswith("CLAVIGER_")}
    run("bash", "-euc", read_section(PAGE, heading), env=as_admin | dict(CLAVIGER_CONFIG=os.devnull))

    recipe: dict[str, Any] = {}
    exec(read_section(PAGE, heading, "python"), recipe)
    return recipe


def test_a_row_is_found_after_rotations(admin: claviger.Client) -> None:
    recipe = run_recipe("An encrypted column with lookups")
    with recipe["client"]:
        # More than one batch.
        recipe["insert"]({row: b"customer %d" % row for row in range(10, 260)})
        for row, email in enumerate([b"ada", b"bob", b"ada"]):
            recipe["insert"]({row: email})
            admin.rotate_key("customers")
            index_key = admin.rotate_key("customers-email").name
        assert [recipe["find"](email) for email in (b"ada", b"bob", b"eve", b"customer 259")] == [[0, 2], [1], [], [259]]

        admin.call(keys_pb2.DisableKeyVersionRequest(name=index_key, version=1), keys_pb2.DisableKeyVersionResponse)
        with pytest.raises(claviger.RefusedError):
            recipe["find"](b"ada")

        recipe["reindex"]()
        recipe["OLDEST_VERSION"] = 4
        assert recipe["find"](b"ada") == [0, 2]


@pytest.mark.usefixtures("admin")
def test_an_erased_customer_is_unreadable(capsys: pytest.CaptureFixture[str]) -> None:
    run_recipe("Erase a customer")
    assert capsys.readouterr().out == "destroy_scheduled\n"
