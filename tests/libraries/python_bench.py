"""Compares the caller's CPU time for an encryption through the Python library and through the bare stub."""

import asyncio
import json
import os
import statistics
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import claviger
import grpc
from claviger.v1 import common_pb2, crypto_pb2, crypto_pb2_grpc

KEY = "tenants/default/keys/bench"
PLAINTEXT = bytes(256)
TURNS, CALLS_PER_TURN = 41, 100
AIM = 1.2


def open_stub(secure_channel: Callable[..., Any]) -> Any:
    files = (Path(os.environ[name]).read_bytes() for name in ("CLAVIGER_CA", "CLAVIGER_KEY_FILE", "CLAVIGER_CERT"))
    channel = secure_channel(os.environ["CLAVIGER_ADDR"], grpc.ssl_channel_credentials(*files))
    return crypto_pb2_grpc.CryptoStub(channel)


def encrypt_bare(stub: Any) -> Any:
    context = [common_pb2.ContextPair(name="row", value="7")]
    return stub.Encrypt(crypto_pb2.EncryptRequest(name=KEY, plaintext=PLAINTEXT, context=context), timeout=10)


async def compare(name: str, library: Callable[[], Any], bare: Callable[[], Any]) -> None:
    """Prints the median ratio of short turns, so that both sides meet the same load of the machine."""

    async def measure(encrypt: Callable[[], Any]) -> float:
        began = time.process_time()
        for _ in range(CALLS_PER_TURN):
            if isinstance(response := encrypt(), Awaitable):
                await response
        return time.process_time() - began

    ratio = statistics.median([await measure(library) / await measure(bare) for _ in range(TURNS)])
    print(json.dumps({"name": name, "measured": round(ratio, 3), "aim": AIM, "at_most": True}), flush=True)


async def main() -> None:
    # Both sides must ask the same node: a follower answers later than the leader, and waiting costs CPU time.
    os.environ["CLAVIGER_ADDR"] = os.environ["CLAVIGER_ADDR"].replace(";", ",").split(",")[0]
    with claviger.Client() as blocking:
        stub = open_stub(grpc.secure_channel)
        name = "Python, blocking: an encryption against the bare stub"
        await compare(name, lambda: blocking.encrypt(KEY, PLAINTEXT, {"row": "7"}), lambda: encrypt_bare(stub))
    async with claviger.AsyncClient() as client:
        stub = open_stub(grpc.aio.secure_channel)
        name = "Python, asyncio: an encryption against the bare stub"
        await compare(name, lambda: client.encrypt(KEY, PLAINTEXT, {"row": "7"}), lambda: encrypt_bare(stub))


if __name__ == "__main__":
    asyncio.run(main())
