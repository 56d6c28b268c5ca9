"""The Python library under gunicorn."""

import contextlib
import http.client
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from claviger_tests import ENVIRONMENT, WAIT_SECONDS, Cluster, Relay, skip, wait_until
from claviger_tests.drivers import HERE


@contextlib.contextmanager
def run_gunicorn(flags: str, variables: dict[str, str]) -> Iterator[Callable[[str], str]]:
    """Yields a function that gets a path."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        address = listener.getsockname()
        command = [sys.executable, "-m", "gunicorn", "--no-control-socket", "--bind", f"fd://{listener.fileno()}", *flags.split(), "gunicorn_app"]
        process = subprocess.Popen(command, cwd=HERE, env=ENVIRONMENT | variables, pass_fds=[listener.fileno()], start_new_session=True)

    def get(path: str) -> str:
        with contextlib.closing(http.client.HTTPConnection(*address, timeout=WAIT_SECONDS)) as connection:
            connection.request("GET", path)
            return connection.getresponse().read().decode()

    try:
        yield get
        process.terminate()
        assert process.wait(WAIT_SECONDS) == 0
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


@pytest.mark.parametrize(
    "flags",
    [
        "--preload --max-requests 20",
        "--preload --threads 4",
        "--preload --user nobody",
        "-k gevent",
        "-k gevent --preload",
        "-k gevent --preload --user nobody",
    ],
)
def test_workers_answer(cluster: Cluster, key: str, flags: str) -> None:
    if "--user" in flags and os.getuid() != 0:
        skip("only root can change the user")
    paths = [f"/{number}" for number in range(60)]
    with run_gunicorn(f"--workers 2 {flags}", cluster.variables() | {"KEY": key}) as get, ThreadPoolExecutor(12) as threads:
        assert list(threads.map(get, paths)) == paths


@pytest.mark.parametrize("flags", ["-k gevent", "-k gevent --preload"])
def test_a_waiting_call_does_not_block_its_worker(cluster: Cluster, relay: Relay, key: str, flags: str) -> None:
    with ThreadPoolExecutor(1) as threads, run_gunicorn(flags, cluster.variables() | {"KEY": key, "CLAVIGER_ADDR": relay.address}) as get:
        assert get("/text") == "/text"
        relay.lose_answers()
        waiting = threads.submit(get, "/rotate")
        wait_until("the node has the call", lambda: cluster.admin("key", "get", key)["key"]["primary_version"] == 2)
        assert get("/ping") == "/ping" and not waiting.done()
        relay.break_connections()
        assert waiting.result() == "/rotate"
