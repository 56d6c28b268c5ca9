"""Repeats calls, changes and an administrator's commands at fixed rates. It counts failures, and goes on."""

import contextlib
import itertools
import os
import random
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from functools import partial

from claviger.v1 import keys_pb2
from claviger.v1.keys_pb2_grpc import KeysStub
from claviger_tests.hosts.planned_cluster import address
from connections import TIMEOUT_SECONDS, Connections
from soak_cluster import KEYS, SoakCluster

# For each kind of connection.
NEW_CONNECTIONS_PER_SECOND = 1
ROUND_TRIPS_PER_NEW_CONNECTION = 2
# For each kind and node. Every round trip of `transit_jwt` has a new JWT, so a node's cache of 4,096 JWTs fills in half an hour.
ROUND_TRIPS_PER_SECOND = 2
# For each node. Nodes keep the outcomes of the last 65,536 changes, so that window fills in half an hour too.
CHANGES_PER_SECOND = 12
# Copies may use a tenth of the backup program's time, and a rotation waits 15 seconds for its copy. At this rate, no copy that was
# in time delays the next one.
ROTATION_SECONDS = 120
INSPECTION_SECONDS = 60
# These tasks take turns, because all hosts share the machine's CPUs. On a slow machine, a copy takes two to five seconds, but up to
# twelve beside an inspection.
ROTATION = "rotation and backup"
INSPECTION = "inspection"
FAILURES_SHOWN_MAX = 20


class SteadyLoad:
    def __init__(self, cluster: SoakCluster):
        self.cluster = cluster
        self.connections = Connections(cluster)
        self.successes: Counter[str] = Counter()
        self.planned_per_second: Counter[str] = Counter()
        self.slowest_seconds: dict[str, float] = defaultdict(float)
        self.failures: list[str] = []
        self._stop = threading.Event()
        self._lock = threading.Lock()
        self._turns = dict.fromkeys([ROTATION, INSPECTION], threading.Lock())

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        with contextlib.ExitStack() as open_connections:
            tasks = list(self._list_tasks(open_connections))
            threads = [threading.Thread(target=self._repeat, args=task) for task in tasks]
            for name, period, _ in tasks:
                self.planned_per_second[name] += 1 / period
            for thread in threads:
                thread.start()

            try:
                yield
            finally:
                self._stop.set()
                for thread in threads:
                    thread.join()

    def _list_tasks(self, open_connections: contextlib.ExitStack) -> Iterator[tuple[str, float, Callable[[], None]]]:
        """Each task has a name, a period in seconds, and an action."""
        for kind in self.connections.list_kinds():
            yield f"{kind.__name__}, new connection", 1 / NEW_CONNECTIONS_PER_SECOND, partial(self._connect_and_call, kind)
            for node in self.cluster.hosts:
                yield kind.__name__, 1 / ROUND_TRIPS_PER_SECOND, open_connections.enter_context(kind(node))

        for node in self.cluster.hosts:
            channel = open_connections.enter_context(self.connections.open_channel(node))
            yield "change", 1 / CHANGES_PER_SECOND, partial(change_labels, KeysStub(channel), KEYS[node])

        # The plan's key policy makes each rotation wait for a backup.
        keys = itertools.cycle(KEYS)
        yield ROTATION, ROTATION_SECONDS, lambda: self.cluster.run_quietly(f"claviger key rotate {next(keys)}")
        yield INSPECTION, INSPECTION_SECONDS, self._inspect

    def _connect_and_call(self, kind: Callable) -> None:
        with kind(random.choice(list(self.cluster.hosts))) as round_trip:
            for _ in range(ROUND_TRIPS_PER_NEW_CONNECTION):
                round_trip()

    def _inspect(self) -> None:
        self.cluster.run_quietly(f"""
            claviger operator status
            claviger audit search --key {random.choice(KEYS)} --by caller
            claviger doctor || [ $? = 4 ]
        """)

        # A snapshot needs large blocks of memory, and the backup program asks only one node.
        for node in self.cluster.hosts:
            self.cluster.run_quietly(f"claviger operator snapshot save --addr {address(node)} --force --out soak.snapshot")

    def _repeat(self, name: str, period: float, action: Callable[[], None]) -> None:
        due = time.monotonic() + random.uniform(0, period)

        while not self._stop.wait(due - time.monotonic()):
            with self._turns.get(name, contextlib.nullcontext()):
                self._attempt(name, action)

            # A slow call does not cause a burst.
            due = max(due + period, time.monotonic())

    def _attempt(self, name: str, action: Callable[[], None]) -> None:
        began = time.monotonic()
        try:
            action()
            with self._lock:
                self.successes[name] += 1
                self.slowest_seconds[name] = max(self.slowest_seconds[name], time.monotonic() - began)
        except Exception as error:
            self.failures.append(f"{time.strftime('%T')} {name}: {error!r}"[:1000])

    def describe(self) -> str:
        counts = "".join(f"{count:>9,} {name}, up to {self.slowest_seconds[name]:.1f} s\n" for name, count in sorted(self.successes.items()))
        return counts + f"{len(self.failures):>9,} failures\n" + "\n".join(self.failures[:FAILURES_SHOWN_MAX])


def change_labels(stub: KeysStub, key: str) -> None:
    """The library would add a request ID, and the cluster keeps each ID for a day."""
    request = keys_pb2.UpdateKeyRequest(name=f"tenants/default/keys/{key}", labels=dict(labels=dict(build=os.urandom(8).hex())))
    stub.UpdateKey(request, timeout=TIMEOUT_SECONDS)
