"""Runs the snippets of the Go README, and with them the package clavigertest. test_installation.py runs the first program."""

import subprocess
from pathlib import Path

import pytest
from claviger_tests import WAIT_SECONDS, read_blocks, run
from claviger_tests.drivers import GO_ENVIRONMENT, HERE


@pytest.fixture(scope="module")
def program(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("snippets")
    _, *snippets = read_blocks("client/go/README.md", language="go")
    (folder / "readme_test.go").write_text("\n".join([(HERE / "go/testdata/readme_test.go").read_text(), *snippets]))
    run("go", "test", "-c", "-o", folder / "tests", folder / "readme_test.go", env=GO_ENVIRONMENT, cwd=HERE / "go")
    return folder / "tests"


def test_the_snippets_work(program: Path) -> None:
    assert "--- PASS: TestWithANode" in run(program, "-test.v")


@pytest.mark.parametrize(("script", "message"), [(None, "add its folder to PATH"), ("echo the disk is full >&2; exit 1", "the disk is full")])
def test_clavigertest_says_why_no_node_starts(program: Path, tmp_path: Path, script: str | None, message: str) -> None:
    if script:
        (tmp_path / "clavigerd").touch(0o700)
        (tmp_path / "clavigerd").write_text(f"#!/bin/sh\n{script}\n")
    done = subprocess.run([program, "-test.run=TestWithANode"], env={"PATH": str(tmp_path)}, capture_output=True, text=True, timeout=WAIT_SECONDS)
    assert done.returncode == 1 and message in done.stdout
