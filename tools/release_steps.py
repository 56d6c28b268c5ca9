"""The steps of `make release-check`, and the files that each of them tests."""

import os
from dataclasses import dataclass

RECORD = "tests/release-check.md"

# Patterns for git, in which `*` also matches a slash. A pattern that begins with `!` leaves files out.
Files = tuple[str, ...]

WITHOUT_TESTS_AND_PAGES = "!*/tests/*", "!*tests.rs", "!*.md"
NODE: Files = "Cargo.*", "proto", "host", "version", "node", *WITHOUT_TESTS_AND_PAGES
PROGRAMS: Files = *NODE, "client", "!client/go", "!client/python"
EVERYTHING: Files = (".",)

# Several suites run the manual's commands, but none reads the pages that report results.
MANUAL: Files = "docs", "deploy", "!docs/speed*", "!docs/testing.md", "!docs/platforms.md"
HSM_DEVICE = "node/pkcs11/tests/device.c"
SIMULATOR: Files = "sim", "!sim/fuzz", "!*.md"
JEPSEN: Files = "jepsen", "sim/checker", "tests/support/harness", "tests/support/nodes", "deploy/prometheus", "!*.md", "!*.svg"
BENCH: Files = "tools/bench", "tests/support/harness", "tests/support/nodes", "tests/libraries", "client/go", "client/python", HSM_DEVICE, "!*.md"
PYTEST: Files = "tests/protocols", "tests/libraries/cluster.py", HSM_DEVICE, "tools/pytest"
HOSTS: Files = *PYTEST, "tests/hosts", "tests/deploy"
SOAK: Files = "tests/soak", "tests/hosts", "!tests/hosts/test_*", "tests/protocols/conftest.py", "deploy/*.service", "client/python/src"
UPGRADE: Files = "tests/upgrade", "tests/support/harness", "tests/e2e/tests/e2e/upgrade*", "client/python/src", "tools/build-old-release"
SET_UP: Files = "Makefile", ".ci", "tools/cargo", "tools/rocksdb-*", "tools/test", "tests/fresh-machine", "tests/support/needs"

# Two CPU hours of fresh seeds. The kept seeds run first, and need part of the time.
SIM_MINUTES = -(-140 // len(os.sched_getaffinity(0)))
MUTANT_PARTS = 4
# Both builds meet each topology, each kind of recovery, and the upgrade. The seeds are random.
JEPSEN_RUNS = [
    "NODES=3 REGIONS=1 NEMESIS=all,recovery-acknowledged",
    "NODES=3 REGIONS=1 NEMESIS=all,upgrade,recovery-backup",
    "NODES=5 REGIONS=1 NEMESIS=all,upgrade,recovery-backup",
    "NODES=5 REGIONS=1 NEMESIS=all,recovery",
    "NODES=3 REGIONS=2 NEMESIS=all,recovery",
    "NODES=3 REGIONS=2 NEMESIS=all,upgrade,recovery",
    "NODES=5 REGIONS=1 NEMESIS=all,recovery",
    "NODES=3 REGIONS=1 NEMESIS=all,recovery-acknowledged",
]
# The workload `all` leaves this one out.
SAFE_ROTATION = "jepsen WORKLOAD=safe-rotation NODES=3"
# The programs that we publish. The runner builds them before a step that names them.
FROM_RELEASE = "FROM=target/cross/x86_64-unknown-linux-gnu/release"


@dataclass(frozen=True)
class Step:
    # For `make`.
    arguments: str
    # The step's result is valid while these files are unchanged. Each group has its own exclusions.
    tests: tuple[Files, ...]


def step(arguments: str, *tests: Files) -> Step:
    return Step(arguments, tests)


# In the order in which they run. The last steps depend on every file, so they follow all fixes.
STEPS = {
    "upgrade": step("test-upgrade", PROGRAMS, MANUAL, PYTEST, UPGRADE),
    "libraries": step("test-libraries", PROGRAMS, ("client", "tests/libraries")),
    "products": step("test-products", PROGRAMS, MANUAL, PYTEST, ("tests/products",)),
    "deploy": step("test-deploy", PROGRAMS, MANUAL, PYTEST, ("tests/deploy",)),
    "hosts": step(f"test-hosts {FROM_RELEASE}", PROGRAMS, MANUAL, HOSTS),
    "years": step(f"test-years {FROM_RELEASE}", PROGRAMS, MANUAL, HOSTS, ("tests/years", "jepsen/src/nemesis/clock.c")),
    "soak": step(f"test-soak {FROM_RELEASE}", PROGRAMS, SOAK),
    "windows": step("test-windows", PROGRAMS, PYTEST, ("tests/platforms", "tools/cross-cargo")),
    "install": step("test-install", PROGRAMS, ("tests/platforms/test_install.py", "README.md")),
    "sim-slow": step("test-slow", NODE, SIMULATOR),
    "sim": step(f"sim MINUTES={SIM_MINUTES}", NODE, SIMULATOR),
    **{f"mutants-{part}": step(f"mutants PART={part}/{MUTANT_PARTS}", NODE, SIMULATOR) for part in range(1, MUTANT_PARTS + 1)},
    "fuzz": step("fuzz MINUTES=5", NODE, ("client/pkcs11/src", "sim/fuzz")),
    "powercut": step("powercut", PROGRAMS, JEPSEN),
    "jepsen-planted": step("jepsen-planted", PROGRAMS, JEPSEN),
    "jepsen-restore": step(f"{SAFE_ROTATION} REGIONS=1 NEMESIS=partition-leader,kill-leader,disk-power-cut,recovery-backup", PROGRAMS, JEPSEN),
    "jepsen-takeover": step(f"{SAFE_ROTATION} REGIONS=2 NEMESIS=partition-regions,kill-leader,disk-power-cut,recovery", PROGRAMS, JEPSEN),
    # Assertions can turn a wrong state into a clean crash, so every second run has none.
    **{
        f"jepsen-{run}": step(f"jepsen TIME=25m {plan} {FROM_RELEASE if run % 2 == 0 else ''}".strip(), PROGRAMS, JEPSEN)
        for run, plan in enumerate(JEPSEN_RUNS, 1)
    },
    # Both write bench.json, and `make bench-chart` needs the results of the whole run.
    "bench-audit": step("bench ONLY=audit", PROGRAMS, BENCH),
    "bench": step("bench", PROGRAMS, BENCH),
    "bench-region": step("bench-region", PROGRAMS, BENCH),
    "fresh": step("test-fresh", PROGRAMS, SET_UP),
    "book": step("book", EVERYTHING),
    "ci": step("ci", EVERYTHING),
    "package": step("package package-check test-kept-data FROM=target/release", EVERYTHING),
    "package-x86_64": step("package package-check test-kept-data FOR=x86_64", EVERYTHING),
    "package-aarch64": step("package package-check test-kept-data test-arm FOR=aarch64", EVERYTHING),
}
