"""Runs docs/migrating.md with a real OpenBao server as the old system, and the first steps of other pages."""

import re
import sys
from pathlib import Path

import pytest
from claviger_tests import TOP, Node, free_address, free_port, read_block, read_blocks, run, running
from claviger_tests.openbao import start_old_server


def test_try_a_move_from_openbao(tmp_path: Path) -> None:
    """test_move_customers.py runs the rest of the page."""
    page = (TOP / "docs/migrating.md").read_text().split("\n## Run both\n")[0]
    page = page.replace("127.0.0.1:8443", f"127.0.0.1:{free_port()}")
    page = page.replace("clavigerd dev ", f"clavigerd dev --listen 127.0.0.1:{free_port()} ")
    # The plan exits 1, because the key is not exportable yet.
    page = page.replace("import-transit transit\n", "import-transit transit || echo skipped\n")
    (tmp_path / "page.md").write_text(f'```sh\nvault() {{ bao "$@"; }}\n```\n{page}')

    with start_old_server(tmp_path) as old:
        old.enable("transit").create("orders", exportable=False)
        output = run(TOP / "docs/tour.sh", tmp_path / "page.md", env=old.variables)
    assert "\nskipped\n" in output
    assert output.endswith("\nhello\n")


def test_the_program_of_the_tour(node: Node) -> None:
    program = read_block("docs/tour.md", language="python")
    node.admin("key", "create", "invoices")
    assert run(sys.executable, "-c", program, env=node.variables()) == "in confidence\n"


def test_the_first_try_of_the_protocols(tmp_path: Path) -> None:
    start, use, *_ = read_blocks("docs/protocols.md")
    for address in "127.0.0.1:5696", "127.0.0.1:8200":
        ours = free_address()
        start, use = start.replace(address, ours), use.replace(address, ours)

    shell = lambda lines: run("bash", "-euc", lines, env=dict(HOME=str(tmp_path)), cwd=tmp_path)
    ready = lambda: shell(". claviger-dev/env; claviger role list")
    with running(tmp_path / "node.log", ready, *start.split(), "--listen", f"127.0.0.1:{free_port()}"):
        assert "vault:v1:Q0xBV" in shell(use)


@pytest.mark.parametrize("folder, keys", [("client", 1), ("client/go", 2), ("client/java", 1), ("client/javascript-example", 1), ("client/python", 2)])
def test_a_library_page_creates_its_keys(node: Node, tenant: str, tmp_path: Path, folder: str, keys: int) -> None:
    """tests/libraries and tests/e2e build and run the programs of these pages."""
    (line,) = re.findall(r"^\. dev/env && .*", (TOP / folder / "README.md").read_text(), re.M)
    (tmp_path / "dev").symlink_to(node.folder / "node")
    run("bash", "-euc", line, env=dict(HOME=str(tmp_path), CLAVIGER_TENANT=tenant), cwd=tmp_path)
    assert len(node.admin("key", "list", "--tenant", tenant)["keys"]) == keys
