"""The gRPC port for tokens, with grpcio and Google's client."""

import contextlib
import queue
import time
from collections.abc import Iterator

import grpc
import pytest
from claviger_tests import APP, Node, encode_field, needs_isolation
from claviger_tests.clients import connect_google
from claviger_tests.encoding import SERVING
from claviger_tests.jwt_issuer import JwtIssuer
from google.protobuf.wrappers_pb2 import BytesValue
from token_port import ENCRYPT, bearer, call, check_health, open_channel


class Pipeline:
    """A stream that stays open."""

    def __init__(self, channel: grpc.Channel, token: str):
        self.requests: queue.Queue[bytes | None] = queue.Queue()
        rpc = channel.stream_stream("/claviger.v1.Crypto/Pipeline")
        self.answers = rpc(iter(self.requests.get, None), metadata=bearer(token), timeout=60)

    def encrypt(self) -> bytes:
        self.requests.put(encode_field(2, ENCRYPT))
        return next(self.answers)


@pytest.fixture(scope="module")
def token(node: Node) -> str:
    node.admin("key", "create", "k")
    return node.access_key()["token"]


@pytest.fixture
def channel(node: Node) -> Iterator[grpc.Channel]:
    with open_channel(node) as one:
        yield one


def test_a_token_reaches_keys_and_nothing_of_the_cluster(channel: grpc.Channel, token: str):
    # The first message of a connection may be longer than what a stranger may send.
    batch = b"".join(encode_field(1, ENCRYPT + encode_field(2, bytes(60_000))) for _ in range(30))
    assert len(call(channel, token, "Crypto/BatchEncrypt", batch)) > 30 * 60_000
    assert call(channel, token, "Crypto/BatchSign", encode_field(1, ENCRYPT))
    assert APP.encode() in call(channel, token, "Roles/GetCaller", b"")
    assert call(channel, BytesValue.FromString(call(channel, token, "Credentials/Login", b"")).value.decode())
    for rpc, code in {"Seal/Seal": "UNIMPLEMENTED", "Audit/TailAudit": "UNIMPLEMENTED", "Roles/ListRoles": "PERMISSION_DENIED"}.items():
        with pytest.raises(grpc.RpcError, match=code):
            call(channel, token, rpc, b"")


def test_a_refused_call_does_not_end_the_stream_of_another_caller(channel: grpc.Channel, token: str):
    assert check_health(channel) == SERVING
    pipeline = Pipeline(channel, token)
    assert pipeline.encrypt()
    for bad, reason in (("", "has none"), ("garbage", "not an access key"), (token[:-8] + "A" * 8, "not valid")):
        with pytest.raises(grpc.RpcError, match=f"(?s)UNAUTHENTICATED.*{reason}"):
            call(channel, bad)
        assert call(channel, token) and b"unauthenticated" not in pipeline.encrypt()


def test_a_stream_ends_when_its_token_expires(node: Node, channel: grpc.Channel, token: str):
    issuer = JwtIssuer(node, "brief")
    issuer.subject("job")
    # On a loaded machine, a brief token can expire before its stream is open. The leeway for clocks is 60 s.
    for seconds in (2, 8, 30):
        pipeline = Pipeline(channel, issuer.sign(sub="job", exp=time.time() - 60 + seconds))
        with contextlib.suppress(grpc.RpcError):
            pipeline.encrypt()
            break
    else:
        pytest.fail("no stream was opened")
    with pytest.raises(grpc.RpcError, match="(?s)UNAUTHENTICATED.*has expired"):
        next(pipeline.answers)
    assert call(channel, token)


def test_a_stream_stops_working_when_its_credential_is_deleted(node: Node, channel: grpc.Channel, token: str):
    made = node.access_key()
    pipeline = Pipeline(channel, made["token"])
    assert b"unauthenticated" not in pipeline.encrypt()
    node.admin("credential", "delete", made["id"])
    assert b"unauthenticated" in pipeline.encrypt()


def test_googles_client_with_a_token(node: Node, token: str):
    needs_isolation()
    with open_channel(node, grpc.access_token_call_credentials(token)) as channel:
        client = connect_google(channel)
        name = "projects/default/locations/global/keyRings/default/cryptoKeys/k"
        assert client.decrypt(name=name, ciphertext=client.encrypt(name=name, plaintext=b"text").ciphertext).plaintext == b"text"
