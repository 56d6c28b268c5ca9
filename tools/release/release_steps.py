"""The steps of `make release-check`, and the files that each of them tests."""

import os
import tomllib
from dataclasses import dataclass
from pathlib import Path

RECORD = "tests/release-check.md"

# Patterns for git, in which `*` also matches a slash. A pattern that begins with `!` leaves files out.
Files = tuple[str, ...]


def source(*patterns: str) -> Files:
    return *patterns, "!*/tests/*", "!*tests.rs", "!*.md"


# The parts of the product. A step lists the parts that it tests, and not a part that merely sets its cluster up.
SHARED = source("Cargo.*", "proto", "host", "node/core")
# The part of a node that the simulator runs.
ENGINE = source(*SHARED, "node/env", "node/ledger", "node/server", "!node/server/src/api")
NODE = source(*SHARED, "node/env", "node/ledger", "node/server", "node/rocks", "node/daemon")
HSM: Files = "node/hsm/Cargo.toml", "node/hsm/src", "node/hsm/tests/device.c"
TRANSIT = source("node/transit")
KMIP = source("node/kmip")
CLOUD_APIS = source("node/aws", "node/google")
PROTOCOLS = TRANSIT, KMIP, CLOUD_APIS
LIBRARY = source("client/Cargo.toml", "client/src")
OTHER_LIBRARIES = source("client/go", "client/python", "tests/libraries")
CLI = source(*LIBRARY, "client/cli")
# The commands that change a cluster, without those that only report on it or plan it.
OPERATOR_CLI = source(*CLI, *(f"!client/cli/src/commands/{name}*" for name in ("checks", "console", "doctor", "plan", "report")))
BACKUP = source(*LIBRARY, "client/backup")
MODULE = source(*LIBRARY, "client/pkcs11-module")
PROGRAMS = source("Cargo.*", "proto", "host", "version", "node", "client", "!client/go", "!client/python")
EVERYTHING: Files = (".",)

# The suites, with the pages whose commands they run.
HARNESS = source("tests/support/harness", "tests/support/nodes")
PYTEST: Files = (
    "tests/support/claviger_tests", "tests/support/isolate", "tools/testing/pytest", "tests/requirements.txt",
    "tests/protocols/setup", "tests/protocols/requirements.txt", ".python-version",
)
UPGRADE: Files = "tests/upgrade", "tests/e2e/tests/e2e/upgrade*", "tools/testing/build-old-release", "docs/members.md", "docs/migrating.md", "deploy/runbooks"
LIBRARIES: Files = (
    "tests/libraries", "client/README.md", "client/examples", "client/go", "client/python",
    "client/java*", "client/typescript", "docs/vectors", "tests/*/library_driver.rs",
)
PRODUCTS: Files = "tests/products", "docs/protocols*", "docs/pkcs11.md", "docs/single-sign-on.md", "docs/tokens*.md", "docs/tour.sh"
PRODUCTS_DEPLOYED: Files = "deploy/kubernetes", "deploy/claviger-issuer*", "deploy/package/pkcs11.sh"
CHART: Files = "deploy/helm", "deploy/prometheus", "deploy/grafana", "deploy/clavigerd.example.toml", "docs/kubernetes*.md"
KUBERNETES: Files = "tests/kubernetes", "deploy/rolling-restart.sh", "tools/testing/build-old-release"
BOOTED_HOSTS: Files = *PYTEST, "tests/hosts/setup", "deploy/*.service", "deploy/*.timer", "deploy/package", "docs/plan.md"
HOSTS: Files = "tests/hosts", "deploy", "!deploy/helm", "docs/tokens-ci.md", "client/java", "client/typescript", "tools/testing/build-old-release"
YEARS: Files = "tests/years", "jepsen/src/nemesis/clock.c", "deploy/runbooks/yearly-appointment.md", "docs/tokens.md"
SOAK: Files = "tests/soak", "client/python/src"
SIMULATOR: Files = "sim", "!sim/fuzz", "!*.md"
JEPSEN: Files = "jepsen", "sim/checker", "deploy/prometheus", "!*.md", "!*.svg"
BENCH = source("tools/bench", *HARNESS)
SET_UP: Files = "Cargo.*", "Makefile", ".ci", "tools/build/cargo", "tools/build/rocksdb-*", "tools/testing/test", "tests/fresh-machine", "tests/support/needs"
PACKAGING: Files = "deploy", "tests/package", "docs/tour.*", "tests/compat", "tests/e2e/tests/e2e/memory.rs", "tools/build/cross-*"

# The programs that we publish. The runner builds them before a step that names them.
FROM_RELEASE = "FROM=target/cross/x86_64-unknown-linux-gnu/release"

MUTANT_PARTS = 4
# The planted bugs test the simulator rather than the product, so each release takes the next part.
VERSION: str = tomllib.loads((Path(__file__).resolve().parents[2] / "Cargo.toml").read_text())["workspace"]["package"]["version"]
MUTANT_PART = int(VERSION.split(".")[1]) % MUTANT_PARTS + 1

# The seeds are random. Assertions can turn a wrong state into a clean crash, so the runs with release programs have none.
# The short check takes the first three, which meet each topology, each kind of recovery, the upgrade, and both builds.
JEPSEN_RUNS = [
    "NODES=3 REGIONS=1 NEMESIS=all,recovery-acknowledged",
    f"NODES=5 REGIONS=1 NEMESIS=all,upgrade,recovery-backup {FROM_RELEASE}",
    f"NODES=3 REGIONS=2 NEMESIS=all,recovery {FROM_RELEASE}",
    "NODES=3 REGIONS=1 NEMESIS=all,upgrade,recovery-backup",
    "NODES=5 REGIONS=1 NEMESIS=all,recovery",
    "NODES=3 REGIONS=2 NEMESIS=all,upgrade,recovery",
    f"NODES=5 REGIONS=1 NEMESIS=all,recovery {FROM_RELEASE}",
    f"NODES=3 REGIONS=1 NEMESIS=all,recovery-acknowledged {FROM_RELEASE}",
]
SHORT_JEPSEN_RUNS = 3
# The workload `all` leaves this one out.
SAFE_ROTATION = "jepsen WORKLOAD=safe-rotation NODES=3"
UNDER_JEPSEN = NODE, TRANSIT, KMIP, OPERATOR_CLI, BACKUP, HARNESS, JEPSEN


@dataclass(frozen=True)
class Step:
    # For `make`, in the short check. None if only the long check has this step.
    short: str | None
    long: str
    # The step's result is valid while these files are unchanged. Each group has its own exclusions.
    tests: tuple[Files, ...]


def step(arguments: str, *tests: Files) -> Step:
    return Step(arguments, arguments, tests)


def simulate(cpu_minutes: int) -> str:
    """The kept seeds run first, and need about 15 of the CPU minutes."""
    return f"sim MINUTES={-(-cpu_minutes // len(os.sched_getaffinity(0)))}"


def mutants_step(part: int) -> Step:
    arguments = f"mutants PART={part}/{MUTANT_PARTS}"
    return Step(arguments if part == MUTANT_PART else None, arguments, (SIMULATOR, ("node/core/src/mutants.rs",)))


def jepsen_step(run: int) -> Step:
    plan = JEPSEN_RUNS[run - 1]
    return Step(f"jepsen TIME=15m {plan}" if run <= SHORT_JEPSEN_RUNS else None, f"jepsen TIME=25m {plan}", UNDER_JEPSEN)


# In the order in which they run. The last steps depend on most files, so they follow all fixes.
STEPS = {
    "upgrade": step("test-upgrade", NODE, HSM, TRANSIT, CLOUD_APIS, CLI, BACKUP, HARNESS, PYTEST, UPGRADE),
    "libraries": step("test-libraries", NODE, LIBRARY, PYTEST, LIBRARIES),
    "products": step("test-products", NODE, HSM, *PROTOCOLS, CLI, MODULE, PYTEST, PRODUCTS, PRODUCTS_DEPLOYED),
    "deploy": step("test-deploy", NODE, CLI, PYTEST, CHART, ("tests/deploy", "docs/unwrap-program.md")),
    "hosts": step(f"test-hosts {FROM_RELEASE}", NODE, HSM, TRANSIT, CLI, BACKUP, BOOTED_HOSTS, HOSTS),
    "kubernetes": step(f"test-kubernetes {FROM_RELEASE}", NODE, TRANSIT, CLI, BACKUP, PYTEST, CHART, KUBERNETES),
    "years": Step(f"test-years ONLY=twelve {FROM_RELEASE}", f"test-years {FROM_RELEASE}", (NODE, TRANSIT, CLI, BACKUP, BOOTED_HOSTS, YEARS)),
    "soak": step(f"test-soak {FROM_RELEASE}", NODE, *PROTOCOLS, BACKUP, BOOTED_HOSTS, SOAK),
    "windows": step("test-windows", SHARED, CLI, PYTEST, ("tests/platforms", "tools/build/cross-cargo")),
    "install": step("test-install", SHARED, CLI, ("tests/platforms/test_install.py", "README.md")),
    "wiping": step("test-wiping", SHARED, ("node/core/src/*stack_tests.rs",)),
    "sim-slow": step("test-sim test-slow", ENGINE, SIMULATOR),
    "sim": Step(simulate(cpu_minutes=30), simulate(cpu_minutes=140), (ENGINE, SIMULATOR)),
    **{f"mutants-{part}": mutants_step(part) for part in range(1, MUTANT_PARTS + 1)},
    "fuzz": Step("fuzz MINUTES=1", "fuzz MINUTES=5", (NODE, *PROTOCOLS, ("client/pkcs11-module/src", "sim/fuzz"))),
    "powercut": step("powercut", NODE, HARNESS, JEPSEN),
    "jepsen-planted": step("jepsen-planted", HARNESS, JEPSEN),
    "jepsen-restore": step(f"{SAFE_ROTATION} REGIONS=1 NEMESIS=partition-leader,kill-leader,disk-power-cut,recovery-backup", *UNDER_JEPSEN),
    "jepsen-cut-off": step("jepsen WORKLOAD=cut-off NEMESIS=cut-off TIME=60", *UNDER_JEPSEN),
    "jepsen-takeover": step(f"{SAFE_ROTATION} REGIONS=2 NEMESIS=partition-regions,kill-leader,disk-power-cut,recovery", *UNDER_JEPSEN),
    **{f"jepsen-{run}": jepsen_step(run) for run in range(1, len(JEPSEN_RUNS) + 1)},
    # Both write bench.json, and `make bench-chart` needs the results of the whole run.
    "bench-audit": step("bench ONLY=audit FOR=x86_64", NODE, CLI, BENCH),
    "bench": step("bench FOR=x86_64", NODE, HSM, *PROTOCOLS, OPERATOR_CLI, BACKUP, MODULE, OTHER_LIBRARIES, BENCH),
    "bench-region": step("bench-region FOR=x86_64", NODE, BENCH),
    "fresh": step("test-fresh", SET_UP),
    "book": step("book", ("*.md", "docs", "tools/book")),
    "ci": step("ci", EVERYTHING),
    "package": step("package package-check test-kept-data FROM=target/release", PROGRAMS, PACKAGING),
    # We publish these files, and they hold the whole manual.
    "package-x86_64": step("package package-check test-kept-data FOR=x86_64", EVERYTHING),
    "package-aarch64": step("package package-check test-kept-data test-arm FOR=aarch64", EVERYTHING),
}
