"""What a test can do with any node: run `claviger` against it, connect to its ports, and read its metrics."""

import json
import re
import socket
import ssl
import subprocess
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc
import pytest
from claviger_tests.names import APP
from claviger_tests.network import free_port
from claviger_tests.programs import run, try_run
from claviger_tests.wait import WAIT_SECONDS
from google.rpc.error_details_pb2 import ErrorInfo
from google.rpc.status_pb2 import Status

Json = dict[str, Any]
# Settings of clavigerd by their dotted names, such as "kmip.tls12".
Settings = dict[str, object]


def format_config(settings: Settings) -> str:
    """The text of a configuration file. None leaves a setting out."""
    return "".join(f"{name} = {json.dumps(value, default=str)}\n" for name, value in settings.items() if value is not None)


def refusal(command: Callable[..., object], *words: object) -> str:
    """The error of a command such as `node.admin` that must fail, as `reason: message`."""
    with pytest.raises(AssertionError) as raised:
        command(*words)

    error = json.loads(re.findall(r'^\{"error".*', str(raised.value), re.M)[0])["error"]
    return f"{error['reason']}: {error['message']}"


def read_reason(call: grpc.Call) -> str:
    """Returns `ok`, or the code and the reason. The command line does not print every reason."""
    if call.code() == grpc.StatusCode.OK:
        return "ok"

    trailers: Json = dict(call.trailing_metadata())
    status = Status.FromString(trailers.get("grpc-status-details-bin", b""))
    info = ErrorInfo()
    assert any(detail.Unpack(info) for detail in status.details), call
    assert (status.code, status.message) == (call.code().value[0], call.details())
    return f"{call.code().name} {info.reason.lower()}"


class Node:
    """One node on loopback. A caller `who` is a certificate in the folder `tls`: `me` is the administrator, and `app` is the program APP."""

    certificate_suffix = "crt"

    def __init__(self, folder: Path, tls: Path, ca: Path):
        self.folder = folder
        self.log = folder / "node.log"
        self.tls = tls
        self.ca = str(ca)
        self.cert, self.key = self.certificate("app")

        # The ports.
        self.grpc, self.kmip, self.transit, self.metrics = (free_port() for _ in range(4))
        self.token_grpc, self.token_transit, self.token_aws = (free_port() for _ in range(3))

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.grpc}"

    @property
    def url(self) -> str:
        """Of the Transit API for callers with a certificate."""
        return f"https://127.0.0.1:{self.transit}"

    @property
    def token_address(self) -> str:
        return f"127.0.0.1:{self.token_grpc}"

    @property
    def token_url(self) -> str:
        return f"https://127.0.0.1:{self.token_transit}"

    @property
    def aws_url(self) -> str:
        return f"https://127.0.0.1:{self.token_aws}"

    def certificate(self, who: str) -> tuple[str, str]:
        """The paths of the certificate and its key."""
        return f"{self.tls}/{who}.{self.certificate_suffix}", f"{self.tls}/{who}.key"

    def variables(self, who: str = "app") -> dict[str, str]:
        """With these, `claviger` and the libraries call this node alone."""
        cert, key = self.certificate(who)
        return dict(HOME=str(self.folder), CLAVIGER_ADDR=self.address, CLAVIGER_CA=self.ca, CLAVIGER_CERT=cert, CLAVIGER_KEY_FILE=key)

    def admin(self, *words: object) -> Json:
        return json.loads(run("claviger", *words, "--output", "json", env=self.variables("me")))

    def app(self, *words: object) -> Json:
        return json.loads(run("claviger", *words, "--output", "json", env=self.variables("app")))

    def run_as_app(self, *words: object) -> None:
        """For commands that print no JSON."""
        run("claviger", *words, env=self.variables("app"))

    def inspect(self, *words: object) -> subprocess.CompletedProcess[str]:
        """For the administrator's commands whose exit status reports the cluster's state."""
        return try_run("claviger", *words, env=self.variables("me"))

    def read_status(self) -> Json:
        status = json.loads(self.inspect("operator", "status", "--output", "json").stdout).get("cluster")
        assert status, "the node knows no cluster"
        return status

    def manage_key(self, *words: object) -> Json:
        """Runs `claviger key` as the administrator, and returns the key."""
        return self.admin("key", *words)["key"]

    def audit(self, *words: object) -> str:
        return run("claviger", "audit", "search", *words, env=self.variables("me"))

    def access_key(self, identity: str = APP, *flags: object) -> Json:
        """With `id`, `secret`, `token`, `key_hash` and `aws_account`."""
        return self.admin("credential", "create", identity, *flags)

    def allow_objects(self, *rights: str) -> None:
        self.admin("role", "set", APP, *(word for right in rights for word in ("--objects", right)))

    def connect(self, port: int, who: str | None = "app", newest: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3) -> ssl.SSLSocket:
        context = ssl.create_default_context(cafile=self.ca)
        context.maximum_version = newest
        if who:
            context.load_cert_chain(*self.certificate(who))
        return context.wrap_socket(socket.create_connection(("127.0.0.1", port), 20), server_hostname="127.0.0.1")

    def open_channel(self, who: str = "app") -> grpc.Channel:
        """With a connection of its own."""
        ca, cert, key = (Path(file).read_bytes() for file in (self.ca, *self.certificate(who)))
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.enable_http_proxy", 0)]
        return grpc.secure_channel(self.address, grpc.ssl_channel_credentials(ca, key, cert), options)

    def read_metrics(self) -> dict[str, float]:
        """By series, such as `requests_in_flight{listener="clients"}`, without the prefix `claviger_`."""
        with urllib.request.urlopen(f"http://127.0.0.1:{self.metrics}/metrics", timeout=WAIT_SECONDS) as page:
            return {series: float(value) for series, value in re.findall(r"^claviger_(.*) (\S+)$", page.read().decode(), re.M)}

    def read_metric(self, series: str) -> float | None:
        return self.read_metrics().get(series)

    def check_no_panic(self) -> None:
        assert not self.log.exists() or "panicked" not in self.log.read_text()
