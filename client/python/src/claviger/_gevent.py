"""Lets other greenlets run during a call. grpcio waits in C, where gevent cannot switch, so a native thread waits.

grpcio's own `init_gevent` would change the whole process, and must run before any other use of grpcio.
"""

import _thread
import contextlib
import os
import sys
import threading
from collections.abc import Callable, Iterator
from functools import cache
from importlib import import_module
from typing import Any

# gunicorn's default for connections per worker. Threads start only when they are needed.
THREADS_MAX = 1000

NativeLock: Any = vars(_thread)["RLock"]  # gevent does not patch this class
_replacing_locks = NativeLock()


def is_gevent_active() -> bool:
    """Each call asks again, because `gunicorn --preload` patches after the client was made."""
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("socket"))


@contextlib.contextmanager
def use_native_locks() -> Iterator[None]:
    """For making a channel. Native threads will share its lock, and they deadlock on a lock of gevent."""
    with _replacing_locks:
        patched = threading.RLock
        vars(threading)["RLock"] = NativeLock
        try:
            yield
        finally:
            vars(threading)["RLock"] = patched


def run_in_native_thread(function: Callable[[], Any]) -> Any:
    def run() -> Any:
        try:
            return function()
        except Exception as error:  # gevent would print it
            return error

    outcome = _thread_pool(os.getpid(), import_module("gevent").get_hub()).spawn(run).get()
    if isinstance(outcome, Exception):
        raise outcome
    return outcome


@cache
def _thread_pool(_pid: int, hub: object) -> Any:
    """The hub's own pool has ten threads, and the program's DNS lookups need them."""
    return import_module("gevent.threadpool").ThreadPool(THREADS_MAX, hub)
