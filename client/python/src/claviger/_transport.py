"""The only code that differs between the blocking client and that for asyncio: how to send, and how to wait.

All other logic is written once, as coroutines. Those of `BlockingTransport` never suspend, so they need no event loop.
"""

import asyncio
import concurrent.futures
import contextlib
import threading
import time
from collections.abc import Callable, Collection
from concurrent.futures import Future
from typing import Any

import grpc
import grpc.aio

from ._credentials import Metadata
from ._fork import delay_forks
from ._gevent import is_gevent_active, run_in_native_thread, use_native_locks
from ._handshake import Target

Loop = asyncio.AbstractEventLoop | None
Answer = tuple[Any, bool]  # the response, and whether its node is cut off from the leader

CUT_OFF_HEADER = "claviger-cut-off"


class BlockingTransport:
    def current_loop(self) -> Loop:
        return None

    def open(self, target: Target) -> Any:
        with use_native_locks() if is_gevent_active() else contextlib.nullcontext():
            return grpc.secure_channel(*target.channel_arguments())

    async def close(self, channel: Any) -> None:
        channel.close()

    async def send(self, stub: Any, request: Any, seconds: float, metadata: Metadata) -> Answer:
        return _send_blocking(stub, request, seconds, metadata)

    async def wait(self, futures: Collection[Future[Any]], seconds: float) -> None:
        """Returns when one of the futures is done, or the time has passed."""
        if futures:
            concurrent.futures.wait(futures, seconds, concurrent.futures.FIRST_COMPLETED)
        else:
            time.sleep(seconds)

    async def run[T](self, function: Callable[[], T]) -> T:
        return function()


class AsyncioTransport:
    def current_loop(self) -> Loop:
        return asyncio.get_running_loop()

    def open(self, target: Target) -> Any:
        return grpc.aio.secure_channel(*target.channel_arguments())

    async def close(self, channel: Any) -> None:
        await channel.close()

    async def send(self, stub: Any, request: Any, seconds: float, metadata: Metadata) -> Answer:
        call = stub(request, timeout=seconds, metadata=metadata)
        return await call, CUT_OFF_HEADER in await call.initial_metadata()

    async def wait(self, futures: Collection[Future[Any]], seconds: float) -> None:
        if not futures:
            return await asyncio.sleep(seconds)
        waiters = [asyncio.wrap_future(future) for future in futures]
        try:
            await asyncio.wait(waiters, timeout=seconds, return_when=asyncio.FIRST_COMPLETED)
        finally:
            for waiter in waiters:
                waiter.cancel()  # its thread runs on, and must not call back into a loop that has ended

    async def run[T](self, function: Callable[[], T]) -> T:
        return await asyncio.to_thread(function)


Transport = BlockingTransport | AsyncioTransport


def _send_blocking(stub: Any, request: Any, seconds: float, metadata: Metadata) -> Answer:
    def send_once() -> Answer:
        response, call = stub.with_call(request, timeout=seconds, metadata=metadata)
        return response, any(name == CUT_OFF_HEADER for name, _ in call.initial_metadata())

    send = delay_forks(send_once)
    answer: Answer = run_in_native_thread(send) if is_gevent_active() else send()
    return answer


def running_future() -> Future[Any]:
    """A future that its waiters cannot cancel."""
    future: Future[Any] = Future()
    future.set_running_or_notify_cancel()
    return future


def start_thread[T](function: Callable[[], T], future: Future[T]) -> None:
    """Unlike an executor's thread, this one does not delay the end of the program."""

    def run() -> None:
        try:
            future.set_result(function())
        except Exception as error:
            future.set_exception(error)

    try:
        threading.Thread(target=run, name="claviger", daemon=True).start()
    except RuntimeError as error:  # the process has too many threads
        future.set_exception(error)


def is_serving(target: Target) -> bool:
    """Asks `grpc.health.v1` about `claviger.v1.Crypto`. Its two short messages are not worth a dependency."""
    with grpc.secure_channel(*target.channel_arguments()) as channel, contextlib.suppress(grpc.RpcError):
        check: Any = channel.unary_unary("/grpc.health.v1.Health/Check")
        status, is_cut_off = _send_blocking(check, b"\x0a\x12claviger.v1.Crypto", 2, None)
        return status == b"\x08\x01" and not is_cut_off
    return False
