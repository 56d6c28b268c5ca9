"""Measures what a daemon uses, and decides whether that has levelled off."""

import contextlib
import re
import statistics
from dataclasses import dataclass
from pathlib import Path

from claviger_tests import run
from claviger_tests.hosts.machines import Machine

MIB = 1 << 20
# How much more the last third of the run may use than the second third. The first third fills the caches.
GROWTH_MAX = dict(memory_mib=4, descriptors=3, threads=2, database_mib=8, files_mib=2)
COLUMNS = 12


@dataclass
class Daemon:
    machine: Machine
    program: str
    # Maps a resource to a folder of the machine.
    folders: dict[str, str]

    def __post_init__(self) -> None:
        pid = run("pgrep", "--ns", self.machine.init, "--nslist", "pid", "--full", f"^/usr/bin/{self.program} run")
        self.process = Path("/proc", pid.strip())

    def has_locked_memory(self) -> bool:
        return re.search(r"^VmLck:\s+0 kB", (self.process / "status").read_text(), re.M) is None

    def measure(self) -> dict[str, float]:
        """Fails if the daemon has exited."""
        status = dict(re.findall(r"^(\w+):\s+(\d+)", (self.process / "status").read_text(), re.M))
        descriptors = len(list((self.process / "fd").iterdir()))

        used = dict(memory_mib=int(status["VmRSS"]) / 1024, descriptors=descriptors, threads=int(status["Threads"]))
        return used | {name: count_bytes(self.machine.root / folder) / MIB for name, folder in self.folders.items()}


def count_bytes(folder: Path) -> int:
    total = 0
    for file in folder.iterdir():
        with contextlib.suppress(FileNotFoundError):
            total += file.stat().st_size
    return total


def split(samples: list[float], parts: int) -> list[list[float]]:
    return [samples[len(samples) * part // parts : len(samples) * (part + 1) // parts] for part in range(parts)]


def find_level(samples: list[float]) -> float:
    """The 90th percentile. It follows the peaks of a sawtooth, but ignores single spikes."""
    return statistics.quantiles(samples, n=10, method="inclusive")[-1]


def measure_growth(samples: list[float]) -> float:
    _, second, last = split(samples, 3)
    return find_level(last) - find_level(second)


def format_row(name: str, samples: list[float]) -> str:
    levels = "".join(f"{find_level(part):7.1f}" for part in split(samples, COLUMNS))
    return f"{name:<24}{levels}  growth {measure_growth(samples):+.1f}"
