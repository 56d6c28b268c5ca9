"""The blocking client. It runs the coroutines of `AsyncClient` on a transport that never suspends them."""

import copy
import functools
import inspect
from collections.abc import Callable, Coroutine
from typing import Any, Concatenate, Self

from google.protobuf.message import Message

from ._client import AsyncClient
from ._config import Config
from ._transport import BlockingTransport


class _BlockingCalls(AsyncClient):
    _transport = BlockingTransport()


def _run[T](coroutine: Coroutine[Any, Any, T]) -> T:
    try:
        coroutine.send(None)
    except StopIteration as stop:
        result: T = stop.value
        return result
    raise AssertionError("a blocking call was suspended")


def _blocking[**P, T](
    method: Callable[Concatenate[AsyncClient, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Client, P], T]:
    def run(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return _run(method(self._calls, *args, **kwargs))

    functools.update_wrapper(run, method)
    # `Mock(spec=Client)` follows `__wrapped__`, and would return coroutines.
    del vars(run)["__wrapped__"]
    vars(run)["__signature__"] = inspect.signature(method)
    return run


class Client:
    """A blocking client with the calls of `AsyncClient`. Threads may share it. Close it with `with` or `close`."""

    def __init__(self, config: Config | None = None) -> None:
        """Reads the files, but does not connect yet. Without `config` it uses the `CLAVIGER_*` variables."""
        self._calls = _BlockingCalls(config)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def with_options(self, *, timeout: float | None = None, request_id: str | None = None) -> Self:
        """A cheap view of this client with a timeout or an id for the audit log. See `AsyncClient.with_options`."""
        view = copy.copy(self)
        view._calls = self._calls.with_options(timeout=timeout, request_id=request_id)
        return view

    @property
    def revision(self) -> int:
        """The newest revision in any answer to this client."""
        return self._calls.revision

    def at_least(self, revision: int) -> None:
        """From now on every answer reflects at least `revision`, which another program has seen."""
        self._calls.at_least(revision)

    def call[Response: Message](self, request: Message, response_type: type[Response]) -> Response:
        """Makes any unary call of `claviger.v1`. The RPC's `option (retry)` decides whether it is repeated."""
        return _run(self._calls.call(request, response_type))

    close = _blocking(AsyncClient.close)
    encrypt = _blocking(AsyncClient.encrypt)
    decrypt = _blocking(AsyncClient.decrypt)
    re_encrypt = _blocking(AsyncClient.re_encrypt)
    encrypt_batch = _blocking(AsyncClient.encrypt_batch)
    decrypt_batch = _blocking(AsyncClient.decrypt_batch)
    re_encrypt_batch = _blocking(AsyncClient.re_encrypt_batch)
    generate_data_key = _blocking(AsyncClient.generate_data_key)
    random_bytes = _blocking(AsyncClient.random_bytes)
    sign = _blocking(AsyncClient.sign)
    sign_batch = _blocking(AsyncClient.sign_batch)
    sign_jwt = _blocking(AsyncClient.sign_jwt)
    verify = _blocking(AsyncClient.verify)
    public_key = _blocking(AsyncClient.public_key)
    public_key_set = _blocking(AsyncClient.public_key_set)
    create_key = _blocking(AsyncClient.create_key)
    get_key = _blocking(AsyncClient.get_key)
    list_keys = _blocking(AsyncClient.list_keys)
    rotate_key = _blocking(AsyncClient.rotate_key)
    destroy_key = _blocking(AsyncClient.destroy_key)
    encrypt_stream = _blocking(AsyncClient.encrypt_stream)
    decrypt_stream = _blocking(AsyncClient.decrypt_stream)
    encrypt_file = _blocking(AsyncClient.encrypt_file)
    decrypt_file = _blocking(AsyncClient.decrypt_file)
