"""One kind of connection for each protocol and each way to log in. Each yields a function that encrypts and decrypts once.

The AWS and Google requests are written by hand, because cloud SDKs may run only where loopback is the only network.
"""

import contextlib
import hashlib
import hmac
import http.client
import json
import os
import random
import socket
import ssl
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import claviger
import grpc
from claviger_tests import b64
from claviger_tests.ttlv import exchange, message
from kmip.core import enums
from kmip.core.enums import Operation
from soak_cluster import JWT_SUBJECT, KEYS, PORTS, SoakCluster

RoundTrip = Callable[[], None]
TIMEOUT_SECONDS = 30
GCM = dict(block_cipher_mode=enums.BlockCipherMode.GCM)


def name_host(node: int) -> str:
    return f"claviger-{node}.example.org"


def draw_plaintext() -> bytes:
    return os.urandom(random.choice([16, 32, 1000, 4000]))


def post(connection: http.client.HTTPSConnection, path: str, body: str, headers: dict[str, str]) -> dict:
    connection.request("POST", path, body, headers)
    response = connection.getresponse()
    text = response.read()

    assert response.status == 200, text[:300]
    return json.loads(text)


def encode_field(number: int, value: bytes) -> bytes:
    """A protobuf field of up to 16 KiB."""
    return bytes([number << 3 | 2, len(value) & 0x7F | 0x80, len(value) >> 7]) + value


def decode_field(number: int, fields: bytes) -> bytes:
    """The field, if only other fields of bytes or text come before it."""
    while True:
        is_long = fields[1] >= 0x80
        start = 3 if is_long else 2
        end = start + (fields[1] & 0x7F | fields[2] << 7 if is_long else fields[1])

        if fields[0] >> 3 == number:
            return fields[start:end]
        fields = fields[end:]


class Connections:
    def __init__(self, cluster: SoakCluster):
        self.cluster = cluster
        self.access_key = cluster.token_file.read_text().strip()
        _, self.access_key_id, self.secret = self.access_key.split("_")

        self.tls = ssl.create_default_context(cafile=cluster.ca)
        self.tls_with_certificate = ssl.create_default_context(cafile=cluster.ca)
        self.tls_with_certificate.load_cert_chain(cluster.cert, cluster.key)

        self.kmip_key = self._create_kmip_key()

    def list_kinds(self) -> list[Callable[[int], contextlib.AbstractContextManager[RoundTrip]]]:
        return [self.grpc_certificate, self.grpc_token, self.google, self.transit, self.transit_approle, self.transit_jwt, self.aws, self.kmip]

    def open_channel(self, node: int) -> grpc.Channel:
        files = self.cluster.ca, self.cluster.key, self.cluster.cert
        tls = grpc.ssl_channel_credentials(*(file.read_bytes() for file in files))

        # Otherwise all channels to one node would share a connection.
        return grpc.secure_channel(f"{name_host(node)}:{PORTS['grpc']}", tls, [("grpc.use_local_subchannel_pool", 1)])

    @contextlib.contextmanager
    def grpc_certificate(self, node: int) -> Iterator[RoundTrip]:
        with self._open_client(node, "grpc", cert=self.cluster.cert, key_file=self.cluster.key) as client:
            yield lambda: self._use_grpc(client)

    @contextlib.contextmanager
    def grpc_token(self, node: int) -> Iterator[RoundTrip]:
        with self._open_client(node, "token_grpc", token_file=self.cluster.token_file) as client:
            yield lambda: self._use_grpc(client)

    def _open_client(self, node: int, port: str, **identity: Path) -> claviger.Client:
        return claviger.Client(claviger.Config(addr=f"{name_host(node)}:{PORTS[port]}", ca=self.cluster.ca, **identity))

    def _use_grpc(self, client: claviger.Client) -> None:
        key = random.choice(KEYS)
        plaintext = draw_plaintext()
        context = dict(row=os.urandom(8).hex())

        (encrypted, _) = client.encrypt_batch([claviger.Item(key, plaintext, context)] * 2)
        assert client.decrypt(key, encrypted.ciphertext, context) == plaintext

    @contextlib.contextmanager
    def google(self, node: int) -> Iterator[RoundTrip]:
        def call(method: str, key: str, data: bytes) -> bytes:
            name = f"projects/default/locations/global/keyRings/default/cryptoKeys/{key}".encode()
            send = channel.unary_unary(f"/google.cloud.kms.v1.KeyManagementService/{method}")
            return send(encode_field(1, name) + encode_field(2, data), timeout=TIMEOUT_SECONDS)

        def round_trip() -> None:
            key = random.choice(KEYS)
            plaintext = draw_plaintext()
            ciphertext = decode_field(2, call("Encrypt", key, plaintext))
            assert decode_field(1, call("Decrypt", key, ciphertext)) == plaintext

        with self.open_channel(node) as channel:
            yield round_trip

    def _open_https(self, node: int, port: str, tls: ssl.SSLContext) -> contextlib.closing[http.client.HTTPSConnection]:
        return contextlib.closing(http.client.HTTPSConnection(name_host(node), PORTS[port], context=tls, timeout=TIMEOUT_SECONDS))

    @contextlib.contextmanager
    def transit(self, node: int) -> Iterator[RoundTrip]:
        with self._open_https(node, "transit", self.tls_with_certificate) as connection:
            yield lambda: self._use_transit(connection, {})

    @contextlib.contextmanager
    def transit_approle(self, node: int) -> Iterator[RoundTrip]:
        with self._open_https(node, "token_transit", self.tls) as connection:
            yield lambda: self._log_in_and_use_transit(connection, "approle", role_id=self.access_key_id, secret_id=self.secret)

    @contextlib.contextmanager
    def transit_jwt(self, node: int) -> Iterator[RoundTrip]:
        with self._open_https(node, "token_transit", self.tls) as connection:
            sign = lambda: self.cluster.issuer.sign(sub=JWT_SUBJECT, jti=os.urandom(8).hex())
            yield lambda: self._log_in_and_use_transit(connection, "jwt", role="any", jwt=sign())

    def _log_in_and_use_transit(self, connection: http.client.HTTPSConnection, method: str, **login: str) -> None:
        token = post(connection, f"/v1/auth/{method}/login", json.dumps(login), {})["auth"]["client_token"]
        self._use_transit(connection, {"X-Vault-Token": token})

    def _use_transit(self, connection: http.client.HTTPSConnection, headers: dict[str, str]) -> None:
        key = random.choice(KEYS)
        plaintext = b64(draw_plaintext())

        ciphertext = post(connection, f"/v1/default/encrypt/{key}", json.dumps(dict(plaintext=plaintext)), headers)["data"]["ciphertext"]
        decrypted = post(connection, f"/v1/default/decrypt/{key}", json.dumps(dict(ciphertext=ciphertext)), headers)
        assert decrypted["data"]["plaintext"] == plaintext

    @contextlib.contextmanager
    def aws(self, node: int) -> Iterator[RoundTrip]:
        def call(action: str, **fields: str) -> dict:
            body = json.dumps(fields)
            return post(connection, "/", body, self._sign_aws(f"{name_host(node)}:{PORTS['aws']}", action, body))

        def round_trip() -> None:
            plaintext = b64(draw_plaintext())
            ciphertext = call("Encrypt", KeyId=random.choice(KEYS), Plaintext=plaintext)["CiphertextBlob"]
            assert call("Decrypt", CiphertextBlob=ciphertext)["Plaintext"] == plaintext

        with self._open_https(node, "aws", self.tls) as connection:
            yield round_trip

    def _sign_aws(self, host: str, action: str, body: str) -> dict[str, str]:
        """The headers of Signature Version 4."""
        now = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime())
        scope = f"{now[:8]}/eu-west-1/kms/aws4_request"
        headers = {"content-type": "application/x-amz-json-1.1", "host": host, "x-amz-date": now, "x-amz-target": f"TrentService.{action}"}
        names = ";".join(headers)

        digest = lambda text: hashlib.sha256(text.encode()).hexdigest()
        request = "\n".join(["POST", "/", "", *(f"{name}:{value}" for name, value in headers.items()), "", names, digest(body)])

        signature = f"AWS4{self.secret}".encode()
        for text in *scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{digest(request)}":
            signature = hmac.digest(signature, text.encode(), "sha256")

        fields = f"Credential={self.access_key_id}/{scope}, SignedHeaders={names}, Signature={signature.hex()}"
        return headers | dict(authorization=f"AWS4-HMAC-SHA256 {fields}")

    def _open_kmip(self, node: int) -> ssl.SSLSocket:
        connection = socket.create_connection((name_host(node), PORTS["kmip"]), TIMEOUT_SECONDS)
        return self.tls_with_certificate.wrap_socket(connection, server_hostname=name_host(node))

    def _create_kmip_key(self) -> str:
        values = {"Cryptographic Algorithm": enums.CryptographicAlgorithm.AES, "Cryptographic Length": 256}
        attributes = [dict(attribute_name=name, attribute_value=value) for name, value in values.items()]
        create = Operation.CREATE, dict(object_type=enums.ObjectType.SYMMETRIC_KEY, template_attribute=dict(attribute=attributes))

        with self._open_kmip(1) as connection:
            return exchange(connection, message(create, (Operation.ACTIVATE, {}))).all("unique_identifier")[0]

    @contextlib.contextmanager
    def kmip(self, node: int) -> Iterator[RoundTrip]:
        def call(operation: Operation, **fields: bytes):
            payload = dict(unique_identifier=self.kmip_key, cryptographic_parameters=GCM, **fields)
            return exchange(connection, message((operation, payload), minor=4))

        def round_trip() -> None:
            plaintext = draw_plaintext()
            made = call(Operation.ENCRYPT, data=plaintext)
            fields = dict(data=made.data, iv_counter_nonce=made.iv_counter_nonce, authenticated_encryption_tag=made.authenticated_encryption_tag)
            assert call(Operation.DECRYPT, **fields).data == plaintext

        with self._open_kmip(node) as connection:
            yield round_trip
