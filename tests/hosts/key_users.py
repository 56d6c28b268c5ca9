"""Programs that use a key through each protocol, and ask the next node if one does not answer."""

import base64
import hashlib
import hmac
import http.client
import json
import socket
import ssl
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path

from claviger_tests.hosts.fixtures import PROGRAMS
from claviger_tests.ttlv import exchange, message
from kmip.core.enums import Operation

TRANSIT_PORT, AWS_PORT, KMIP_PORT = 8200, 8444, 5696
TIMEOUT_SECONDS = 10
PLAINTEXT = b"order 4711"
ENCODED_PLAINTEXT = base64.b64encode(PLAINTEXT).decode()


def sign_for_aws(access_key: dict, headers: dict[str, str], body: bytes) -> str:
    """AWS's own libraries run only where they can reach nothing but loopback."""
    names = ";".join(sorted(headers))
    lines = "".join(f"{name}:{headers[name]}\n" for name in sorted(headers))
    request = f"POST\n/\n\n{lines}\n{names}\n{hashlib.sha256(body).hexdigest()}"
    scope = [headers["x-amz-date"][:8], "eu-west-1", "kms", "aws4_request"]
    text = f"AWS4-HMAC-SHA256\n{headers['x-amz-date']}\n{'/'.join(scope)}\n{hashlib.sha256(request.encode()).hexdigest()}"

    key = f"AWS4{access_key['secret']}".encode()
    for part in *scope, text:
        key = hmac.digest(key, part.encode(), "sha256")
    return f"AWS4-HMAC-SHA256 Credential={access_key['id']}/{'/'.join(scope)}, SignedHeaders={names}, Signature={key.hex()}"


class Programs:
    """Each use returns a function that checks later that its result is still good."""

    def __init__(self, folder: Path, hosts: list[str], access_key: dict, object_id: str):
        self.folder, self.hosts, self.access_key, self.object_id = folder, hosts, access_key, object_id
        self.anonymous = ssl.create_default_context(cafile=folder / "ca.crt")
        self.certified = ssl.create_default_context(cafile=folder / "ca.crt")
        self.certified.load_cert_chain(folder / "tls.crt", folder / "tls.key")

        self.checks: dict[str, list[Callable[[], bool]]] = {}
        self.failures: list[str] = []
        self._stops = threading.Event()
        self._threads = [threading.Thread(target=self._repeat, args=(use,)) for use in (self.grpc, self.transit, self.aws, self.kmip)]

    def __enter__(self) -> "Programs":
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stops.set()
        for thread in self._threads:
            thread.join()

    def count_rounds(self) -> int:
        """How often the slowest program has used its key."""
        return min(map(len, self.checks.values())) if len(self.checks) == len(self._threads) else 0

    def grpc(self) -> Callable[[], bool]:
        def claviger(verb: str, data: bytes) -> bytes:
            command = PROGRAMS / "claviger", verb, "--key", "orders", "--config", self.folder / "config-south.toml"
            done = subprocess.run(command, input=data, capture_output=True)
            assert done.returncode == 0, done.stderr
            return done.stdout

        ciphertext = claviger("encrypt", PLAINTEXT)
        return lambda: claviger("decrypt", ciphertext) == PLAINTEXT

    def transit(self) -> Callable[[], bool]:
        def call(verb: str, **fields: str) -> dict:
            body = json.dumps(fields).encode()
            return self._ask_nodes(lambda host: self._post(host, TRANSIT_PORT, self.certified, f"/v1/default/{verb}/orders", body, {}))["data"]

        ciphertext = call("encrypt", plaintext=ENCODED_PLAINTEXT)["ciphertext"]
        return lambda: call("decrypt", ciphertext=ciphertext)["plaintext"] == ENCODED_PLAINTEXT

    def aws(self) -> Callable[[], bool]:
        def call(host: str, action: str, **fields: str) -> dict:
            body = json.dumps(fields).encode()
            date = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
            headers = {"host": host, "content-type": "application/x-amz-json-1.1", "x-amz-date": date, "x-amz-target": f"TrentService.{action}"}
            return self._post(host, AWS_PORT, self.anonymous, "/", body, headers | {"authorization": sign_for_aws(self.access_key, headers, body)})

        blob = self._ask_nodes(lambda host: call(host, "Encrypt", KeyId="orders", Plaintext=ENCODED_PLAINTEXT))["CiphertextBlob"]
        return lambda: self._ask_nodes(lambda host: call(host, "Decrypt", CiphertextBlob=blob))["Plaintext"] == ENCODED_PLAINTEXT

    def kmip(self) -> Callable[[], bool]:
        def get(host: str) -> dict:
            with self.certified.wrap_socket(socket.create_connection((host, KMIP_PORT), TIMEOUT_SECONDS), server_hostname=host) as connection:
                try:
                    response = exchange(connection, message((Operation.GET, dict(unique_identifier=self.object_id))))
                except AssertionError as error:
                    raise ConnectionError("the node has closed the connection") from error
            if response.reasons:
                raise ConnectionError(response)
            return dict(material=response.key_material)

        first = self._ask_nodes(get)
        return lambda: self._ask_nodes(get) == first

    def _post(self, host: str, port: int, tls: ssl.SSLContext, path: str, body: bytes, headers: dict[str, str]) -> dict:
        connection = http.client.HTTPSConnection(host, port, timeout=TIMEOUT_SECONDS, context=tls)
        connection.request("POST", path, body, headers)
        with connection.getresponse() as response:
            status, text = response.status, response.read()
        connection.close()

        if status >= 500:
            raise ConnectionError(text)
        assert status == 200, text
        return json.loads(text)

    def _ask_nodes(self, call: Callable[[str], dict]) -> dict:
        """Asks each node only once."""
        errors = []
        for host in self.hosts:
            try:
                return call(host)
            except OSError as error:
                errors.append(f"{host}: {error}")
        raise AssertionError(errors)

    def _repeat(self, use: Callable[[], Callable[[], bool]]) -> None:
        while not self._stops.wait(0.5):
            try:
                self.checks.setdefault(use.__name__, []).append(use())
            except AssertionError as error:
                self.failures.append(f"{time.strftime('%X')} {use.__name__}: {error}")
