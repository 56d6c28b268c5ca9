"""The clients without our library, for the workload `availability`: `clients.py FOLDER HOST PLAINTEXT`.

Each names the nodes of its own region. grpcio has the options of the manual's example. The Transit and KMIP clients stay with
one node, and go to the next after an error or a timeout, as products with a list of servers do.
"""

import base64
import json
import pathlib
import ssl
import struct
import sys
import tempfile
import time
from collections.abc import Callable

import grpc

from history import NETWORK_ERRORS, REPOSITORY, Json, Run, describe, request

sys.path.insert(0, str(REPOSITORY / "client" / "python"))
import example  # noqa: E402

GRPC_PERIOD_SECONDS = 0.3
PROTOCOL_PERIOD_SECONDS = 0.5

# KMIP 1.2, section 9.1: the tags without their prefix 0x4200, the item types, and two enumeration values.
REQUEST_MESSAGE, REQUEST_HEADER, PROTOCOL_VERSION, MAJOR, MINOR, BATCH_COUNT = 0x78, 0x77, 0x69, 0x6A, 0x6B, 0x0D
BATCH_ITEM, OPERATION, REQUEST_PAYLOAD, UNIQUE_IDENTIFIER, RESULT_STATUS = 0x0F, 0x5C, 0x79, 0x94, 0x7F
STRUCTURE, INTEGER, ENUMERATION, TEXT = 1, 2, 5, 7
GET, SUCCESS = 0x0A, 0


class CallFailed(Exception):
    """The node answered with an error."""


def encode(tag: int, item_type: int, value: bytes | int) -> bytes:
    """One item of KMIP's encoding: tag, type, length, value, padding."""
    data = struct.pack(">I", value) if isinstance(value, int) else value
    return struct.pack(">II", (0x420000 | tag) << 8 | item_type, len(data)) + data + bytes(-len(data) % 8)


class Clients:
    def __init__(self, run: Run, host: str, plaintext: bytes) -> None:
        self.run, self.host, self.plaintext = run, host, plaintext
        region = next(client["region"] for client in run.settings["clients"] if client["name"] == host)
        self.nodes = [node for node in run.nodes if node["host"]["region"] == region]
        self.key_user, self.object_user = run.settings["services"]

    def record(self, call: Json, send: Callable[[], Json]) -> bool:
        """Makes one call and records it. True if it succeeded."""
        call = {**call, "host": self.host, "began": time.monotonic_ns()}
        try:
            call.update(send(), outcome="ok")
        except grpc.RpcError as error:
            call.update(outcome="failed", reason=f"{error.code().name}: {error.details()}"[:120])
        except (CallFailed, *NETWORK_ERRORS) as error:
            call.update(outcome="failed", reason=describe(error))
        self.run.append("calls.jsonl", call)
        return call["outcome"] == "ok"

    def call_with_failover(self, call: Json, send: Callable[[Json], Json]) -> None:
        """In each period, tries the nodes in turn until one answers."""
        index = 0
        for _ in self.run.pace(PROTOCOL_PERIOD_SECONDS):
            for _ in self.nodes:
                node = self.nodes[index]
                if self.record({**call, "node": node["id"]}, lambda: send(node)):
                    break
                index = (index + 1) % len(self.nodes)

    def encrypt_with_grpcio(self) -> None:
        with tempfile.TemporaryDirectory() as stubs:
            example.generate(stubs)
            from claviger.v1 import common_pb2, crypto_pb2, crypto_pb2_grpc

        files = [self.run.settings["ca"], self.key_user["key"], self.key_user["cert"]]
        credentials = grpc.ssl_channel_credentials(*(pathlib.Path(file).read_bytes() for file in files))
        # The run has no DNS. This target and this option stand for one name with all addresses.
        target = "ipv4:" + ",".join(f"{node['host']['ip']}:{self.run.ports['grpc']}" for node in self.nodes)
        options = [*example.OPTIONS, ("grpc.ssl_target_name_override", self.run.settings["server_name"])]
        stub = crypto_pb2_grpc.CryptoStub(grpc.secure_channel(target, credentials, options))
        revision = 0

        def encrypt() -> Json:
            nonlocal revision
            read = common_pb2.ReadOptions(min_revision=revision)
            message = crypto_pb2.EncryptRequest(name="tenants/default/keys/grpcio", plaintext=self.plaintext, read=read)
            response = stub.Encrypt(message, timeout=example.CALL_SECONDS)
            revision = max(revision, response.revision)
            return {"revision": response.revision, "version": response.version, "ciphertext": response.ciphertext.hex()}

        for _ in self.run.pace(GRPC_PERIOD_SECONDS):
            self.record({"client": "grpcio", "operation": "Encrypt", "key": "grpcio"}, encrypt)

    def encrypt_with_transit(self) -> None:
        context = self.run.tls_context(self.key_user)
        connections = {node["id"]: self.run.connect_transit(node, context) for node in self.nodes}
        body = json.dumps({"plaintext": base64.b64encode(self.plaintext).decode()})

        def encrypt(node: Json) -> Json:
            connection = connections[node["id"]]
            status, text = request(connection, "/v1/default/encrypt/transit", body)
            if status != 200:
                connection.close()
                raise CallFailed(f"{status} {text}")
            # vault:v1:BASE64
            return {"ciphertext": base64.b64decode(json.loads(text)["data"]["ciphertext"].split(":")[2]).hex()}

        self.call_with_failover({"client": "transit", "operation": "Encrypt", "key": "transit"}, encrypt)

    def fetch_key_with_kmip(self) -> None:
        context = self.run.tls_context(self.object_user)
        object_id = (self.run.folder / "kmip-object-id").read_text()
        version = encode(PROTOCOL_VERSION, STRUCTURE, encode(MAJOR, INTEGER, 1) + encode(MINOR, INTEGER, 2))
        header = encode(REQUEST_HEADER, STRUCTURE, version + encode(BATCH_COUNT, INTEGER, 1))
        payload = encode(REQUEST_PAYLOAD, STRUCTURE, encode(UNIQUE_IDENTIFIER, TEXT, object_id.encode()))
        item = encode(BATCH_ITEM, STRUCTURE, encode(OPERATION, ENUMERATION, GET) + payload)
        message = encode(REQUEST_MESSAGE, STRUCTURE, header + item)
        kept: list[ssl.SSLSocket] = []

        def fetch(node: Json) -> Json:
            # Only a call that succeeds puts its connection back.
            connection = kept.pop() if kept else self.run.connect_kmip(node, context)
            connection.sendall(message)
            with connection.makefile("rb") as reader:
                response = reader.read(int.from_bytes(reader.read(8)[4:], "big"))
            if encode(RESULT_STATUS, ENUMERATION, SUCCESS) not in response:
                raise CallFailed("the operation failed" if response else "the node closed the connection")
            kept.append(connection)
            return {}

        self.call_with_failover({"client": "kmip", "operation": "ExportObject", "key": object_id}, fetch)


def main() -> None:
    run = Run()
    clients = Clients(run, sys.argv[2], sys.argv[3].encode())
    run.run_until_stdin_closes([clients.encrypt_with_grpcio, clients.encrypt_with_transit, clients.fetch_key_with_kmip])


if __name__ == "__main__":
    main()
