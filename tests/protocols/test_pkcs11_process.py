"""The PKCS #11 module never crashes, hangs or kills its host. The scenarios are in pkcs11/*.c."""

import os
import re
from pathlib import Path

import pytest
from claviger_tests import Relay, run, skip
from claviger_tests.pkcs11.cryptoki import find_library
from claviger_tests.pkcs11.host import SCENARIOS, Host


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_the_host_survives(host: Host, relay: Relay, scenario: str):
    host.run(scenario, relay)
    assert SCENARIOS[scenario] in (None, relay.connections)


@pytest.mark.parametrize("scenario", ["fork_twice", "small_stack", "exit_handler destructor", "dlclose", "lookup_thread_ends"])
def test_the_host_survives_the_thread_of_a_name_lookup(host: Host, scenario: str):
    host.run(scenario, addr=f"localhost:{host.node.grpc}")


@pytest.mark.parametrize("variant", ["", "finalize"])
def test_the_host_exits_while_threads_sign(host: Host, variant: str):
    for _ in range(10):
        host.run(f"exit_while_signing {variant}")


def test_a_log_that_cannot_be_written_stops_nothing(host: Host, tmp_path: Path):
    os.mkfifo(tmp_path / "without-reader")
    for log in (tmp_path / "without-reader", "/dev/full", tmp_path / "missing/log"):
        host.run("process_state", log=log)


def test_no_settings_file_means_no_slots_and_no_log_line(host: Host):
    if Path("/etc/claviger-pkcs11/config.toml").exists():
        skip("this machine has settings for the module")

    assert host.run("list_tokens 0", has_settings=False) == ""


@pytest.mark.parametrize("seed", [1, 2])
def test_random_calls_break_nothing(host: Host, seed: int):
    host.run(f"random_calls {seed},10000")


def test_a_host_with_libcrypto_verifies_a_signature(host: Host):
    host.run("libcrypto", command=(host.compile("openssl-host", "libcrypto.c", "-lcrypto"),))


def test_the_library_exports_one_function_and_cannot_be_unloaded():
    assert run("nm", "--dynamic", "--defined-only", "--format=just-symbols", find_library()).split() == ["C_GetFunctionList"]
    dynamic = run("readelf", "--dynamic", find_library())
    assert "NODELETE" in dynamic
    needed = re.findall(r"\(NEEDED\).*\[(.*)\]", dynamic)
    assert needed and all(re.match(r"(libc|libm|libgcc_s|ld-linux.*)\.so", name) for name in needed), needed


def test_no_weak_import_can_bind_to_the_host():
    """An import with a version comes from the C library. The compiler's start files add the others."""
    weak = re.findall(r" [wv] ([^@\s]+)$", run("nm", "--dynamic", "--undefined-only", find_library()), re.M)
    assert set(weak) <= {"__gmon_start__", "_ITM_registerTMCloneTable", "_ITM_deregisterTMCloneTable"}
