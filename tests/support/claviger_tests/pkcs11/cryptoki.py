"""Calls the module's C interface from Python. The constants and the order of the functions come from p11-kit's header."""

import json
import pickle
import re
import select
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from claviger_tests.node import Node
from claviger_tests.programs import ENVIRONMENT

HERE = Path(__file__).parent
INCLUDE = Path("/usr/include/p11-kit-1")
HEADER = (INCLUDE / "p11-kit/pkcs11.h").read_text()
FUNCTIONS = re.findall(r"^ +CK_C_\w+ (C_\w+);", HEADER, re.M)
UNAVAILABLE = 2**64 - 1
# Only a failing test waits that long.
WAIT_SECONDS = 30


def read_constants(prefix: str) -> SimpleNamespace:
    numbers = re.findall(rf"^#define {prefix}_(\w+)\s+\(?(CKF_ARRAY_ATTRIBUTE \| )?(\w+?)U?L?(?: << (\d+))?\)?$", HEADER, re.M)
    return SimpleNamespace(**{
        name: int(number, 0) << int(shift or 0) | bool(is_array) << 30 for name, is_array, number, shift in numbers if number[0].isdigit()
    })


CKA, CKC, CKF, CKG, CKK, CKM, CKO, CKR, CKS, CKU = (read_constants(f"CK{letter}") for letter in "ACFGKMORSU")
ANSWERS = {number: name for name, number in vars(CKR).items()}


def find_library() -> Path:
    program = shutil.which("claviger")
    assert program, "claviger is not on the path"
    return Path(program).with_name("libclaviger_pkcs11_module.so")


def format_settings(node: Node, **changes: object) -> str:
    """The settings of the program `app`. None leaves a setting out."""
    settings = dict(addr=f"127.0.0.1:{node.grpc}", ca=node.ca, cert=node.cert, key_file=node.key, deadline_ms=20_000) | changes
    return "".join(f"{name} = {json.dumps(value, default=str)}\n" for name, value in settings.items() if value is not None)


def word(number: int) -> bytes:
    return number.to_bytes(8, sys.byteorder)


def mechanism(name: str, *parameters: int) -> list:
    return [getattr(CKM, name), b"".join(map(word, parameters)) or None, 8 * len(parameters)]


def copy_output(target: object, source: Any) -> object:
    if isinstance(target, list):
        target[:] = map(copy_output, target, source)
    elif isinstance(target, bytearray):
        target[:] = source
    return target if isinstance(target, list | bytearray) else source


class Module:
    """The module in a process of its own. `module.C_Name(...)` returns the name of the CKR_ code, such as "OK".

    An argument is a number, None (a null pointer), bytes (input), a bytearray (output), or a list of these (a pointer to
    64-bit words, such as a CK_ULONG, a CK_MECHANISM or a template). The call updates bytearrays and lists.
    """

    def __init__(self, folder: Path, settings: str | bytes | None, **variables: str):
        """Without `settings`, the module looks for its file by itself. HOME is `folder`."""
        self.standard_error = folder / "stderr"
        variables = ENVIRONMENT | dict(HOME=str(folder)) | variables
        if settings is not None:
            (folder / "pkcs11.toml").write_bytes(settings.encode() if isinstance(settings, str) else settings)
            variables["CLAVIGER_PKCS11_CONFIG"] = str(folder / "pkcs11.toml")
        with self.standard_error.open("w") as log:
            command = sys.executable, "-ISB", HERE / "caller.py", find_library()
            self.process: Any = subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log)
        self._log_bytes_read = 0

    def __enter__(self) -> "Module":
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        try:
            self.process.communicate(timeout=0.1 if failure else WAIT_SECONDS)
        except subprocess.TimeoutExpired:
            self.process.kill()
        log = self.standard_error.read_text()
        assert self.process.wait() == 0 or failure, log
        assert failure or all(line.startswith("claviger-pkcs11: ") and "panicked" not in line for line in log.splitlines()), log

    def __getattr__(self, function: str) -> Callable[..., str]:
        def call(*arguments: object) -> str:
            pickle.dump((FUNCTIONS.index(function), list(arguments)), self.process.stdin)
            self.process.stdin.flush()
            assert select.select([self.process.stdout], [], [], WAIT_SECONDS)[0], f"{function} hangs"
            assert self.process.stdout.peek(1), f"{function} ended its host ({self.process.wait()}): {self.read_log()}"
            answer, output = pickle.load(self.process.stdout)
            copy_output(list(arguments), output)
            return ANSWERS[answer]

        if function not in FUNCTIONS:
            raise AttributeError(function)
        return call

    def read_log(self) -> str:
        """What the module wrote to standard error since the last call of this method."""
        new = self.standard_error.read_bytes()[self._log_bytes_read :]
        self._log_bytes_read += len(new)
        return new.decode()

    def expect_log(self, *words: object) -> str:
        """Requires exactly one new line, with all these words."""
        log = self.read_log()
        assert log.count("\n") == 1 and all(str(one) in log for one in words), log
        return log

    def require(self, answer: str) -> None:
        assert answer == "OK", f"{answer}: {self.read_log()}"

    def open_session(self, slot: int = 0) -> "Session":
        """Initializes the module if necessary."""
        if (answer := self.C_Initialize(None)) != "CRYPTOKI_ALREADY_INITIALIZED":
            self.require(answer)
        self.require(self.C_OpenSession(slot, CKF.SERIAL_SESSION, None, None, handle := [0]))
        return Session(self, handle[0])


class Session:
    """`session.C_Name(...)` passes the session's handle as the first argument."""

    def __init__(self, module: Module, handle: int):
        self.module, self.handle = module, handle

    def __getattr__(self, function: str) -> Callable[..., str]:
        call = getattr(self.module, function)
        return lambda *arguments: call(self.handle, *arguments)

    def find(self, **attributes: int | str | bytes) -> list[int]:
        template: list = []
        for name, value in attributes.items():
            value = word(value) if isinstance(value, int) else value.encode() if isinstance(value, str) else value
            template += getattr(CKA, name), value, len(value)
        self.module.require(self.C_FindObjectsInit(template, len(attributes)))
        self.module.require(self.C_FindObjects(handles := [0] * 100, 100, count := [0]))
        self.module.require(self.C_FindObjectsFinal())
        return handles[: count[0]]

    def find_key(self, label: str, kind: int = CKO.PRIVATE_KEY) -> int:
        found = self.find(CLASS=kind, LABEL=label)
        assert len(found) == 1, f"{len(found)} objects have the label {label}: {self.module.read_log()}"
        return found[0]

    def list_labels(self, kind: int = CKO.PRIVATE_KEY) -> list[str]:
        return sorted(self.read(handle, "LABEL").decode() for handle in self.find(CLASS=kind))

    def read(self, handle: int, attribute: str) -> bytes:
        """Asks for the length first, as most programs do."""
        template: list = [getattr(CKA, attribute), None, 0]
        self.module.require(self.C_GetAttributeValue(handle, template, 1))
        template[1] = value = bytearray(template[2])
        self.module.require(self.C_GetAttributeValue(handle, template, 1))
        assert template[2] == len(value), f"the length of {attribute} changed"
        return bytes(value)

    def try_sign(self, key: int, how: list, data: bytes | list[bytes]) -> tuple[str, bytes]:
        """Signs a list in parts. Returns the first answer that is not OK, and checks that the operation has ended."""
        signature, length = bytearray(1024), [1024]
        answer = self.C_SignInit(how, key)
        for part in data if isinstance(data, list) else []:
            answer = self.C_SignUpdate(part, len(part)) if answer == "OK" else answer
        if answer == "OK":
            answer = self.C_SignFinal(signature, length) if isinstance(data, list) else self.C_Sign(data, len(data), signature, length)
        assert self.C_Sign(b"x", 1, None, [0]) == "OPERATION_NOT_INITIALIZED", f"the operation is still active after {answer}"
        return answer, bytes(signature[: length[0]])

    def sign(self, key: int, how: list, data: bytes | list[bytes]) -> bytes:
        answer, signature = self.try_sign(key, how, data)
        self.module.require(answer)
        return signature
