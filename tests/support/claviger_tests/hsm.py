"""Clusters whose nodes have PKCS #11 tokens, and calls that use keys in these tokens."""

import json
import re
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
from claviger_tests.cluster import SLOW_ELECTIONS, Cluster, Member
from claviger_tests.names import DATA, P256, new_key_name
from claviger_tests.node import Json, Settings, read_reason
from claviger_tests.programs import TOP, run, try_run, write_private
from claviger_tests.softhsm import LABEL, PIN, SOFTHSM, Token
from claviger_tests.wait import wait_until

HSM_AWAY = "UNAVAILABLE hsm_away"


def get_object_id(key: Json, version: int = 1) -> str:
    return key["hsm_objects"][version - 1]["id"]


class HsmMember(Member):
    cluster: "HsmCluster"

    def __init__(self, cluster: "HsmCluster", number: int, token: Token | None, device: str | None = None):
        """`device`: a behaviour of node/hsm/tests/device.c. Without `token`, the node has no HSM."""
        super().__init__(cluster, number)
        self.token = token
        self.device = device
        self.hang_file = self.folder / "hang"

    def list_settings(self, peers: Sequence[Member]) -> Settings:
        settings = super().list_settings(peers)
        if not self.token:
            return settings

        module = self.cluster.build_device() if self.device else self.token.module
        return settings | {"hsm.module": module, "hsm.token": LABEL, "hsm.pin_file": "../hsm.pin"} | self.cluster.hsm_settings

    def configure(self, peers: Sequence[Member]) -> None:
        super().configure(peers)
        if self.token and "hsm.key" in self.cluster.hsm_settings and self.token.is_empty():
            run(*self.program(), "hsm-key", "--config", self.config_file, env=self.program_variables())

    def program(self) -> tuple[object, ...]:
        return *(self.token.launcher if self.token else ()), *super().program()

    def program_variables(self) -> dict[str, str]:
        if not self.token:
            return {}
        return self.token.variables | dict(
            CLAVIGER_TEST_SOFTHSM=SOFTHSM, CLAVIGER_TEST_DEVICE=self.device or "", CLAVIGER_TEST_HANG_FILE=str(self.hang_file),
            CLAVIGER_TEST_DEVICE_FOLDER=str(self.cluster.device_folder),
        )

    def check_hsm(self, *flags: object) -> subprocess.CompletedProcess[str]:
        return try_run(*self.program(), "check", "--config", self.config_file, "--hsm", *flags, env=self.program_variables())

    def wait_for_token(self) -> None:
        wait_until("the node has logged in to its token", lambda: not self.token or self.is_serving("claviger.hsm"))

    def attach(self, name: str, id: str, *flags: object, algorithm: str = P256) -> Json:
        return self.admin("key", "attach", name, "--hsm-id", id, "--algorithm", algorithm, *flags)

    def create_key(self, algorithm: str = P256, *flags: object) -> Json:
        return self.manage_key("create", new_key_name(), "--algorithm", algorithm, "--protection", "hsm", *flags)

    def create_aes_key(self, name: str | None = None) -> Json:
        key = self.manage_key("create", name or new_key_name(), "--protection", "hsm")
        return self.manage_key("confirm-backup", key["name"], "--version", 1)

    def try_sign(self, name: str) -> str:
        return read_reason(self.start_call("Sign", name))

    def check_signature(self, name: str, *flags: object, openssl: str = "-digest sha256") -> int:
        """Signs, verifies with OpenSSL, and returns the version that signed."""
        signature = self.cluster.folder / "signature"
        version = self.app("sign", "--key", name, self.cluster.data_file, "--out", signature, *flags)["version"]
        self.cluster.verify(self.app("key", "public", name, "--version", version)["pem"], signature.read_bytes(), openssl)
        return version

    def read_health(self, hsm: bool) -> list[bool]:
        """The answers of the checks of gRPC, Transit and the AWS API."""
        # The environment of tests/libraries lacks this package.
        import requests

        get = lambda url, **options: requests.get(url + "?hsm=true" * hsm, verify=self.ca, timeout=60, **options).status_code
        statuses = get(f"{self.url}/v1/sys/health", cert=(self.cert, self.key)), get(f"{self.aws_url}/health")
        assert set(statuses) <= {200, 503}
        return [self.is_serving("claviger.hsm" if hsm else "claviger.v1.Crypto"), *(status == 200 for status in statuses)]

    def read_reports(self) -> Json:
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


class HsmCluster(Cluster):
    nodes: list[HsmMember]  # type: ignore[assignment]

    def __init__(self, folder: Path):
        super().__init__(folder, SLOW_ELECTIONS)
        self.token = Token(folder / "token")
        # For the nodes that have a token.
        self.hsm_settings: Settings = {"hsm.key": "root"}
        write_private(folder / "hsm.pin", PIN.encode())

        # device.c reads its habits here, and counts its calls.
        self.device_folder = folder / "device"
        self.device_folder.mkdir()
        self.data_file = folder / "data"
        self.data_file.write_bytes(DATA)

    def start_with_tokens(self, tokens: Sequence[Token | None] = (), devices: Sequence[str | None] = (None, None, None)) -> list[HsmMember]:
        """One node for each pair of a token and a device. By default, three nodes share `token`."""
        pairs = zip(tokens or [self.token] * 3, devices)
        self.start([HsmMember(self, number, token, device) for number, (token, device) in enumerate(pairs, 1)])

        for node in self.nodes:
            node.wait_for_token()
        return self.nodes

    def set_habit(self, name: str, value: object = "") -> Path:
        """Deleting the returned file ends the habit."""
        path = self.device_folder / name
        path.write_text(str(value))
        return path

    def count_device_events(self, kind: str) -> int:
        return (self.device_folder / kind).stat().st_size

    def build_device(self) -> Path:
        if not (module := self.folder / "device.so").exists():
            run("cc", "-std=gnu23", "-shared", "-fPIC", "-o", module, TOP / "node/hsm/tests/device.c", "-ldl")
        return module

    def verify(self, public_key: str, signature: bytes, options: str = "-digest sha256") -> None:
        """Verifies a signature of DATA with OpenSSL."""
        (self.folder / "public.pem").write_text(public_key)
        (self.folder / "signature").write_bytes(signature)
        run(*f"openssl pkeyutl -verify -pubin -inkey public.pem -rawin -in data -sigfile signature {options}".split(), cwd=self.folder)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[HsmCluster]:
    """The test starts its nodes."""
    with HsmCluster(tmp_path) as one:
        yield one
