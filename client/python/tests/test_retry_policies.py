"""Prints the retry policy of each RPC (`pytest -s`), and compares it with client/retry-policies.txt."""

import importlib
import pkgutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from google.protobuf.descriptor_pb2 import FileDescriptorProto

from claviger import v1
from claviger._methods import find_method
from claviger.v1 import common_pb2, keys_pb2

CLIENT = Path(__file__).resolve().parents[2]


def effective_policies() -> Iterator[tuple[str, str]]:
    """The library sends no streams, so a stream has its declared policy here."""
    for name in (module.name for module in pkgutil.iter_modules(v1.__path__) if module.name.endswith("_pb2")):
        module = importlib.import_module(f"claviger.v1.{name}")
        file: Any = FileDescriptorProto.FromString(module.DESCRIPTOR.serialized_pb)
        for service, rpc in ((one, rpc) for one in file.service for rpc in one.method):
            policy = common_pb2.RetryPolicy.Name(rpc.options.Extensions[common_pb2.retry]).removeprefix("RETRY_POLICY_")
            assert policy != "UNSPECIFIED", f"{service.name}/{rpc.name} declares no `option (retry)`"
            if not (rpc.client_streaming or rpc.server_streaming):
                request = getattr(module, rpc.input_type.rpartition(".")[2])()
                method = find_method(request.DESCRIPTOR)
                policy = "SEQUENTIAL" if method.is_slow(request) else "ALWAYS"
                policy = policy if method.is_repeatable else "ONLY_IF_UNSENT"
            yield f"{service.name}/{rpc.name}", policy


def test_retry_policies_are_declared_and_pinned() -> None:
    found = dict(effective_policies())
    for rpc, policy in found.items():
        print(f"{rpc:36} {policy}")
    lines = (CLIENT / "retry-policies.txt").read_text().splitlines()
    pinned = dict(line.split() for line in lines if not line.startswith("#"))
    assert {rpc: found.get(rpc) for rpc in pinned} == pinned


def test_creating_an_rsa_key_is_slow() -> None:
    for name in keys_pb2.Algorithm.keys():
        plain = keys_pb2.CreateKeyRequest(algorithm=name)
        for request in (plain, keys_pb2.CreateKeyWithOptionsRequest(key=plain)):
            assert find_method(request.DESCRIPTOR).is_slow(request) == name.startswith("ALGORITHM_RSA_")
