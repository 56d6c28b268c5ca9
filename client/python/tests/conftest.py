"""Certificates, servers and a load balancer for the tests."""

import asyncio
import contextlib
import datetime
import ipaddress
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from claviger import Config
from claviger.v1 import crypto_pb2

LOOPBACK = x509.IPAddress(ipaddress.ip_address("127.0.0.1"))


def uri(path: str) -> x509.GeneralName:
    return x509.UniformResourceIdentifier(f"spiffe://example.org/claviger/{path}")


class Authority:
    """Writes NAME.crt and NAME.key into a folder, beginning with `ca` and the caller `app`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._key = ec.generate_private_key(ec.SECP256R1())
        self.issue("ca")
        self.issue("app", uri("service/app"))

    def issue(self, name: str, *names: x509.GeneralName, use_ed25519: bool = False) -> tuple[bytes, bytes]:
        """Returns the key and the certificate in PEM."""
        key = ed25519.Ed25519PrivateKey.generate() if use_ed25519 else ec.generate_private_key(ec.SECP256R1())
        key = self._key if name == "ca" else key
        now, day = datetime.datetime.now(datetime.UTC), datetime.timedelta(days=1)
        issuer, subject = x509.Name.from_rfc4514_string("CN=ca"), x509.Name.from_rfc4514_string(f"CN={name}")
        builder = x509.CertificateBuilder(
            issuer, subject, key.public_key(), x509.random_serial_number(), now - day, now + day
        ).add_extension(x509.SubjectAlternativeName(names) if names else x509.BasicConstraints(True, None), False)
        certificate = builder.sign(self._key, hashes.SHA256()).public_bytes(Encoding.PEM)
        private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        (self.folder / f"{name}.crt").write_bytes(certificate)
        (self.folder / f"{name}.key").touch(0o600)
        (self.folder / f"{name}.key").write_bytes(private)
        return private, certificate

    def config(self, addr: str = "127.0.0.1:1") -> Config:
        ca, cert, key_file = (self.folder / name for name in ("ca.crt", "app.crt", "app.key"))
        return Config(addr=addr, ca=ca, cert=cert, key_file=key_file, deadline=60)


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


Handler = Callable[[bytes, grpc.ServicerContext], bytes]
Serve = Callable[..., str]


@pytest.fixture
def serve(authority: Authority) -> Iterator[Serve]:
    """Starts a server whose handler gets all calls, and returns its address."""
    servers = []

    def start(handler: Handler, *names: x509.GeneralName, ip: str = "127.0.0.1", port: int = 0) -> str:
        class AllMethods(grpc.GenericRpcHandler):
            def service(self, handler_call_details: grpc.HandlerCallDetails) -> Any:
                return grpc.unary_unary_rpc_method_handler(handler)

        pair = authority.issue("node", *(names or (uri("node/1"), LOOPBACK)))
        server = grpc.server(ThreadPoolExecutor(4), [AllMethods()])
        port = server.add_secure_port(f"{ip}:{port}", grpc.ssl_server_credentials([pair]))
        server.start()
        servers.append(server)
        return f"{ip}:{port}"

    yield start
    for server in servers:
        server.stop(None).wait()


def answer(_request: bytes, _context: grpc.ServicerContext) -> bytes:
    return crypto_pb2.GenerateRandomBytesResponse(data=b"4").SerializeToString()


@contextlib.asynccontextmanager
async def balance(addresses: Iterator[str]) -> AsyncIterator[str]:
    """A load balancer, which leads each connection to the next address."""

    async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            while data := await reader.read(65536):
                writer.write(data)

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(OSError):
            node_reader, node_writer = await asyncio.open_connection(*next(addresses).split(":"))
            await asyncio.gather(copy(reader, node_writer), copy(node_reader, writer))

    with contextlib.closing(await asyncio.start_server(relay, "127.0.0.1", 0)) as server:
        yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
