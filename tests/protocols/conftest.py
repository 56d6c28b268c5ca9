"""A real node with every protocol on loopback, for each file of tests. `make test-protocols` puts programs and clients on the paths."""

import contextlib
import json
import os
import shutil
import socket
import ssl
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

APP = "spiffe://dev.claviger/claviger/service/app"
TOP = Path(__file__).parents[2]
# No proxy, token or cloud credential of the person who runs the tests.
ENVIRONMENT = {name: os.environ[name] for name in ("PATH", "PYTHONPATH") if name in os.environ}
os.environ["no_proxy"] = "*"
_given_ports: set[int] = set()


def free_port() -> int:
    while True:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            port = listener.getsockname()[1]
        if port not in _given_ports:
            _given_ports.add(port)
            return port


def run(*command: object, env: dict[str, str] | None = None, input: str = "", cwd: Path | None = None) -> str:
    done = subprocess.run(
        [str(word) for word in command],
        env=ENVIRONMENT | (env or {}), input=input, cwd=cwd, capture_output=True, text=True, timeout=180,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def needs(program: str) -> None:
    """`make setup` takes some programs from conda-forge, and only if micromamba is installed."""
    if not shutil.which(program):
        (pytest.fail if os.environ.get("CI") else pytest.skip)(f"{program} is not installed")


@contextlib.contextmanager
def running(
    log: Path, ready: Callable[[], object], *command: object, env: dict[str, str] | None = None
) -> Iterator[subprocess.Popen]:
    """Starts a server, and waits until `ready` is true."""
    with log.open("a") as out:
        words = [str(word) for word in command]
        process = subprocess.Popen(words, env=ENVIRONMENT | (env or {}), stdout=out, stderr=out, cwd=log.parent)
    try:
        deadline = time.monotonic() + 120
        while True:
            with contextlib.suppress(OSError, AssertionError):
                if ready():
                    break
            assert process.poll() is None and time.monotonic() < deadline, log.read_text()[-4000:]
            time.sleep(0.1)
        yield process
    finally:
        process.kill()
        process.wait()


class Node:
    def __init__(self, folder: Path):
        self.folder = folder
        self.grpc, self.kmip, self.transit = free_port(), free_port(), free_port()
        self.tls = folder / "node/tls"
        self.ca, self.cert, self.key = (str(self.tls / name) for name in ("callers-ca.pem", "app.pem", "app.key"))
        self.url = f"https://127.0.0.1:{self.transit}"

    def started(self, *command: object) -> contextlib.AbstractContextManager[subprocess.Popen]:
        usual = (
            "dev", "--data", "node", "--listen", f"127.0.0.1:{self.grpc}",
            "--kmip", f"127.0.0.1:{self.kmip}", "--transit", f"127.0.0.1:{self.transit}", "--google",
        )
        return running(self.folder / "node.log", lambda: self.admin("role", "list"), "clavigerd", *(command or usual))

    def variables(self, who: str = "app") -> dict[str, str]:
        return {
            "HOME": str(self.folder), "CLAVIGER_ADDR": f"127.0.0.1:{self.grpc}", "CLAVIGER_CA": self.ca,
            "CLAVIGER_CERT": f"{self.tls}/{who}.pem", "CLAVIGER_KEY_FILE": f"{self.tls}/{who}.key",
        }

    def admin(self, *words: object) -> dict:
        return json.loads(run("claviger", *words, "--output", "json", env=self.variables("me")))

    def app(self, *words: object) -> dict:
        return json.loads(run("claviger", *words, "--output", "json", env=self.variables()))

    def audit(self, *words: object) -> str:
        return run("claviger", "audit", "search", *words, env=self.variables("me"))

    def allow_objects(self, *rights: str) -> None:
        self.admin("role", "set", APP, *(word for right in rights for word in ("--objects", right)))

    def connect(
        self, port: int, who: str | None = "app", newest: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3
    ) -> ssl.SSLSocket:
        context = ssl.create_default_context(cafile=self.ca)
        context.maximum_version = newest
        if who:
            context.load_cert_chain(self.tls / f"{who}.pem", self.tls / f"{who}.key")
        return context.wrap_socket(socket.create_connection(("127.0.0.1", port), 20), server_hostname="127.0.0.1")


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    one = Node(tmp_path_factory.mktemp("node"))
    with one.started():
        yield one
    assert "panicked" not in (one.folder / "node.log").read_text()


@pytest.fixture
def tenant(node: Node) -> str:
    """A new tenant, in which alone the program has rights: all of them."""
    name = "t" + os.urandom(4).hex()
    keys, objects = f"tenants/{name}/keys/*=encrypt,decrypt,manage", f"{name}=create,use,export,destroy"
    node.admin("role", "set", APP, "--grant", keys, "--objects", objects)
    return name
