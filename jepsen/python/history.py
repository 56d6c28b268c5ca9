"""What clients.py and observers.py share: the run, its history's files, the pace, and TLS. src/history.rs defines the fields."""

import http.client
import json
import os
import pathlib
import socket
import ssl
import sys
import threading
import time
import traceback
from collections.abc import Callable, Iterator
from typing import Any

Json = dict[str, Any]

REPOSITORY = pathlib.Path(__file__).resolve().parents[2]
# For one attempt over Transit or KMIP, and for one look at a health check.
TIMEOUT_SECONDS = 2
NETWORK_ERRORS = (OSError, http.client.HTTPException)


class Run:
    """The run in the folder that the first argument names."""

    def __init__(self) -> None:
        self.folder = pathlib.Path(sys.argv[1])
        self.settings: Json = json.loads((self.folder / "run.json").read_text())
        self.ports: dict[str, int] = self.settings["ports"]
        self.nodes: list[Json] = self.settings["nodes"]
        self.stopping = threading.Event()

    def append(self, name: str, record: Json) -> None:
        """Appends a record that ends now, with one write: several processes share the file."""
        line = json.dumps({**record, "ended": time.monotonic_ns()}, separators=(",", ":")) + "\n"
        with open(self.folder / name, "ab", buffering=0) as file:
            file.write(line.encode())

    def pace(self, period_seconds: float) -> Iterator[None]:
        """Yields once in each period, until the workloads stop."""
        due = time.monotonic()
        while not self.stopping.wait(due - time.monotonic()):
            due = time.monotonic() + period_seconds
            yield

    def tls_context(self, identity: Json) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self.settings["ca"])
        context.load_cert_chain(identity["cert"], identity["key"])
        return context

    def connect_transit(self, node: Json, context: ssl.SSLContext) -> http.client.HTTPSConnection:
        """The connection opens itself at the first request, and again after `close`."""
        ip, port = node["host"]["ip"], self.ports["transit"]
        return http.client.HTTPSConnection(ip, port, timeout=TIMEOUT_SECONDS, context=context)

    def connect_kmip(self, node: Json, context: ssl.SSLContext) -> ssl.SSLSocket:
        connection = socket.create_connection((node["host"]["ip"], self.ports["kmip"]), TIMEOUT_SECONDS)
        return context.wrap_socket(connection, server_hostname=node["host"]["ip"])

    def run_until_stdin_closes(self, tasks: list[Callable[[], None]]) -> None:
        """Runs each task in a thread. An exception in one ends the process with status 1, so that the run cannot be valid."""

        def exit_on_exception(failure: threading.ExceptHookArgs) -> None:
            traceback.print_exception(failure.exc_value)
            os._exit(1)

        threading.excepthook = exit_on_exception
        threads = [threading.Thread(target=task) for task in tasks]
        for thread in threads:
            thread.start()
        sys.stdin.read()
        self.stopping.set()
        for thread in threads:
            thread.join()


def request(connection: http.client.HTTPConnection, path: str, body: str | None = None) -> tuple[int, str]:
    """GET, or POST with a body. Returns the status and the text."""
    try:
        connection.request("GET" if body is None else "POST", path, body)
        response = connection.getresponse()
        return response.status, response.read().decode()
    except NETWORK_ERRORS:
        connection.close()
        raise


def describe(error: Exception) -> str:
    return f"{type(error).__name__}: {error}"[:120]
