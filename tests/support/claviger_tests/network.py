"""Ports and addresses on loopback, and network devices."""

import contextlib
import os
import random
import socket

from claviger_tests.programs import run

# For the clients in this process.
os.environ["no_proxy"] = "*"
_given_ports: set[int] = set()


def free_port() -> int:
    """Below the ephemeral range, so that no outgoing connection takes the port before its server starts."""
    while True:
        port = random.randrange(20_000, 32_000)
        if port in _given_ports:
            continue

        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            _given_ports.add(port)
            return port


def free_address() -> str:
    return f"127.0.0.1:{free_port()}"


def port_of(address: str) -> int:
    return int(address.split(":")[1])


def is_listening(address: str) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port_of(address))) == 0


def ip(words: str, inside: int | None = None) -> None:
    """Runs `ip`. `inside` is a process whose network namespace it enters first."""
    enter = ("nsenter", "-t", inside, "-n") if inside else ()
    run(*enter, "ip", *words.split(), env=dict(PATH="/usr/sbin:/usr/bin"))
