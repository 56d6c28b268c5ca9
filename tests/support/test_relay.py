"""The relay in a process with many open files."""

import contextlib
import os
import resource
import socket

from claviger_tests import WAIT_SECONDS, Relay, port_of


def test_a_relay_works_above_1024_descriptors() -> None:
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    with contextlib.ExitStack() as stack:
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(limits[0], 2048), limits[1]))
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
        for _ in range(1024):
            stack.enter_context(open(os.devnull))

        server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        server.settimeout(WAIT_SECONDS)
        relay = stack.enter_context(Relay(f"127.0.0.1:{server.getsockname()[1]}"))
        caller = stack.enter_context(socket.create_connection(("127.0.0.1", port_of(relay.address))))
        caller.sendall(b"x")

        assert stack.enter_context(server.accept()[0]).recv(1) == b"x"
        assert relay.count_request_bytes() == 1
