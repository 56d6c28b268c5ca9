"""Makes `fork` safe with older grpcio. The package imports this module before anything imports grpc.

Without GRPC_ENABLE_FORK_SUPPORT, grpcio 1.60 to 1.78 writes to the parent's file descriptors in a child. The child
may have reused their numbers, so TLS records end up in its own sockets. Later releases are left alone: with
the variable, 1.86 hangs if the process forks during a call.
"""

import importlib.metadata
import os
import sys
import warnings
from collections.abc import Callable
from typing import Any

from ._gevent import NativeLock, is_gevent_active

_VARIABLE = "GRPC_ENABLE_FORK_SUPPORT"
try:
    _needs_variable = [int(part) for part in importlib.metadata.version("grpcio").split(".")[:2]] <= [1, 78]
except importlib.metadata.PackageNotFoundError:  # a bundled program
    _needs_variable = True
_was_set_too_late = False
if _needs_variable and not os.environ.get(_VARIABLE):
    os.environ[_VARIABLE] = "1"
    _was_set_too_late = "grpc" in sys.modules

import grpc  # noqa: E402

from ._errors import ConfigError  # noqa: E402

_grpc_users: set[int] = set()  # the processes that have dialled a node: this one, and those that it was forked from
_forks_must_wait = os.environ.get(_VARIABLE, "").lower() in ("1", "true", "yes")
_forking = NativeLock()
_call_locks: set[Any] = set()  # each blocking call in flight holds one


def delay_forks(send: Callable[[], Any]) -> Callable[[], Any]:
    """Makes `fork` wait for `send`. During a call, grpcio's fork support would hang the child, even a subprocess."""

    def send_with_lock() -> Any:
        with (lock := NativeLock()):
            try:
                with _forking:
                    _call_locks.add(lock)
                return send()
            finally:
                _call_locks.discard(lock)

    # gevent starts every subprocess with `fork`.
    return send_with_lock if _forks_must_wait or is_gevent_active() else send


def _wait_for_calls() -> None:
    _forking.acquire()
    for lock in _call_locks.copy():
        with lock:
            pass


if hasattr(os, "fork"):
    os.register_at_fork(before=_wait_for_calls, after_in_parent=_forking.release, after_in_child=_forking.release)


def check_fork_support(was_forked_in_call: bool) -> None:
    """Raises an error in a child process in which grpcio would hang for ever."""
    version = [int(part) for part in grpc.__version__.split(".")[:2]]
    # 1.60 hangs, and 1.86 is known to work.
    if was_forked_in_call and version < [1, 86]:
        raise ConfigError("this process was forked during a call: fork earlier, or use grpcio 1.86 or later")

    _grpc_users.add(os.getpid())
    if len(_grpc_users) == 1:
        return

    if os.environ.get(_VARIABLE, "").lower() in ("0", "false", "no"):
        raise ConfigError(
            f"this process was forked after a call, and {_VARIABLE} is off: "
            "unset it, or make the first call after the fork"
        )
    if _was_set_too_late:
        warnings.warn(
            f"grpc was imported before claviger, so grpcio {grpc.__version__} may write into this forked process's "
            f"own sockets: start the program with {_VARIABLE}=1",
            RuntimeWarning,
            stacklevel=1,
        )
