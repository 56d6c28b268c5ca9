"""Builds clusters of real nodes on loopback. `claviger` and `clavigerd` come from the path."""

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Self

import grpc
import pytest
from claviger_tests.encoding import SERVING, encode_field
from claviger_tests.names import DATA, DOMAIN, KEYS, new_key_name
from claviger_tests.network import free_address, is_listening
from claviger_tests.node import Json, Node, Settings, format_config, read_reason
from claviger_tests.programs import run, running, write_private
from claviger_tests.relay import Relay
from claviger_tests.wait import wait_until
from google.protobuf.wrappers_pb2 import BytesValue

# The first two reach the threshold.
CUSTODIANS = "ada", "ben", "cleo"
# A new cluster refuses newer features until it has raised its level.
FEATURE_LEVEL = 10
# So that a busy machine causes no election.
SLOW_ELECTIONS: Settings = {"raft.election_min_ms": 1500, "raft.election_max_ms": 2500}


class Cluster:
    """The certificates, people and nodes of one cluster. Leaving its `with` block ends all nodes, and fails if one has panicked."""

    def __init__(self, folder: Path, settings: Settings | None = None, *, opens_itself: bool = False, domain: str = DOMAIN):
        """`settings` apply to all nodes. With `opens_itself`, the cluster has a static slot instead of custodians."""
        self.folder = folder
        self.settings = dict(settings or {})
        self.opens_itself = opens_itself
        self.domain = domain
        self.administrator = f"spiffe://{domain}/claviger/operator/me"
        self.feature_level = FEATURE_LEVEL
        self.nodes: list[Member] = []
        self.cleanup = contextlib.ExitStack()

        run("claviger", "cert", "create-ca", "--out", folder / "callers", "--algorithm", "p256")
        run("claviger", "cert", "create-ca", "--out", folder / "peers")
        self.issue(folder / "me", "operator", "me")
        self.issue(folder / "app", "service", "app")

        if opens_itself:
            write_private(folder / "slot.key", os.urandom(32).hex().encode())
            self.settings |= {"unseal.kind": "static", "unseal.file": folder / "slot.key"}
        else:
            for name in CUSTODIANS:
                self.issue(folder / name, "custodian", name)
                run("claviger", "custodian", "keygen", "--name", f"spiffe://{domain}/claviger/custodian/{name}", "--out", folder)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.cleanup.close()

    def start(self, nodes: Sequence["Member"] = ()) -> list["Member"]:
        """Founds the cluster with these voters, by default three. Afterwards, `app` may do everything with the keys of the tenant `default`."""
        self.initialize(nodes)
        if not self.opens_itself:
            self.nodes[0].run_as_custodians("custodian", "offer", "shares/NAME.share")
        self.wait_until_ready()

        self.admin("role", "grant", f"spiffe://{self.domain}/claviger/service/app", f"{KEYS}/*=encrypt,decrypt,sign,verify,manage")
        return self.nodes

    def initialize(self, nodes: Sequence["Member"] = ()) -> None:
        """The first step of `start`. The nodes then open themselves, or wait for shares."""
        self.nodes = list(nodes) or [Member(self, number) for number in (1, 2, 3)]
        for node in self.nodes:
            node.start()

        slot = ["--static-slot"]
        if not self.opens_itself:
            slot = ["--threshold=2", "--few-spares", "--unproven-shares", "--no-approvals", f"--out={self.folder}/shares"]
            slot += [f"--custodian={self.folder}/{name}.custodian.pub" for name in CUSTODIANS]
        self.admin("operator", "init", "--administrator", self.administrator, *slot)

    def wait_until_ready(self) -> None:
        """Waits until all nodes serve, with all features."""
        for node in self.nodes:
            node.wait_until_serving()
        wait_until("the feature level rises", lambda: self.nodes[0].read_status()["feature_level"] >= self.feature_level)

    def heal(self) -> None:
        """Restarts the nodes that were sealed, killed or paused. The cluster must open itself."""
        harmed = [node for node in self.nodes if node.needs_restart]
        if not harmed:
            return

        for node in harmed:
            node.kill()
            node.start()
        for node in self.nodes:
            node.wait_until_caught_up()

    def issue(self, prefix: Path, kind: str, name: object, *flags: object, authority: str | Path = "callers") -> None:
        """Writes PREFIX.crt and PREFIX.key. With the prefix `folder / who`, the nodes' methods know the caller as `who`."""
        owner = "--domain", self.domain, "--kind", kind, "--name", name
        run("claviger", "cert", "issue", "--ca", self.folder / authority, "--out", prefix, *owner, *flags)

    def addresses(self) -> str:
        return ",".join(node.address for node in self.nodes)

    def variables(self, who: str = "app") -> dict[str, str]:
        """With these, `claviger` and the libraries call any node. HOME is left to the caller."""
        variables = self.nodes[0].variables(who) | dict(CLAVIGER_ADDR=self.addresses(), CLAVIGER_CONFIG=os.devnull)
        del variables["HOME"]
        return variables

    def admin(self, *words: object) -> Json:
        return json.loads(run("claviger", *words, "--output", "json", env=self.variables("me")))

    def create_key(self, algorithm: str = "aes_256_gcm") -> str:
        """Returns its name."""
        name = new_key_name()
        self.admin("key", "create", name, "--algorithm", algorithm)
        return name


class Member(Node):
    """A node of a cluster, with every protocol turned on. Changes to its attributes take effect at its next start."""

    process: subprocess.Popen[bytes]
    # A grpc.Channel as `app`. Each start opens a new one.
    channel: Any

    def __init__(self, cluster: Cluster, number: int, settings: Settings | None = None):
        """`settings` win over the cluster's."""
        super().__init__(cluster.folder / f"node{number}", cluster.folder, cluster.folder / "callers/ca.crt")
        self.cluster = cluster
        self.number = number
        self.settings = dict(settings or {})
        self.config_file = self.folder / "clavigerd.toml"
        self.needs_restart = False

        # The node listens at the first address, and its peers call the second.
        self.peer_listener = self.peer_address = free_address()
        # A folder of the cluster.
        self.peer_ca = "peers"

        cluster.cleanup.callback(self.check_no_panic)
        self._running = cluster.cleanup.enter_context(contextlib.ExitStack())

    def variables(self, who: str = "app") -> dict[str, str]:
        return super().variables(who) | dict(CLAVIGER_DEADLINE_MS="60000")

    def put_behind_relay(self) -> Relay:
        """Call this before the cluster knows the node. All calls of its peers then pass the relay."""
        relay = self.cluster.cleanup.enter_context(Relay(self.peer_listener))
        self.peer_address = relay.address
        return relay

    def list_settings(self, peers: Sequence["Member"]) -> Settings:
        usual: Settings = {
            "node.id": self.number, "node.data_dir": "data", "node.cluster": "example", "node.region": "here", "node.location": "near",
            "listen.clients": self.address, "listen.peers": self.peer_listener, "listen.metrics": f"127.0.0.1:{self.metrics}",
            "listen.google": True, "kmip.listen": f"127.0.0.1:{self.kmip}", "transit.listen": f"127.0.0.1:{self.transit}",
            "tokens.grpc": self.token_address, "tokens.aws": f"127.0.0.1:{self.token_aws}", "tokens.transit": f"127.0.0.1:{self.token_transit}",
            "tls.clients.ca": self.ca, "tls.clients.cert": "server.crt", "tls.clients.key": "server.key",
            "tls.peers.ca": self.cluster.folder / self.peer_ca / "ca.crt", "tls.peers.cert": "peer.crt", "tls.peers.key": "peer.key",
            "founders.administrators": [self.cluster.administrator],
        }
        return usual | {f"peers.{node.number}": node.peer_address for node in peers} | self.cluster.settings | self.settings

    def configure(self, peers: Sequence["Member"]) -> None:
        """Runs before each start."""
        self.config_file.write_text(format_config(self.list_settings(peers)))

    def program(self) -> tuple[object, ...]:
        """The words that run `clavigerd`."""
        return (shutil.which("clavigerd"),)

    def program_variables(self) -> dict[str, str]:
        return {}

    def start(self, *flags: object, peers: Sequence["Member"] = ()) -> None:
        """Returns when the node listens. `peers` are the cluster's nodes by default."""
        if not (self.folder / "peer.crt").exists():
            self.cluster.issue(self.folder / "server", "node", self.number, "--ip", "127.0.0.1")
            self.cluster.issue(self.folder / "peer", "node", self.number, authority=self.peer_ca)
        self.configure(peers or self.cluster.nodes)

        command = *self.program(), "run", "--config", self.config_file, *flags
        self.process = self._running.enter_context(running(self.log, lambda: is_listening(self.address), *command, env=self.program_variables()))
        self.channel = self._running.enter_context(self.open_channel())
        self.needs_restart = False

    def kill(self) -> None:
        self.needs_restart = True
        self._running.close()

    def pause(self) -> None:
        self.needs_restart = True
        self.process.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self.process.pid, os.WSTOPPED)

    def seal(self) -> None:
        self.needs_restart = True
        self.admin("operator", "seal")

    def open(self, *flags: str) -> None:
        """Custodians open this node, and all other sealed nodes. `flags` go to `custodian offer`."""
        if not self.cluster.opens_itself:
            wait_until("a ceremony starts", lambda: self.admin("operator", "unseal"))
            self.run_as_custodians("custodian", "offer", "shares/NAME.share", *flags)
        self.wait_until_serving()

    def restart(self) -> None:
        self.kill()
        self.start()
        self.open()

    def join(self, member: "Member") -> None:
        """Starts this node as a learner of the cluster that `member` belongs to, and opens it."""
        self.cluster.nodes.append(self)
        ticket = self.cluster.folder / f"node{self.number}.ticket"
        member.admin("operator", "join", self.number, "--ticket", ticket)
        self.start("--join", ticket)

        if not self.cluster.opens_itself:
            read_states = lambda: [one["state"] for one in member.read_status()["nodes"] if one["node"] == self.number]
            wait_until("the node has joined", lambda: read_states() == ["sealed"])
        self.open()

    def restore(self, snapshot: Path, peers: Sequence["Member"], *flags: str, offer_flags: Sequence[str] = ()) -> None:
        """Starts this node from a snapshot, as the only voter. `flags` go to `operator recover`."""
        self.start(peers=peers)
        self.admin("operator", "snapshot", "restore", snapshot)
        self.recover(peers, *flags)
        self.open(*offer_flags)

    def recover(self, peers: Sequence["Member"], *flags: object) -> None:
        """Continues the cluster from this node's data, under a mandate. The node is sealed afterwards."""
        mandate = self.admin("operator", "recover", *flags)["mandate"]["digest"]
        self.run_as_custodians("custodian", "consent", "shares/NAME.share", "--mandate", mandate)
        self.process.wait(60)
        self.kill()
        self.start(peers=peers)

    def run_as_custodians(self, *words: str, names: Sequence[str] = CUSTODIANS[:2]) -> None:
        """NAME in a word stands for the custodian's name."""
        for name in names:
            own_words = (word.replace("NAME", name) for word in (*words, "--private-file", "NAME.custodian"))
            run("claviger", *own_words, env=self.variables(name), cwd=self.cluster.folder)

    def run_with_approval(self, *words: object) -> Json:
        """The command must wait for custodians. They approve it, and the administrator repeats it."""
        self.approve(self.request_approval(*words))
        return self.admin(*words)

    def request_approval(self, *words: object) -> str:
        """Runs a command that must wait for custodians, and returns the number of its request."""
        with pytest.raises(AssertionError, match="approv") as waiting:
            self.admin(*words)
        return re.findall("[0-9a-f]{32}", str(waiting.value))[0]

    def approve(self, *requests: str) -> None:
        self.run_as_custodians("approval", "sign", *requests, "--yes")

    def is_serving(self, service: str = "claviger.v1.Crypto") -> bool:
        try:
            return self.channel.unary_unary("/grpc.health.v1.Health/Check")(encode_field(1, service.encode()), timeout=60) == SERVING
        except grpc.RpcError as error:
            raise AssertionError(error) from None

    def wait_until_serving(self) -> None:
        wait_until(f"node {self.number} serves", self.is_serving)

    def wait_until_caught_up(self) -> None:
        """Stronger than `wait_until_serving`: the node has reached the current leader, and has applied all its changes."""
        wait_until(f"node {self.number} has caught up", lambda: self.admin("role", "list"))

    def start_call(self, rpc: str, name: str, seconds: float = 60, data: bytes = DATA) -> Any:
        """Calls Sign, Encrypt or Decrypt once, without retries. Returns a grpc.Future that is also a grpc.Call."""
        request = encode_field(1, name.encode()) + encode_field(2, data)
        return self.channel.unary_unary(f"/claviger.v1.Crypto/{rpc}").future(request, timeout=seconds)

    def encrypt(self, name: str) -> bytes:
        """Encrypts DATA."""
        return BytesValue.FromString(self.start_call("Encrypt", name).result()).value

    def try_decrypt(self, name: str, ciphertext: bytes) -> str:
        call = self.start_call("Decrypt", name, data=ciphertext)
        assert call.exception() or BytesValue.FromString(call.result()).value == DATA
        return read_reason(call)
