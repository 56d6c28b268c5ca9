"""Skips a test that cannot run on this machine. If the variable CI is set, the test fails instead."""

import os
import shutil
from typing import NoReturn

import pytest


def skip(reason: str) -> NoReturn:
    if os.environ.get("CI"):
        pytest.fail(reason)
    pytest.skip(reason)


def needs(program: str) -> None:
    """`make setup` takes some programs from conda-forge, and only if micromamba is installed."""
    if not shutil.which(program):
        skip(f"{program} is not installed")


def needs_isolation() -> None:
    """For cloud clients, which may ignore their endpoint setting, and for servers on fixed ports."""
    if not os.environ.get("CLAVIGER_TEST_ISOLATED"):
        skip("this test runs only under tests/support/isolate")
