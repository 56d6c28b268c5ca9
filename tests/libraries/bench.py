"""Runs the benchmarks of the libraries against three nodes. Writes the ratios to the file given, and fails if one misses its floor."""

import json
import subprocess
import sys
import tempfile
from pathlib import Path

from claviger_tests import Cluster, run
from claviger_tests.drivers import HERE, build_go, build_typescript, copy_java

# Python exits 1 after an exception. tools/bench/run reports only that as a failure to measure.
EXIT_FLOOR_MISSED = 3
# The floor is this much worse than the aim. On an idle machine, a ratio varies by up to 8% between runs.
FLOOR_MARGIN = 0.1


def measure(folder: Path) -> list[dict]:
    commands = [[build_go("./bench", folder / "go-bench")], [sys.executable, HERE / "python_bench.py"]]
    commands.append(["node", build_typescript() / "bench.mjs", HERE / "../../proto/proto"])
    (folder / "java").mkdir()
    subprocess.run([HERE / "java/build"], check=True)
    commands.append([*copy_java(folder / "java"), "Bench"])
    ratios = []
    with Cluster(folder, opens_itself=True) as cluster:
        cluster.start()
        cluster.admin("key", "create", "bench")
        for command in commands:
            lines = run(*command, env=cluster.variables()).splitlines()
            assert lines, f"{command[-1]} measured nothing"
            ratios += map(json.loads, lines)
    return ratios


def main() -> int:
    with tempfile.TemporaryDirectory() as folder:
        ratios = measure(Path(folder))
    for ratio in ratios:
        measured, aim = ratio["measured"], ratio["aim"]
        ratio["met"] = measured <= aim if ratio["at_most"] else measured >= aim
        ratio["floor"] = round(aim * (1 + FLOOR_MARGIN if ratio["at_most"] else 1 - FLOOR_MARGIN), 3)
        ratio["passed"] = measured <= ratio["floor"] if ratio["at_most"] else measured >= ratio["floor"]

        bound = "at most" if ratio["at_most"] else "at least"
        print(f"{'met' if ratio['met'] else 'MISSED':6} {measured:5.2f}  {bound:>8} {aim}  {ratio['name']}")
    Path(sys.argv[1]).write_text(json.dumps(ratios, indent=2) + "\n")

    missed = [ratio["name"] for ratio in ratios if not ratio["passed"]]
    if missed:
        print(f"bench: below the floor: {'; '.join(missed)}")
        return EXIT_FLOOR_MISSED
    return 0


if __name__ == "__main__":
    sys.exit(main())
