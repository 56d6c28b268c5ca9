"""Finds the RPC of a request, and the retry policy that its .proto file declares."""

from dataclasses import dataclass
from functools import cache
from typing import Any

from google.protobuf.descriptor_pb2 import FileDescriptorProto

from .v1 import common_pb2 as common
from .v1 import keys_pb2 as keys

_RSA_ALGORITHMS = {number for name, number in keys.Algorithm.items() if "RSA" in name}


@dataclass(frozen=True, eq=False)
class Method:
    """A unary method of the API, with the properties that decide how it is sent."""

    path: str
    response_name: str
    has_read: bool
    has_inner_read: bool  # in the field `request`, as in SignWithOptionsRequest
    has_request_id: bool
    retry_policy: int

    @property
    def is_repeatable(self) -> bool:
        return self.retry_policy in (common.RETRY_POLICY_ALWAYS, common.RETRY_POLICY_SEQUENTIAL)

    def is_slow(self, request: object) -> bool:
        """Whether a healthy node may take seconds to answer."""
        if isinstance(request, keys.CreateKeyWithOptionsRequest):
            if request.protection_level == keys.PROTECTION_LEVEL_HSM:
                return True
            request = request.key
        creates_rsa_key = isinstance(request, keys.CreateKeyRequest) and request.algorithm in _RSA_ALGORITHMS
        return creates_rsa_key or self.retry_policy == common.RETRY_POLICY_SEQUENTIAL


@cache
def find_method(message: Any) -> Method:
    """The method whose request has this descriptor."""
    file: Any = FileDescriptorProto.FromString(message.file.serialized_pb)  # protobuf 4 shows streams only in this form

    for service in file.service:
        for method in service.method:
            is_unary = not (method.client_streaming or method.server_streaming)
            if is_unary and method.input_type == f".{message.full_name}":
                inner = getattr(message.fields_by_name.get("request"), "message_type", None)
                return Method(
                    path=f"/{file.package}.{service.name}/{method.name}",
                    response_name=method.output_type.removeprefix("."),
                    has_read="read" in message.fields_by_name,
                    has_inner_read=inner is not None and "read" in inner.fields_by_name,
                    has_request_id="request_id" in message.fields_by_name,
                    retry_policy=method.options.Extensions[common.retry],
                )

    raise TypeError(f"{message.full_name} is not the request of a unary call")
