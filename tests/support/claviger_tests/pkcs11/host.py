"""Compiles the C host of this folder, prepares its keys, and runs its scenarios."""

import os
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from claviger_tests.node import Node
from claviger_tests.pkcs11.cryptoki import HERE, INCLUDE, WAIT_SECONDS, Module, find_library, format_settings, mechanism
from claviger_tests.programs import ENVIRONMENT, run
from claviger_tests.relay import Relay
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PublicKey
from cryptography.hazmat.primitives.serialization import load_pem_public_key

KEYS = dict(ed="ec_sign_ed25519", disabled="ec_sign_ed25519", p256="ec_sign_p256_sha256", rsa="rsa_sign_2048")
MESSAGES = 16
# Each scenario, and the connections that it opens. One more than expected means that a connection was disturbed.
SCENARIOS = {
    "fork_once": 2,
    "fork_into_chroot": 2,
    "fork_into_chroot finalized": 2,
    "fork_before_connecting": 1,
    "fork_before_connecting finalized": 1,
    "fork_twice": 3,
    "fork_twice idle": 2,
    "fork_during_call": 2,
    "fork_while_signing 40": 41,
    "fork_while_initializing 40": 40,
    "dlclose": None,
    "exit_handler before_dlopen": None,
    "exit_handler after_dlopen": None,
    "exit_handler destructor": None,
    "exit_in_signal_handler": None,
    "exit_without_finalize": 1,
    "no_descriptor_after_finalize": 1,
    "thread_destructor": None,
    "close_during_call": None,
    "broken_connections close": 7,
    "broken_connections reset": 7,
    "broken_connections close_and_reset": 7,
    "broken_standard_error closed_pipe": 1,
    "broken_standard_error full_pipe": 1,
    "broken_standard_error full_nonblocking_pipe": 1,
    "broken_standard_error closed": 1,
    "broken_standard_error all_closed": 1,
    "connection_as_standard_error": None,
    "interrupted_calls": 1,
    "cancelled_thread": 1,
    "pending_cancellation": 1,
    "small_stack": 1,
    "own_allocator": 1,
    "process_state": 1,
    "many_threads 64": 1,
    "many_initializations": None,
    "list_tokens 2": 0,
}
# A longer chunk holds an answer. A shorter one is an HTTP/2 ping, or the like.
ANSWER_BYTES_MIN = 64
# What the host may ask of its relay.
RELAY_REQUESTS: dict[str, Callable[[Relay], None]] = {
    "hold": Relay.hold_answers,
    "await_held_answer": lambda relay: relay.wait_for_held_answers(ANSWER_BYTES_MIN),
    "release": Relay.release_answers,
    # The module's first write then succeeds, and its second raises SIGPIPE.
    "close": Relay.break_connections,
    # The module's first read or write then fails, and the next write raises SIGPIPE.
    "reset": lambda relay: relay.break_connections(fin=False, reset=True),
    # The module's first write then raises SIGPIPE.
    "close_and_reset": lambda relay: relay.break_connections(fin=True, reset=True),
}


class Host:
    def __init__(self, node: Node):
        self.node, self.folder = node, node.folder
        self.program = self.compile("host", "fork.c", "exit.c", "signals.c", "resources.c", "random_calls.c")
        for name, algorithm in KEYS.items():
            node.admin("key", "create", name, "--algorithm", algorithm)
        node.admin("key", "disable", "disabled")
        public_key = load_pem_public_key(node.admin("key", "public", "ed")["pem"].encode())
        assert isinstance(public_key, Ed25519PublicKey)
        with Module(self.folder, format_settings(node)) as module, (self.folder / "signatures").open("wb") as file:
            session = module.open_session(1)
            for message in (bytes([number]) for number in range(MESSAGES)):
                signature = session.sign(session.find_key("ed"), mechanism("EDDSA"), message)
                public_key.verify(signature, message)
                file.write(signature)

    def compile(self, name: str, *arguments: str) -> Path:
        flags = "-std=gnu23", "-Wall", "-Wextra", "-Werror", "-g", "-pthread", "-rdynamic", f"-I{INCLUDE}"
        run("gcc", *flags, "-o", self.folder / name, "host.c", *arguments, cwd=HERE)
        return self.folder / name

    def run(
        self, scenario: str, relay: Relay | None = None, *, command: tuple = (), seconds: int = WAIT_SECONDS, has_settings: bool = True,
        **settings: object,
    ) -> str:
        """Fails unless the scenario passes. `command` replaces the program. Returns its standard error."""
        file, log = self.folder / "pkcs11.toml", self.folder / "stderr"
        file.write_text(format_settings(self.node, **(dict(addr=relay.address) if relay else {}) | settings))
        variables = ENVIRONMENT | dict(HOME=str(self.folder)) | (dict(CLAVIGER_PKCS11_CONFIG=str(file)) if has_settings else {})
        words, failures = (*(command or [self.program]), find_library(), *scenario.split()), []
        with log.open("w") as errors, subprocess.Popen(
            words, env=variables, cwd=self.folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=errors, text=True
        ) as process:
            assert process.stdin and process.stdout
            watchdog = threading.Timer(seconds, process.kill)
            watchdog.start()
            try:
                for line in process.stdout:
                    if line.startswith("relay "):
                        assert relay
                        RELAY_REQUESTS[line.split()[1]](relay)
                        os.write(process.stdin.fileno(), b".")
                    else:
                        failures.append(line)
                status = process.wait()
            finally:
                watchdog.cancel()
                process.kill()
        ending = "hung" if status == -signal.SIGKILL else f"died of {signal.Signals(-status).name}" if status < 0 else f"exited {status}"
        text = log.read_text(errors="replace")
        assert status == 0 and not failures and "panicked" not in text, f"{scenario}: the host {ending}\n{''.join(failures)}{text[-2000:]}"
        return text


@pytest.fixture(scope="module")
def host(node: Node) -> Host:
    return Host(node)


@pytest.fixture
def relay(node: Node) -> Iterator[Relay]:
    with Relay(node.address) as one:
        yield one
