"""HAProxy as a TCP load balancer in front of the nodes."""

import contextlib
import csv
import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from claviger_tests import WAIT_SECONDS, Member, free_address, is_listening, port_of, wait_until

# `.ci/setup` puts the program there, unless it is on the path.
TOOLS = Path(sys.prefix).parent.parent


class HAProxy:
    def __init__(self) -> None:
        self.admin_address = free_address()

    def count_connections(self) -> int:
        return sum(int(row["stot"]) for row in self._statistics() if row["svname"] == "FRONTEND")

    def is_down(self, node: Member) -> bool:
        return any(row["svname"] == f"node{node.number}" and row["status"] == "DOWN" for row in self._statistics())

    def _statistics(self) -> list[dict[str, str]]:
        with socket.create_connection(("127.0.0.1", port_of(self.admin_address)), WAIT_SECONDS) as admin, admin.makefile() as lines:
            admin.sendall(b"show stat\n")
            return list(csv.DictReader(lines))


@contextlib.contextmanager
def run_haproxy(folder: Path, routes: dict[str, list[Member]], checks_health: bool = False) -> Iterator[HAProxy]:
    """Each address of `routes` leads to its nodes in turn. Open connections stay where they are, as with a Service of Kubernetes."""
    program, proxy = shutil.which("haproxy", path=f"{os.environ['PATH']}:{TOOLS}"), HAProxy()
    assert program, "haproxy is missing: run `make setup`"
    # A health check reads the whole page of metrics into one buffer.
    lines = ["global", "maxconn 200", "tune.bufsize 524288", f"stats socket ipv4@{proxy.admin_address}"]
    lines += ["defaults", "mode tcp", "balance roundrobin", "retries 0", "timeout connect 5s", "timeout client 10m", "timeout server 10m"]
    for number, (address, nodes) in enumerate(routes.items()):
        lines += [f"listen route{number}", f"bind {address}"]
        if checks_health:
            lines += ["option httpchk GET /metrics", "http-check expect rstring '\\nclaviger_serving 1'", "timeout check 3s"]
        for node in nodes:
            check = f"check port {node.metrics} inter 500ms fall 1 rise 1" if checks_health else ""
            lines.append(f"server node{node.number} {node.address} {check}")
    (folder / "haproxy.cfg").write_text("\n".join(lines) + "\n")
    with subprocess.Popen([program, "-db", "-f", folder / "haproxy.cfg"]) as process:
        try:
            wait_until("HAProxy listens", lambda: process.poll() is not None or is_listening(proxy.admin_address))
            proxy.count_connections()  # it answers only after it has bound all addresses
            yield proxy
        finally:
            process.kill()
