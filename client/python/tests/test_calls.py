"""Repetitions and the check of nodes, against servers in this process. tests/libraries uses real nodes."""

import asyncio
import dataclasses
import itertools
import ssl
import threading
from typing import Any

import grpc
import pytest
from conftest import LOOPBACK, Authority, Handler, Serve, answer, balance, uri
from cryptography import x509

from claviger import AsyncClient, Client, ConfigError, UnavailableError
from claviger.v1 import cluster_pb2, crypto_pb2, keys_pb2, roles_pb2, seal_pb2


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


def test_a_wrapped_request_asks_for_the_newest_revision(authority: Authority, serve: Serve) -> None:
    requests: list[bytes] = []
    request = crypto_pb2.SignWithOptionsRequest(request=crypto_pb2.SignVersionRequest())
    with Client(authority.config(serve(fail_first(requests)))) as client:
        client.at_least(7)
        client.call(request, crypto_pb2.SignResponse)
    assert crypto_pb2.SignWithOptionsRequest.FromString(requests[-1]).request.read.min_revision == 7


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


def test_a_cancelled_call_leaves_a_silent_node(
    authority: Authority, serve: Serve, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("claviger._cluster.SILENCE_BEFORE_CANCEL", 0)
    for name in ("FIRST_DIAL_DELAY", "FIRST_ATTEMPT"):
        monkeypatch.setattr(f"claviger._cluster.{name}", 60)
    asked, ended = threading.Event(), threading.Event()

    def hang(_request: bytes, _context: grpc.ServicerContext) -> bytes:
        if not asked.is_set():
            asked.set()
            ended.wait(60)
        return b""

    async def main() -> bytes:
        async with AsyncClient(authority.config(f"{serve(hang)};{serve(answer)}")) as client:
            call = asyncio.create_task(client.random_bytes(1))
            await asyncio.to_thread(asked.wait, 60)
            call.cancel()
            await asyncio.wait([call])
            ended.set()
            return await client.random_bytes(1)

    assert asyncio.run(main()) == b"4"


def test_a_node_is_known_by_its_uri_not_by_its_address(authority: Authority, serve: Serve) -> None:
    config = authority.config(serve(answer, uri("node/1"), x509.DNSName("*.nodes.invalid")))
    with Client(config) as client:
        assert client.random_bytes(1) == b"4"
    with Client(dataclasses.replace(config, domain="other")) as client, pytest.raises(UnavailableError, match="domain"):
        client.random_bytes(1)
    with Client(authority.config(serve(answer, uri("service/1"), LOOPBACK))) as client:
        with pytest.raises(UnavailableError, match="not a node's"):
            client.random_bytes(1)


def test_grpcio_accepts_only_a_certificate_that_was_checked(authority: Authority, serve: Serve) -> None:
    requests: list[bytes] = []
    node, caller = serve(answer), serve(fail_first(requests), uri("service/other"), LOOPBACK)

    async def main() -> None:
        async with balance(itertools.chain([node], itertools.repeat(caller))) as address:
            async with AsyncClient(authority.config(address)) as client:
                await client.encrypt("a", b"secret")

    with pytest.raises(UnavailableError, match="not a node's"):
        asyncio.run(main())
    assert not requests


@pytest.mark.parametrize("count", [2, 5])
def test_a_call_that_is_sent_once_passes_a_load_balancer(authority: Authority, serve: Serve, count: int) -> None:
    requests: list[bytes] = []

    def record(request: bytes, _context: grpc.ServicerContext) -> bytes:
        requests.append(request)
        return b""

    nodes = [serve(record, uri(f"node/{number}"), LOOPBACK) for number in range(count)]

    async def main() -> None:
        async with balance(itertools.cycle(nodes)) as address, AsyncClient(authority.config(address)) as client:
            await client.call(seal_pb2.SealNodeRequest(), seal_pb2.SealNodeResponse)

    asyncio.run(main())
    assert len(requests) == 1


def test_a_port_for_tokens_must_have_the_name_of_its_host(authority: Authority, serve: Serve) -> None:
    (authority.folder / "token").write_text("a.b.c")
    config = dataclasses.replace(authority.config(), cert=None, key_file=None, token_file=authority.folder / "token")
    with Client(dataclasses.replace(config, addr=serve(answer, LOOPBACK))) as client:
        assert client.random_bytes(1) == b"4"
    with Client(dataclasses.replace(config, addr=serve(answer, x509.DNSName("kms.invalid")))) as client:
        with pytest.raises(UnavailableError, match="is for kms.invalid, not for the host"):
            client.random_bytes(1)


def test_each_answer_but_a_status_advances_the_revision(authority: Authority, serve: Serve) -> None:
    status, role = cluster_pb2.GetClusterStatusResponse(revision=9), roles_pb2.GetRoleResponse(revision=7)
    responses = iter([status.SerializeToString(), role.SerializeToString()])
    with Client(authority.config(serve(lambda _request, _context: next(responses)))) as client:
        client.call(cluster_pb2.GetClusterStatusRequest(), cluster_pb2.GetClusterStatusResponse)
        client.call(roles_pb2.GetRoleRequest(), roles_pb2.GetRoleResponse)
        assert client.revision == 7


def test_a_wrong_response_type_is_refused(authority: Authority) -> None:
    with Client(authority.config()) as client, pytest.raises(TypeError, match="GetKeyResponse"):
        client.call(keys_pb2.GetKeyRequest(), keys_pb2.ListKeysResponse)


def test_a_ciphertext_may_be_a_memoryview(authority: Authority, serve: Serve) -> None:
    def echo(request: bytes, _context: grpc.ServicerContext) -> bytes:
        ciphertext = crypto_pb2.DecryptRequest.FromString(request).ciphertext
        return crypto_pb2.DecryptResponse(plaintext=ciphertext).SerializeToString()

    column: Any = memoryview(b"bytea")
    with Client(authority.config(serve(echo))) as client:
        assert client.decrypt("a", column) == b"bytea"


def test_a_node_without_a_name_is_explained(authority: Authority, serve: Serve) -> None:
    with Client(authority.config(serve(answer, uri("node/1")))) as client, pytest.raises(ConfigError, match="--dns"):
        client.random_bytes(1)


@pytest.mark.parametrize("whose", ["node's", "your"])
def test_ed25519_is_explained(authority: Authority, whose: str) -> None:
    if whose == "your" and grpc.__version__.startswith("1.60."):
        pytest.skip("this release can sign with Ed25519")
    authority.issue("node", uri("node/1"), LOOPBACK, use_ed25519=whose == "node's")
    authority.issue("app", uri("service/app"), use_ed25519=whose == "your")
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)  # grpcio cannot be this server either
    tls.load_cert_chain(authority.folder / "node.crt", authority.folder / "node.key")
    tls.load_verify_locations(authority.folder / "ca.crt")
    tls.verify_mode = ssl.CERT_REQUIRED
    tls.set_alpn_protocols(["h2"])

    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(await reader.read(1024))
        writer.close()

    async def main() -> None:
        async with await asyncio.start_server(echo, "127.0.0.1", 0, ssl=tls) as server:
            async with AsyncClient(authority.config(f"127.0.0.1:{server.sockets[0].getsockname()[1]}")) as client:
                await client.random_bytes(1)

    with pytest.raises(ConfigError, match=f"{whose} Ed25519.*--csr"):
        asyncio.run(main())


def test_none_is_not_taken_for_an_empty_value(authority: Authority) -> None:
    null: Any = None
    with Client(authority.config()) as client:
        with pytest.raises(TypeError, match="NoneType"):
            client.encrypt("a", null)
        with pytest.raises(TypeError, match="NoneType"):
            client.sign("a", null)
        with pytest.raises(TypeError, match="'id'"):
            client.encrypt("a", b"", {"id": null})


def test_both_clients_have_the_same_calls() -> None:
    assert {name for name in dir(Client) if name[0] != "_"} == {name for name in dir(AsyncClient) if name[0] != "_"}
