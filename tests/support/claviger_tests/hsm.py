"""Real nodes with SoftHSM tokens. Custodians open them, so that a test can also ask for approvals and restore a snapshot."""

import contextlib
import json
import os
import re
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path

import grpc
import pytest
import requests
from claviger_tests.cluster import free_address, is_listening, wait_until, write_private
from claviger_tests.node import APP, TOP, Node, run, running
from claviger_tests.pkcs11.keys import DATA, P256
from claviger_tests.softhsm import LABEL, PIN, SOFTHSM, Token
from google.protobuf.wrappers_pb2 import BytesValue
from google.rpc.error_details_pb2 import ErrorInfo
from grpc_status import rpc_status

DOMAIN = "dev.claviger"
ADMINISTRATOR = f"spiffe://{DOMAIN}/claviger/operator/me"
# The first two reach the threshold.
CUSTODIANS = "ada", "ben", "cleo"
KEYS = "tenants/default/keys"
HSM_AWAY = "UNAVAILABLE hsm_away"
# Elections wait longer than by default, so that a busy machine causes none.
CONFIG = """
node = {{ id = {node.number}, data_dir = "data", cluster = "example", region = "here", location = "{node.location}" }}
listen = {{ clients = "{node.address}", peers = "{node.peer_address}", metrics = "{node.metrics_address}", google = true }}
transit.listen = "127.0.0.1:{node.transit}"
tokens.aws = "127.0.0.1:{node.token_aws}"
tls.clients = {{ ca = "../callers/ca.crt", cert = "server.crt", key = "server.key" }}
tls.peers = {{ ca = "../{node.peer_ca}/ca.crt", cert = "peer.crt", key = "peer.key" }}
peers = {{ {peers} }}
founders.administrators = ["{administrator}"]
raft = {{ election_min_ms = 1500, election_max_ms = 2500 }}
"""
HSM_CONFIG = 'hsm = {{ module = "{module}", token = "{label}", pin_file = "../hsm.pin"{settings} }}\n'


def encode_fields(*values: bytes) -> bytes:
    """A protobuf message with these values in its fields 1, 2 and so on."""
    return b"".join(bytes([number << 3 | 2]) + BytesValue(value=value).SerializeToString()[1:] for number, value in enumerate(values, 1))


def read_reason(call: grpc.Call) -> str:
    """Returns `ok`, or the code and the reason. The command line does not print every reason."""
    if call.code() == grpc.StatusCode.OK:
        return "ok"
    status, info = rpc_status.from_call(call), ErrorInfo()
    assert status and any(detail.Unpack(info) for detail in status.details), call
    return f"{call.code().name} {info.reason.lower()}"


def refusal(command, *words: object) -> str:
    """The error of a command that must fail, as `reason: message`."""
    with pytest.raises(AssertionError) as raised:
        command(*words)
    error = json.loads(re.search(r'^\{"error".*', str(raised.value), re.M)[0])["error"]
    return f"{error['reason']}: {error['message']}"


def get_object_id(key: dict, version: int = 1) -> str:
    return key["hsm_objects"][version - 1]["id"]


class Member(Node):
    """`admin` and `app` call this node alone."""

    def __init__(self, cluster: "HsmCluster", number: int, token: Token | None, device: str | None = None):
        """`device`: a behaviour of node/pkcs11/tests/device.c. Without `token`, the node has no HSM."""
        self.cluster, self.number, self.token, self.device = cluster, number, token, device
        self.folder, self.location, self.peer_ca = cluster.folder / f"node{number}", "near", "peers"
        self.address, self.peer_address, self.metrics_address, transit, aws = (free_address() for _ in range(5))
        self.grpc, self.transit, self.token_aws = (int(address.split(":")[1]) for address in (self.address, transit, aws))
        self.url, self.aws_url = f"https://{transit}", f"https://{aws}"
        self.ca, self.cert, self.key = (str(cluster.folder / name) for name in ("callers/ca.crt", "app.crt", "app.key"))
        # Environment variables that override the configuration.
        self.overrides: dict[str, str] = {}
        self.log, self.hang_file = self.folder / "log", self.folder / "hang"
        self._running = cluster.cleanup.enter_context(contextlib.ExitStack())

    def variables(self, who: str = "app") -> dict[str, str]:
        files = dict(CLAVIGER_CERT=f"{self.cluster.folder}/{who}.crt", CLAVIGER_KEY_FILE=f"{self.cluster.folder}/{who}.key")
        return files | dict(HOME=str(self.cluster.folder), CLAVIGER_ADDR=self.address, CLAVIGER_CA=self.ca, CLAVIGER_DEADLINE_MS="60000")

    def start(self, *flags: object, peers: list["Member"] | None = None) -> None:
        """The node is sealed afterwards."""
        if not self.folder.exists():
            self.cluster.issue(self.folder / "server", "node", self.number, "--ip", "127.0.0.1")
            self.cluster.issue(self.folder / "peer", "node", self.number, authority=self.peer_ca)
        addresses = ", ".join(f'{node.number} = "{node.peer_address}"' for node in peers or self.cluster.nodes)
        config, variables = CONFIG.format(node=self, peers=addresses, administrator=ADMINISTRATOR), {}
        if self.token:
            module = self.cluster.build_device() if self.device else self.token.module
            config += HSM_CONFIG.format(module=module, label=LABEL, settings="".join(f", {one}" for one in self.cluster.hsm_settings))
            variables = self.hsm_variables()
        (path := self.folder / "clavigerd.toml").write_text(config)
        if self.token and self.cluster.hsm_settings and self.token.is_empty():
            run(*self.program(), "hsm-key", "--config", path, env=variables)
        variables |= self.overrides
        started = running(self.log, lambda: is_listening(self.address), *self.program(), "run", "--config", path, *flags, env=variables)
        self.process: subprocess.Popen = self._running.enter_context(started)
        ca, cert, key = (Path(file).read_bytes() for file in (self.ca, self.cert, self.key))
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
        self.channel = self._running.enter_context(grpc.secure_channel(self.address, grpc.ssl_channel_credentials(ca, key, cert), options))

    def program(self) -> tuple:
        return *(self.token.launcher if self.token else ()), shutil.which("clavigerd")

    def hsm_variables(self) -> dict[str, str]:
        return self.token.variables | dict(
            CLAVIGER_TEST_SOFTHSM=SOFTHSM, CLAVIGER_TEST_DEVICE=self.device or "", CLAVIGER_TEST_HANG_FILE=str(self.hang_file),
            CLAVIGER_TEST_DEVICE_FOLDER=str(self.cluster.device_folder),
        )

    def check_hsm(self, *flags: object) -> subprocess.CompletedProcess:
        command = *self.program(), "check", "--config", self.folder / "clavigerd.toml", "--hsm", *flags
        return subprocess.run(command, env=dict(PATH=os.environ["PATH"]) | self.hsm_variables(), capture_output=True, text=True, timeout=600)

    def kill(self) -> None:
        self._running.close()

    def open(self, *flags: str) -> None:
        """Opens this node, and all other sealed nodes. `flags` go to `custodian offer`."""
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
        member.admin("operator", "join", self.number, "--ticket", ticket := self.cluster.folder / f"node{self.number}.ticket")
        self.start("--join", ticket)
        read_states = lambda: [one["state"] for one in member.read_status()["nodes"] if one["node"] == self.number]
        wait_until("the node has joined", lambda: read_states() == ["sealed"])
        self.open()

    def restore(self, snapshot: Path, peers: list["Member"], *flags: str, offer_flags: Sequence[str] = ()) -> None:
        self.start(peers=peers)
        self.admin("operator", "snapshot", "restore", snapshot)
        self.recover(peers, *flags)
        self.open(*offer_flags)

    def recover(self, peers: list["Member"], *flags: object) -> None:
        """Continues the cluster from this node's data, under a mandate. The node is sealed afterwards."""
        mandate = self.admin("operator", "recover", *flags)["mandate"]["digest"]
        self.run_as_custodians("custodian", "consent", "shares/NAME.share", "--mandate", mandate)
        self.process.wait(60)
        self.kill()
        self.start(peers=peers)

    def wait_until_serving(self) -> None:
        wait_until(f"node {self.number} serves", lambda: self.is_serving("claviger.v1.Crypto"))

    def run_as_custodians(self, *words: str, names: Sequence[str] = CUSTODIANS[:2]) -> None:
        for name in names:
            own_words = (word.replace("NAME", name) for word in (*words, "--private-file", "NAME.custodian"))
            run("claviger", *own_words, env=self.variables(name), cwd=self.cluster.folder)

    def run_as_app(self, *words: object) -> None:
        """For commands that print no JSON."""
        run("claviger", *words, env=self.variables())

    def inspect(self, *words: str) -> subprocess.CompletedProcess:
        """For commands whose exit status reports the cluster's state."""
        variables = dict(PATH=os.environ["PATH"]) | self.variables("me")
        return subprocess.run(["claviger", *words], env=variables, capture_output=True, text=True, timeout=180)

    def read_status(self) -> dict:
        status = json.loads(self.inspect("operator", "status", "--output", "json").stdout).get("cluster")
        assert status, "the node knows no cluster"
        return status

    def manage_key(self, *words: object) -> dict:
        """Runs `claviger key` as the administrator, and returns the key."""
        return self.admin("key", *words)["key"]

    def create_key(self, algorithm: str = P256, *flags: object) -> dict:
        return self.manage_key("create", new_key_name(), "--algorithm", algorithm, "--protection", "hsm", *flags)

    def create_aes_key(self, name: str | None = None) -> dict:
        key = self.manage_key("create", name or new_key_name(), "--protection", "hsm")
        return self.manage_key("confirm-backup", key["name"], "--version", 1)

    def encrypt(self, name: str) -> bytes:
        """Encrypts DATA."""
        return BytesValue.FromString(self.start_call("Encrypt", name).result()).value

    def try_decrypt(self, name: str, ciphertext: bytes) -> str:
        call = self.start_call("Decrypt", name, data=ciphertext)
        assert call.exception() or BytesValue.FromString(call.result()).value == DATA
        return read_reason(call)

    def start_call(self, rpc: str, name: str, seconds: float = 60, data: bytes = DATA) -> grpc.Future:
        """Calls Sign, Encrypt or Decrypt once, without retries."""
        return self.channel.unary_unary(f"/claviger.v1.Crypto/{rpc}").future(encode_fields(name.encode(), data), timeout=seconds)

    def try_sign(self, name: str) -> str:
        return read_reason(self.start_call("Sign", name))

    def check_signature(self, name: str, *flags: object, openssl: str = "-digest sha256") -> int:
        """Signs, verifies with OpenSSL, and returns the version that signed."""
        signature = self.cluster.folder / "signature"
        version = self.app("sign", "--key", name, self.cluster.data_file, "--out", signature, *flags)["version"]
        self.cluster.verify(self.app("key", "public", name, "--version", version)["pem"], signature.read_bytes(), openssl)
        return version

    def is_serving(self, service: str) -> bool:
        try:
            return self.channel.unary_unary("/grpc.health.v1.Health/Check")(encode_fields(service.encode()), timeout=60) == b"\x08\x01"
        except grpc.RpcError as error:
            raise AssertionError(error) from None

    def read_health(self, hsm: bool) -> list[bool]:
        """The answers of the checks of gRPC, Transit and the AWS API."""
        get = lambda url, **options: requests.get(url + "?hsm=true" * hsm, verify=self.ca, timeout=60, **options).status_code
        statuses = get(f"{self.url}/v1/sys/health", cert=(self.cert, self.key)), get(f"{self.aws_url}/health")
        assert set(statuses) <= {200, 503}
        return [self.is_serving("claviger.hsm" if hsm else "claviger.v1.Crypto"), *(status == 200 for status in statuses)]

    def read_metric(self, name: str) -> float | None:
        found = re.search(rf"^claviger_{name} (\S+)", requests.get(f"http://{self.metrics_address}/metrics", timeout=60).text, re.M)
        return found and float(found[1])

    def read_reports(self) -> dict:
        """What the commands say about missing key versions."""
        run_for_json = lambda *words: json.loads(self.inspect(*words, "--output", "json").stdout)
        lines = {line["id"]: line["status"] for line in run_for_json("report")["lines"]}
        assert lines["hsm_backup"] == "not_from_here"
        find_nodes = lambda text: re.findall(r"The HSM of node (\d) lacks 1 key version\b", text)
        return dict(
            members=[member["hsm_keys_missing"] for member in self.read_status()["nodes"]],
            status=find_nodes(self.inspect("operator", "status").stdout),
            doctor=find_nodes(" ".join(one["message"] for one in run_for_json("doctor")["findings"] if one["check"] == "nodes")),
            report=lines["hsm_keys"],
        )

    def wait_for_missing_versions(self, count: int) -> None:
        wait_until(f"node {self.number} lacks {count} versions", lambda: self.read_metric("hsm_keys_missing") == count)


class HsmCluster:
    """`with HsmCluster(folder) as cluster` ends all nodes afterwards. The program `app` may use every key of the tenant `default`."""

    def __init__(self, folder: Path):
        self.folder, self.cleanup = folder, contextlib.ExitStack()
        self.nodes: list[Member] = []
        self.token = Token(folder / "token")
        # More settings under [hsm].
        self.hsm_settings = ['key = "root"']
        self.device_folder = folder / "device"
        self.device_folder.mkdir()
        self.data_file = folder / "data"
        self.data_file.write_bytes(DATA)
        write_private(folder / "hsm.pin", PIN.encode())
        run("claviger", "cert", "create-ca", "--out", folder / "callers", "--algorithm", "p256")
        run("claviger", "cert", "create-ca", "--out", folder / "peers")
        self.issue(folder / "me", "operator", "me")
        self.issue(folder / "app", "service", "app")
        for name in CUSTODIANS:
            self.issue(folder / name, "custodian", name)
            run("claviger", "custodian", "keygen", "--name", f"spiffe://{DOMAIN}/claviger/custodian/{name}", "--out", folder)

    def __enter__(self) -> "HsmCluster":
        return self

    def __exit__(self, *_: object) -> None:
        self.cleanup.close()
        assert not [log for log in self.folder.glob("node*/log") if "panicked" in log.read_text()]

    def start(self, tokens: list[Token | None] | None = None, devices: tuple[str | None, ...] = (None, None, None)) -> list[Member]:
        """By default, three nodes share `token`."""
        self.nodes = [Member(self, number, *hsm) for number, hsm in enumerate(zip(tokens or [self.token] * 3, devices), 1)]
        return self.start_and_initialize()

    def initialize(self) -> None:
        """The nodes are sealed afterwards."""
        for node in self.nodes:
            node.start()
        first, custodians = self.nodes[0], (f"--custodian={self.folder}/{name}.custodian.pub" for name in CUSTODIANS)
        first.admin(
            "operator", "init", "--threshold=2", "--few-spares", "--unproven-shares", "--no-approvals", *custodians,
            f"--administrator={ADMINISTRATOR}", f"--out={self.folder}/shares", "--addr", self.addresses(),
        )

    def start_and_initialize(self, feature_level: int = 9) -> list[Member]:
        self.initialize()
        first = self.nodes[0]
        first.run_as_custodians("custodian", "offer", "shares/NAME.share")
        for node in self.nodes:
            node.wait_until_serving()
        wait_until("the feature level rises", lambda: first.read_status()["feature_level"] >= feature_level)
        first.admin("role", "grant", APP, f"{KEYS}/*=encrypt,decrypt,sign,verify,manage")
        for node in self.nodes:
            wait_until("the node has logged in to its token", lambda: not node.token or node.is_serving("claviger.hsm"))
        return self.nodes

    def addresses(self) -> str:
        return ",".join(node.address for node in self.nodes)

    def issue(self, prefix: Path, kind: str, name: object, *flags: object, authority: str = "callers") -> None:
        run("claviger", "cert", "issue", "--ca", self.folder / authority, "--out", prefix, "--domain", DOMAIN, "--kind", kind, "--name", name, *flags)

    def build_device(self) -> Path:
        if not (module := self.folder / "device.so").exists():
            run("cc", "-shared", "-fPIC", "-o", module, TOP / "node/pkcs11/tests/device.c", "-ldl")
        return module

    def verify(self, public_key: str, signature: bytes, options: str = "-digest sha256") -> None:
        """Verifies a signature of DATA with OpenSSL."""
        (self.folder / "public.pem").write_text(public_key)
        (self.folder / "signature").write_bytes(signature)
        run(*f"openssl pkeyutl -verify -pubin -inkey public.pem -rawin -in data -sigfile signature {options}".split(), cwd=self.folder)


def new_key_name() -> str:
    return f"{KEYS}/k{os.urandom(6).hex()}"
