"""Three real nodes on loopback that open by themselves. `claviger` and `clavigerd` come from the path."""

import json
import os
import random
import re
import signal
import socket
import subprocess
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

TOP = Path(__file__).resolve().parents[3]
ADMINISTRATOR = "spiffe://example.org/claviger/operator/root"
APP = "spiffe://example.org/claviger/service/app"
# Longest wait for anything. Only a failing test waits that long.
WAIT_SECONDS = 120
# No proxy or setting of the person who runs the tests.
ENVIRONMENT = {name: os.environ[name] for name in ("PATH", "PYTHONPATH") if name in os.environ} | {
    "CLAVIGER_CONFIG": os.devnull,
    "PYTHONDONTWRITEBYTECODE": "1",
}
# Below the range of outgoing connections, which could take the port of a node while it restarts.
_ports = iter(random.sample(range(10_000, 20_000), 1_000))


def free_address() -> str:
    for port in _ports:
        try:
            socket.create_server(("127.0.0.1", port)).close()
        except OSError:
            continue
        return f"127.0.0.1:{port}"
    raise AssertionError("no port is free")


def run(*command: object, env: dict[str, str] | None = None, cwd: Path | None = None) -> str:
    words = [str(word) for word in command]
    done = subprocess.run(words, env=ENVIRONMENT | (env or {}), cwd=cwd, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=900)
    assert done.returncode == 0, f"{' '.join(words)}\n{done.stdout}{done.stderr}"
    return done.stdout


def wait_until(what: str, is_true: Callable[[], object]) -> None:
    """A failed assertion in `is_true` counts as false."""
    deadline = time.monotonic() + WAIT_SECONDS
    while True:
        try:
            assert is_true(), f"timed out after {WAIT_SECONDS} s: {what}"
            return
        except AssertionError:
            if time.monotonic() > deadline:
                raise
        time.sleep(0.05)


class Node:
    def __init__(self, cluster: "Cluster", number: int) -> None:
        self.cluster, self.number, self.folder = cluster, number, cluster.folder / f"node{number}"
        self.address, self.token_address, self.peer_address, self.metrics_address = (free_address() for _ in range(4))
        self.process: subprocess.Popen[bytes] | None = None
        self.needs_restart = False

    def configure(self) -> None:
        self.cluster.issue(self.folder / "server", "node", self.number, "--ip", "127.0.0.1")
        self.cluster.issue(self.folder / "peer", "node", self.number, authority="peers")
        peers = "\n".join(f'{node.number} = "{node.peer_address}"' for node in self.cluster.nodes)
        (self.folder / "clavigerd.toml").write_text(f"""
            node = {{ id = {self.number}, data_dir = "data", cluster = "libraries", region = "here" }}
            listen = {{ clients = "{self.address}", peers = "{self.peer_address}", metrics = "{self.metrics_address}" }}
            tokens.grpc = "{self.token_address}"
            tls.clients = {{ ca = "../callers/ca.crt", cert = "server.crt", key = "server.key" }}
            tls.peers = {{ ca = "../peers/ca.crt", cert = "peer.crt", key = "peer.key" }}
            founders.administrators = ["{ADMINISTRATOR}"]
            unseal = {{ kind = "static", file = "../slot.key" }}
            [peers]
            {peers}
        """)

    def start(self) -> None:
        with (self.folder / "log").open("a") as log:
            command = ["clavigerd", "run", "--config", str(self.folder / "clavigerd.toml")]
            self.process = subprocess.Popen(command, env=ENVIRONMENT, stdout=log, stderr=log)
        self.needs_restart = False

    def kill(self) -> None:
        self.needs_restart = True
        if self.process:
            self.process.kill()
            self.process.wait()

    def pause(self) -> None:
        assert self.process
        self.needs_restart = True
        self.process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED)

    def seal(self) -> None:
        self.needs_restart = True
        self.cluster.admin("operator", "seal", "--addr", self.address)

    def wait_until_serving(self) -> None:
        wait_until(f"node {self.number} serves", lambda: self.cluster.admin("role", "list", "--addr", self.address))

    def count_encryptions(self) -> int:
        """Successful calls of Encrypt since the node started."""
        without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with without_proxy.open(f"http://{self.metrics_address}/metrics", timeout=WAIT_SECONDS) as page:
            counters = re.findall(r"^claviger_requests_total{(.*)} (\d+)", page.read().decode(), re.MULTILINE)
        return sum(int(count) for labels, count in counters if '"ok"' in labels and re.search(r'[/"]Encrypt"', labels))


class Cluster:
    """The program `app` may do everything with the keys of the tenants `default` and `many`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.nodes = [Node(self, number) for number in (1, 2, 3)]

    def __enter__(self) -> "Cluster":
        try:
            self._initialize()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for node in self.nodes:
            node.kill()

    def _initialize(self) -> None:
        run("claviger", "cert", "create-ca", "--out", self.folder / "callers", "--algorithm", "p256")
        run("claviger", "cert", "create-ca", "--out", self.folder / "peers")
        self.issue(self.folder / "root", "operator", "root")
        self.issue(self.folder / "app", "service", "app")
        write_private(self.folder / "slot.key", os.urandom(32).hex().encode())
        for node in self.nodes:
            node.configure()
            node.start()
        for node in self.nodes:
            wait_until(f"node {node.number} listens; see {node.folder}/log", lambda n=node: is_listening(n.address))
        self.admin("operator", "init", "--static-slot", "--administrator", ADMINISTRATOR)
        self.admin("operator", "status", "--wait", WAIT_SECONDS)
        for tenant in ("default", "many"):
            self.admin("role", "grant", APP, f"tenants/{tenant}/keys/*=encrypt,decrypt,sign,verify,manage")

    def heal(self) -> None:
        """Restarts the nodes that were sealed, killed or paused."""
        harmed = [node for node in self.nodes if node.needs_restart]
        for node in harmed:
            node.kill()
            node.start()
        for node in self.nodes if harmed else []:
            node.wait_until_serving()

    def issue(self, prefix: Path, kind: str, name: object, *flags: object, authority: str | Path = "callers") -> None:
        owner = "--domain", "example.org", "--kind", kind, "--name", name
        run("claviger", "cert", "issue", "--ca", self.folder / authority, "--out", prefix, *owner, *flags)

    def variables(self, who: str = "app") -> dict[str, str]:
        return {
            "CLAVIGER_ADDR": ",".join(node.address for node in self.nodes),
            "CLAVIGER_CA": f"{self.folder}/callers/ca.crt",
            "CLAVIGER_CERT": f"{self.folder}/{who}.crt",
            "CLAVIGER_KEY_FILE": f"{self.folder}/{who}.key",
            "CLAVIGER_DEADLINE_MS": "60000",
        }

    def admin(self, *words: object) -> Any:
        return json.loads(run("claviger", *words, "--output", "json", env=self.variables("root")))

    def create_key(self, algorithm: str = "aes_256_gcm") -> str:
        name = new_key_name()
        self.admin("key", "create", name, "--algorithm", algorithm)
        return name


def new_key_name() -> str:
    return f"tenants/default/keys/k{os.urandom(6).hex()}"


def is_listening(address: str) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", int(address.split(":")[1]))) == 0


def write_private(path: Path, content: bytes) -> None:
    """Replaces the file in one step, as the kubelet does."""
    new = path.with_name(path.name + ".new")
    new.touch(0o600)
    new.write_bytes(content)
    new.replace(path)
