"""Runs the benchmarks of the libraries against three nodes. Writes the ratios to the file given, and fails if one misses its aim."""

import json
import subprocess
import sys
import tempfile
from pathlib import Path

from claviger_tests import Cluster, run
from claviger_tests.drivers import HERE, build_go, build_typescript, copy_java

# Python exits 1 after an exception. tools/bench/run reports only that as a failure to measure.
EXIT_AIM_MISSED = 3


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
        bound = "at most" if ratio["at_most"] else "at least"
        print(f"{'met' if ratio['met'] else 'MISSED':6} {measured:5.2f}  {bound:>8} {aim}  {ratio['name']}")
    Path(sys.argv[1]).write_text(json.dumps(ratios, indent=2) + "\n")

    missed = [ratio["name"] for ratio in ratios if not ratio["met"]]
    if missed:
        print(f"bench: below the aim: {'; '.join(missed)}")
        return EXIT_AIM_MISSED
    return 0


if __name__ == "__main__":
    sys.exit(main())
