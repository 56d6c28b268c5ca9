"""A WSGI application that makes its client, and a first call, while it is imported."""

import importlib
import os
import sys
from collections.abc import Callable

import claviger

# gevent imports these modules at their first use. By then the worker may run as a user that cannot read root's copy of gevent.
if "gevent" in sys.modules:
    importlib.import_module("gevent.resolver.thread")
    importlib.import_module("gevent.threadpool")

KEY = os.environ["KEY"]
client = claviger.Client()
client.get_key(KEY)


def application(request: dict[str, str], start_response: Callable[..., object]) -> list[bytes]:
    path = request["PATH_INFO"].encode()
    if path == b"/rotate":
        client.rotate_key(KEY)
    elif path != b"/ping":
        path = client.decrypt(KEY, client.encrypt(KEY, path).ciphertext)
    start_response("200 OK", [])
    return [path]
