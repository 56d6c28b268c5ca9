"""Repetitions, the check of nodes, and fork, against servers in this process. tests/libraries uses real nodes."""

import asyncio
import dataclasses
import os
import ssl
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
import pytest
from conftest import LOOPBACK, Authority, uri
from cryptography import x509

import claviger
from claviger import AsyncClient, Client, ConfigError, UnavailableError
from claviger.v1 import crypto_pb2, keys_pb2, seal_pb2

Handler = Callable[[bytes, grpc.ServicerContext], bytes]
Serve = Callable[..., str]


@pytest.fixture
def serve(authority: Authority) -> Iterator[Serve]:
    """Starts a server whose handler gets all calls, and returns its address."""
    servers = []

    def start(handler: Handler, *names: x509.GeneralName) -> str:
        class AllMethods(grpc.GenericRpcHandler):
            def service(self, handler_call_details: grpc.HandlerCallDetails) -> Any:
                return grpc.unary_unary_rpc_method_handler(handler)

        pair = authority.issue("node", *(names or (uri("node/1"), LOOPBACK)))
        server = grpc.server(ThreadPoolExecutor(4), [AllMethods()])
        port = server.add_secure_port("127.0.0.1:0", grpc.ssl_server_credentials([pair]))
        server.start()
        servers.append(server)
        return f"127.0.0.1:{port}"

    yield start
    for server in servers:
        server.stop(None).wait()


def answer(_request: bytes, _context: grpc.ServicerContext) -> bytes:
    return crypto_pb2.GenerateRandomBytesResponse(data=b"4").SerializeToString()


def fail_first(requests: list[bytes], response: bytes = b"") -> Handler:
    def handle(request: bytes, context: grpc.ServicerContext) -> bytes:
        requests.append(request)
        if len(requests) == 1:
            context.abort(grpc.StatusCode.UNAVAILABLE, "lost")
        return response

    return handle


def test_a_change_keeps_its_request_id_and_reads_ask_for_its_revision(authority: Authority, serve: Serve) -> None:
    requests: list[bytes] = []
    address = serve(fail_first(requests, keys_pb2.RotateKeyResponse(revision=7).SerializeToString()))
    with Client(authority.config(address)) as client:
        client.rotate_key("a")
        client.rotate_key("a")
        client.get_key("a")
    first, again, other = (keys_pb2.RotateKeyRequest.FromString(request).request_id for request in requests[:3])
    assert len(first) == 16 and first == again != other
    read = keys_pb2.GetKeyRequest.FromString(requests[3])
    assert (read.name, read.read.min_revision) == ("tenants/default/keys/a", 7)


def test_a_change_without_a_request_id_is_not_repeated(authority: Authority, serve: Serve) -> None:
    requests: list[bytes] = []
    with Client(authority.config(serve(fail_first(requests)))) as client, pytest.raises(UnavailableError):
        client.call(seal_pb2.SealNodeRequest(), seal_pb2.SealNodeResponse)
    assert len(requests) == 1


def test_concurrent_calls_leave_a_silent_node(authority: Authority, serve: Serve) -> None:
    def hang(_request: bytes, context: grpc.ServicerContext) -> bytes:
        ended = threading.Event()
        if context.add_callback(ended.set):
            ended.wait()
        return b""

    async def main() -> list[bytes]:
        async with AsyncClient(authority.config(f"{serve(hang)};{serve(answer)}")) as client:
            return await asyncio.gather(*(client.random_bytes(1) for _ in range(8)))

    assert asyncio.run(main()) == [b"4"] * 8


def test_a_node_is_known_by_its_uri_not_by_its_address(authority: Authority, serve: Serve) -> None:
    config = authority.config(serve(answer, uri("node/1"), x509.DNSName("*.nodes.invalid")))
    with Client(config) as client:
        assert client.random_bytes(1) == b"4"
    with Client(dataclasses.replace(config, domain="other")) as client, pytest.raises(UnavailableError, match="domain"):
        client.random_bytes(1)
    with Client(authority.config(serve(answer, uri("service/1"), LOOPBACK))) as client:
        with pytest.raises(UnavailableError, match="not a node's"):
            client.random_bytes(1)


def test_a_node_without_a_name_is_explained(authority: Authority, serve: Serve) -> None:
    with Client(authority.config(serve(answer, uri("node/1")))) as client, pytest.raises(ConfigError, match="--dns"):
        client.random_bytes(1)


def test_ed25519_is_explained(authority: Authority) -> None:
    authority.issue("node", uri("node/1"), LOOPBACK, use_ed25519=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)  # grpcio cannot be this server either
    tls.load_cert_chain(authority.folder / "node.crt", authority.folder / "node.key")

    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(await reader.read(1024))
        writer.close()

    async def main() -> None:
        async with await asyncio.start_server(echo, "127.0.0.1", 0, ssl=tls) as server:
            async with AsyncClient(authority.config(f"127.0.0.1:{server.sockets[0].getsockname()[1]}")) as client:
                await client.random_bytes(1)

    with pytest.raises(ConfigError, match="Ed25519.*--algorithm p256"):
        asyncio.run(main())


def test_none_is_not_taken_for_an_empty_value(authority: Authority) -> None:
    null: Any = None
    with Client(authority.config()) as client:
        with pytest.raises(TypeError, match="plaintext"):
            client.encrypt("a", null)
        with pytest.raises(TypeError, match="'id'"):
            client.encrypt("a", b"", {"id": null})


def test_both_clients_have_the_same_calls() -> None:
    assert {name for name in dir(Client) if name[0] != "_"} == {name for name in dir(AsyncClient) if name[0] != "_"}


FORKING_PROGRAM = """
import os, signal, claviger
client = claviger.Client()
client.random_bytes(1)
if os.fork() == 0:
    signal.alarm(50)
    try:
        print(client.random_bytes(1), flush=True)
    except claviger.ConfigError as error:
        print(error, flush=True)
    os._exit(0)
os.wait()
print(client.random_bytes(1))
"""


@pytest.mark.parametrize(("variables", "expected"), [({}, "b'4'"), ({"GRPC_ENABLE_FORK_SUPPORT": "0"}, "was forked")])
def test_fork_works_or_is_explained(
    authority: Authority, serve: Serve, variables: dict[str, str], expected: str
) -> None:
    config = authority.config(serve(answer))
    files = {
        f"CLAVIGER_{name.upper()}": os.fspath(getattr(config, name)) for name in ("addr", "ca", "cert", "key_file")
    }
    env = variables | files | {"PYTHONPATH": str(Path(claviger.__file__).parents[1])}
    output = subprocess.check_output([sys.executable, "-Bc", FORKING_PROGRAM], env=env, text=True, timeout=60)
    child, parent = output.splitlines()
    assert expected in child and parent == "b'4'"
