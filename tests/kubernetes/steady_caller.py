"""A pod of another namespace that encrypts all the time through the Service. caller/main.go is its program."""

import contextlib
import json
import re
import time
import warnings
from collections import Counter
from collections.abc import Iterator
from datetime import datetime
from typing import NamedTuple
from urllib.parse import unquote

from workstation import NAMESPACE, Workstation

# gRPC and Transit, each on new and on kept connections, and connections without a call.
KINDS_OF_CALL = 5
CALLS_OF_EACH_KIND_MIN = 2
# A running node gives these answers if it is short of CPU time. An emulated node that starts takes most of the guest's.
TOO_SLOW = re.compile("the deadline passed|the node is overloaded")

POD = dict(
    apiVersion="v1", kind="Pod", metadata=dict(name="caller"),
    spec=dict(
        restartPolicy="Never",
        securityContext=dict(runAsNonRoot=True, fsGroup=65534, seccompProfile=dict(type="RuntimeDefault")),
        containers=[dict(
            name="caller", image="registry.example.org/caller:1", args=["claviger.claviger.svc.cluster.local.", "/tls"],
            securityContext=dict(allowPrivilegeEscalation=False, capabilities=dict(drop=["ALL"])),
            resources=dict(requests=dict(cpu="200m")),
            volumeMounts=[dict(name="tls", mountPath="/tls")],
        )],
        volumes=[dict(name="tls", secret=dict(secretName="app", defaultMode=0o440))],
    ),
)


class Call(NamedTuple):
    # In seconds since 1970.
    began: float
    kind: str
    milliseconds: int
    outcome: str

    def overlaps(self, spans: list[tuple[float, float]]) -> bool:
        return any(self.began <= end and self.began + self.milliseconds / 1000 >= start for start, end in spans)


class SteadyCaller:
    def __init__(self, desk: Workstation):
        self.desk = desk
        desk.cluster.registry.push_caller()
        desk.shell("kubectl create namespace shop && kubectl -n shop create secret generic app --from-file=pki/service-app")
        desk.wait_for_success(f"echo '{json.dumps(POD)}' | kubectl -n shop create -f -")
        desk.shell("kubectl -n shop wait --for=condition=Ready --timeout=5m pod/caller")
        self.wait_for_successes()

    def read_calls(self) -> list[Call]:
        lines = (line.split("\t") for line in self.desk.cluster.kubectl("-n", "shop", "logs", "caller").splitlines())
        return [Call(float(began), kind, int(milliseconds), unquote(outcome.strip('"'))) for began, kind, milliseconds, outcome in lines]

    def wait_for_successes(self) -> None:
        """Proves that each kind of call is still being made."""
        def count_successes() -> Counter[str]:
            return Counter(call.kind for call in self.read_calls() if call.outcome == "ok")

        def has_enough() -> bool:
            added = count_successes() - before
            return len(added) == KINDS_OF_CALL and min(added.values()) >= CALLS_OF_EACH_KIND_MIN

        before = count_successes()
        self.desk.wait_until("each kind of call succeeds", has_enough)

    def list_stops(self) -> list[tuple[float, float]]:
        """From the moment the kubelet begins to stop a node's pod, until the next pod of that node is scheduled."""
        def list_events(reason: str) -> list[tuple[str, float]]:
            events = self.desk.cluster.items("events", "-n", NAMESPACE, "--field-selector", f"reason={reason}")
            return [(one["involvedObject"]["name"], datetime.fromisoformat(one["firstTimestamp"] or one["eventTime"]).timestamp()) for one in events]

        scheduled = list_events("Scheduled")
        return [(began, min(at for name, at in scheduled if name == pod and at >= began)) for pod, began in list_events("Killing")]

    @contextlib.contextmanager
    def expecting_no_failure(self, handovers: int) -> Iterator[None]:
        """`handovers` is the number of times that the block stops the leader's pod. Any further Raft term comes from an election."""
        read_term = lambda: int(re.findall(r"term (\d+)", self.desk.shell("claviger operator status"))[0])
        first_term = read_term()
        first_call = len(self.read_calls())
        yield

        self.wait_for_successes()
        calls = self.read_calls()[first_call:]
        failed = [call for call in calls if call.outcome != "ok"]
        stops = self.list_stops()
        assert stops, "no pod has stopped"
        too_slow = [call for call in failed if self.desk.cluster.is_emulated() and TOO_SLOW.search(call.outcome) and not call.overlaps(stops)]
        elections = max(read_term() - first_term - handovers, 0)

        summary = f"{len(failed)} of these calls failed: {dict(Counter(call.kind for call in calls))}"
        if too_slow or elections:
            summary += f". Emulation was too slow for {len(too_slow)} of them, while no pod was stopping. Unplanned elections: {elections}"
        summary = "\n".join([summary, *(f"{time.strftime('%T', time.localtime(call.began))} {call[1:]}" for call in failed[:30])])
        print(summary)

        assert failed == too_slow, summary
        if too_slow or elections:
            warnings.warn(summary, stacklevel=1)
