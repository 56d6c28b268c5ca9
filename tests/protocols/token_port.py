"""Calls the gRPC port for tokens."""

from pathlib import Path

import grpc
from claviger_tests import Node, encode_field

ENCRYPT = encode_field(1, b"tenants/default/keys/k") + encode_field(2, b"text")


def open_channel(node: Node, *calls: grpc.CallCredentials) -> grpc.Channel:
    """With a connection of its own."""
    tls = grpc.ssl_channel_credentials(Path(node.ca).read_bytes())
    credentials = grpc.composite_channel_credentials(tls, *calls) if calls else tls
    return grpc.secure_channel(f"127.0.0.1:{node.token_grpc}", credentials, [("grpc.use_local_subchannel_pool", 1)])


def bearer(token: str) -> list[tuple[str, str]]:
    return [("authorization", f"Bearer {token}")] if token else []


def call(channel: grpc.Channel, token: str, rpc: str = "Crypto/Encrypt", request: bytes = ENCRYPT) -> bytes:
    return channel.unary_unary(f"/claviger.v1.{rpc}")(request, metadata=bearer(token), timeout=20)


def check_health(channel: grpc.Channel) -> bytes:
    return channel.unary_unary("/grpc.health.v1.Health/Check")(encode_field(1, b"claviger.v1.Crypto"), timeout=20)
