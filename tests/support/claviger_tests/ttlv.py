"""KMIP by hand, for requests that no client library would send. Tags are PyKMIP's, so they check those of the node."""

import ssl
import struct
from enum import Enum
from typing import Any

from kmip.core.enums import ResultReason, Tags


def raw(tag: str, kind: int, value: bytes) -> bytes:
    return struct.pack(">II", Tags[tag.upper()].value << 8 | kind, len(value)) + value + bytes(-len(value) % 8)


def item(tag: str, value: object) -> bytes:
    """A dict is a structure, a list is the same tag several times, a bytearray is encoded already, a float is a date."""
    match value:
        case bytearray(): return bytes(value)
        case list(): return b"".join(item(tag, one) for one in value)
        case dict(): return raw(tag, 1, b"".join(item(*field) for field in value.items()))
        case Enum(): return raw(tag, 5, struct.pack(">I", value.value))
        case bool(): return raw(tag, 6, struct.pack(">Q", value))
        case int(): return raw(tag, 2, struct.pack(">i", value))
        case float(): return raw(tag, 9, struct.pack(">q", int(value)))
        case str(): return raw(tag, 7, value.encode())
        case bytes(): return raw(tag, 8, value)
    raise TypeError(value)


def message(*operations: tuple[Enum, dict], minor: int = 0, major: int = 1, **header: object) -> bytes:
    version = dict(protocol_version_major=major, protocol_version_minor=minor)
    return item("request_message", dict(
        request_header=dict(protocol_version=version, batch_count=len(operations)) | header,
        batch_item=[dict(operation=operation, request_payload=payload) for operation, payload in operations],
    ))


class Response(list):
    """The tags and values of a response that are not structures, in their order."""

    def __init__(self, data: bytes):
        while data:
            head, length = struct.unpack(">II", data[:8])
            kind, value = head & 0xFF, data[8:8 + length]
            data = data[8 if kind == 1 else 8 + length + -length % 8:]
            if kind != 1:
                read = value if kind == 8 else value.decode() if kind == 7 else int.from_bytes(value, "big")
                self.append((Tags(head >> 8).name.lower(), read))

    def all(self, tag: str) -> list:
        return [value for name, value in self if name == tag]

    def __getattr__(self, tag: str) -> Any:
        assert len(self.all(tag)) == 1, self
        return self.all(tag)[0]

    @property
    def reasons(self) -> list[str]:
        return [ResultReason(number).name for number in self.all("result_reason")]


def exchange(connection: ssl.SSLSocket, request: bytes) -> Response:
    """Reads the body with one call, as libkmip does."""
    connection.sendall(request)
    length = int.from_bytes(connection.recv(8)[4:], "big")
    body = connection.recv(length)
    assert len(body) == length > 0
    return Response(body)
