"""Base64, and protobuf messages without generated code."""

import base64

from google.protobuf.wrappers_pb2 import BytesValue

# Answers of grpc.health.v1.Health/Check.
SERVING, NOT_SERVING = b"\x08\x01", b"\x08\x02"


def b64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def encode_field(number: int, value: bytes) -> bytes:
    """One length-delimited field. Fields side by side make a message."""
    return bytes([number << 3 | 2]) + BytesValue(value=value).SerializeToString()[1:]
