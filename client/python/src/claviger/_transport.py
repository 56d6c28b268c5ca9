"""The only code that differs between the blocking client and that for asyncio: how to send, and how to wait.

All other logic is written once, as coroutines. Those of `BlockingTransport` never suspend, so they need no event loop.
"""

import asyncio
import concurrent.futures
import contextlib
import os
import threading
import time
from collections.abc import Callable, Collection
from concurrent.futures import Future
from typing import Any, TypeVar

import grpc
import grpc.aio

from ._errors import ConfigError
from ._handshake import Target

T = TypeVar("T")


_grpc_users: set[int] = set()  # the processes that have dialled a node: this one, and those that it was forked from


def check_fork_support(was_forked_in_call: bool) -> None:
    """Raises an error in a child process in which grpcio would hang for ever."""
    # 1.60 hangs, and 1.86 is known to work.
    if was_forked_in_call and [int(part) for part in grpc.__version__.split(".")[:2]] < [1, 86]:
        raise ConfigError("this process was forked during a call: fork earlier, or use grpcio 1.86 or later")
    _grpc_users.add(os.getpid())
    if len(_grpc_users) > 1 and os.environ.get("GRPC_ENABLE_FORK_SUPPORT", "").lower() in ("0", "false", "no"):
        raise ConfigError(
            "this process was forked after a call, and GRPC_ENABLE_FORK_SUPPORT is off: "
            "unset it, or make the first call after the fork"
        )


class BlockingTransport:
    def open(self, target: Target) -> Any:
        return grpc.secure_channel(*target.channel_arguments())

    async def close(self, channel: Any) -> None:
        channel.close()

    async def result(self, call: Any) -> Any:
        return call

    async def wait(self, futures: Collection[Future[Any]], seconds: float) -> None:
        """Returns when one of the futures is done, or the time has passed."""
        if futures:
            concurrent.futures.wait(futures, seconds, concurrent.futures.FIRST_COMPLETED)
        else:
            time.sleep(seconds)

    async def run(self, function: Callable[[], T]) -> T:
        return function()


class AsyncioTransport:
    def open(self, target: Target) -> Any:
        return grpc.aio.secure_channel(*target.channel_arguments())

    async def close(self, channel: Any) -> None:
        await channel.close()

    async def result(self, call: Any) -> Any:
        return await call

    async def wait(self, futures: Collection[Future[Any]], seconds: float) -> None:
        if not futures:
            return await asyncio.sleep(seconds)
        waiters = [asyncio.wrap_future(future) for future in futures]
        try:
            await asyncio.wait(waiters, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for waiter in waiters:
                waiter.cancel()  # its thread runs on, and must not call back into a loop that has ended

    async def run(self, function: Callable[[], T]) -> T:
        return await asyncio.to_thread(function)


Transport = BlockingTransport | AsyncioTransport


def start_thread(function: Callable[[], T]) -> Future[T]:
    """Unlike an executor's thread, this one does not delay the end of the program."""
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(function())
        except Exception as error:
            future.set_exception(error)

    threading.Thread(target=run, name="claviger", daemon=True).start()
    return future


def is_serving(target: Target) -> bool:
    """Asks `grpc.health.v1` about `claviger.v1.Crypto`. Its two short messages are not worth a dependency."""
    with grpc.secure_channel(*target.channel_arguments()) as channel, contextlib.suppress(grpc.RpcError):
        check: Any = channel.unary_unary("/grpc.health.v1.Health/Check")
        return bool(check(b"\x0a\x12claviger.v1.Crypto", timeout=2) == b"\x08\x01")
    return False
