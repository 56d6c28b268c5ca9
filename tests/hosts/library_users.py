"""A Java program and a TypeScript program that keep using keys. Only their libraries repeat a call."""

import contextlib
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Self

from claviger_tests import wait_until
from claviger_tests.drivers import Driver, prepare_driver

LIBRARIES = "java", "typescript"
PLAINTEXT = b"order 4711"
CALL_EVERY_SECONDS = 0.3


class LibraryUsers:
    def __init__(self, folder: Path, variables: dict[str, str], ciphers: tuple[str, ...], signer: str):
        """Each program encrypts with all `ciphers`, and signs with `signer`."""
        self._drivers = {library: Driver(prepare_driver(library, folder), variables) for library in LIBRARIES}
        self._uses = [("encrypt", "decrypt", "ciphertext", dict(name=name, plaintext=PLAINTEXT)) for name in ciphers]
        self._uses.append(("sign", "verify", "signature", dict(name=signer, data=PLAINTEXT)))

        # For each result, the call that checks it.
        self._checks: dict[str, list[tuple[str, dict]]] = {library: [] for library in LIBRARIES}
        self._failures: list[str] = []
        self._expects_outage = False
        self._stops = threading.Event()
        self._threads = [threading.Thread(target=self._repeat, args=(library,)) for library in LIBRARIES]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop_calling()
        for driver in self._drivers.values():
            driver.close()

    def await_calls(self) -> None:
        """Waits until each program has used each key again. No call may have failed so far."""
        wanted = {library: len(checks) + 2 * len(self._uses) for library, checks in self._checks.items()}
        has_called = lambda: all(len(self._checks[library]) >= count for library, count in wanted.items())
        wait_until("both programs use their keys", lambda: self._failures or has_called())
        assert not self._failures

    @contextlib.contextmanager
    def expect_outage(self) -> Iterator[None]:
        """Inside the block, calls may end as `unavailable`. Afterwards, the programs must continue without a restart."""
        self._expects_outage = True
        yield
        self.await_calls()
        self._expects_outage = False

    def check_all_results(self) -> None:
        """Stops the programs' calls. Each library then decrypts and verifies everything that the other has produced."""
        self._stop_calling()
        assert not self._failures

        for writer, reader in zip(LIBRARIES, reversed(LIBRARIES), strict=True):
            for op, fields in self._checks[writer]:
                answer = self._drivers[reader].call(op, **fields)
                assert op == "verify" or answer["plaintext"] == PLAINTEXT

    def _stop_calling(self) -> None:
        self._stops.set()
        for thread in self._threads:
            thread.join()

    def _repeat(self, library: str) -> None:
        try:
            while not self._stops.is_set():
                for use in self._uses:
                    self._stops.wait(CALL_EVERY_SECONDS)
                    self._use_key(library, *use)
        except AssertionError as error:
            self._failures.append(f"{library}: {error}")

    def _use_key(self, library: str, op: str, checking_op: str, result: str, fields: dict) -> None:
        answer = self._drivers[library].attempt(op, **fields)

        if "error" not in answer:
            request = {name: value for name, value in fields.items() if name != "plaintext"}
            self._checks[library].append((checking_op, request | {result: answer[result]}))
        elif not (self._expects_outage and answer["error"]["kind"] == "unavailable"):
            self._failures.append(f"{time.strftime('%X')} {library}, {op} with {fields['name']}: {answer['error']}")
