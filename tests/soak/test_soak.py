"""A planned cluster runs under a steady load, and its use of resources levels off."""

import csv
import os
import time
from collections import defaultdict
from pathlib import Path

from resources import GROWTH_MAX, Daemon, format_row, measure_growth
from soak_cluster import AUDIT_MIB_MAX, KEYS, SoakCluster
from steady_load import SteadyLoad

SECONDS = 60 * int(os.environ["CLAVIGER_TEST_SOAK_MINUTES"])
SAMPLES_FILE = Path(os.environ["CLAVIGER_TEST_SOAK_SAMPLES"])
SAMPLE_SECONDS = 5
NODE_FOLDERS = dict(database_mib="var/lib/claviger/tables", files_mib="var/lib/claviger/files")


def test_a_slow_leak_is_growth_and_a_sawtooth_is_not():
    leak = [100 + sample / 100 for sample in range(1440)]
    sawtooth = [100 + sample % 300 / 10 for sample in range(1440)]

    assert measure_growth(leak) > GROWTH_MAX["memory_mib"]
    assert measure_growth(sawtooth) < GROWTH_MAX["memory_mib"]


def sample_until_the_end(daemons):
    samples = defaultdict(list)
    began = time.monotonic()

    with SAMPLES_FILE.open("w", buffering=1) as file:
        rows = csv.writer(file)
        rows.writerow(["second", "host", "resource", "value"])

        while (elapsed := time.monotonic() - began) < SECONDS:
            for daemon in daemons:
                for resource, value in daemon.measure().items():
                    samples[daemon.machine.name, resource].append(value)
                    rows.writerow([round(elapsed), daemon.machine.name, resource, round(value, 2)])
            time.sleep(SAMPLE_SECONDS)
    return samples


def describe_nodes(samples):
    """The worst node's figures, for the record of the release check."""
    parts = []
    for resource in GROWTH_MAX:
        of_nodes = [values for (host, name), values in samples.items() if name == resource and host != "backup"]
        parts.append(f"{resource} up to {max(map(max, of_nodes)):.0f}, growth {max(map(measure_growth, of_nodes)):+.1f}")

    return "soak: " + "; ".join(parts)


def test_resources_level_off(boot, package, capsys):
    cluster = SoakCluster(boot, package)
    daemons = [Daemon(host, "clavigerd", NODE_FOLDERS) for host in cluster.hosts.values()]
    assert all(node.has_locked_memory() for node in daemons)
    daemons.append(Daemon(cluster.backup, "claviger-backup", {}))

    load = SteadyLoad(cluster)
    with load.running():
        samples = sample_until_the_end(daemons)

    with capsys.disabled():
        print("", *(format_row(" ".join(name), values) for name, values in samples.items()), load.describe(), sep="\n")
        print(describe_nodes(samples))

    assert load.failures == []
    assert [name for name, rate in load.planned_per_second.items() if load.successes[name] < 0.9 * rate * SECONDS] == []
    assert cluster.count_keys() == len(KEYS) + 1

    for node, host in cluster.hosts.items():
        cluster.check_decrypts(node)
        assert not (host.root / NODE_FOLDERS["files_mib"] / "audit-0000000002").exists(), "the audit budget was never full"
        assert max(samples[host.name, "files_mib"]) < 1.25 * AUDIT_MIB_MAX

    growth = {name: measure_growth(values) for name, values in samples.items()}
    assert {name: value for name, value in growth.items() if value > GROWTH_MAX[name[1]]} == {}
