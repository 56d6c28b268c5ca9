"""Starts a library's driver, and speaks the protocol of tests/libraries/README.md with it."""

import json
import os
import re
import select
import shutil
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from claviger_tests.programs import ENVIRONMENT, TOP, run
from claviger_tests.wait import WAIT_SECONDS

LIBRARIES = ("rust", "go", "blocking", "asyncio", "typescript", "java")
HERE = TOP / "tests/libraries"
BYTES_FIELDS = ("plaintext", "ciphertext", "data", "signature")
# Go finds its caches by these. `setup` has downloaded the modules.
GO_ENVIRONMENT = {name: value for name, value in os.environ.items() if name.startswith("GO") or name in ("HOME", "XDG_CACHE_HOME")} | {
    "GOPROXY": "off"
}

# `setup` has installed the libraries' dependencies here.
TYPESCRIPT = Path(os.environ["CLAVIGER_TEST_LIBRARIES"], "typescript")
JAVA = Path(os.environ["CLAVIGER_TEST_LIBRARIES"], "java")
# A quick start, and a young generation so small that the peak memory shows what the library keeps.
JAVA_OPTIONS = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Xmn8m"]
# The JVM would write its own warnings to standard output, between the driver's answers.
JAVA_OPTIONS += ["-Xlog:disable", "-Xlog:all=warning:stderr"]


def build_typescript() -> Path:
    """Returns the folder of the programs that use the compiled library."""
    run(HERE / "typescript/build", TYPESCRIPT)
    return TYPESCRIPT / "programs"


def copy_java(folder: Path) -> list[str]:
    """Copies what `java/build` has built. Returns the command `java` with the library, the driver and the benchmark on its class path."""
    target = JAVA / "tree/client/java/target"
    assert (JAVA / "lock").exists(), "the Java library is not built: use `make test-libraries`"
    run("flock", JAVA / "lock", "cp", "-r", target / "dependency", JAVA / "tree/programs", *target.glob("claviger-*.jar"), folder)
    return ["java", "-cp", f"{folder}/*:{folder}/dependency/*:{folder}/programs"]


def build_go(package: str, program: Path) -> Path:
    run("go", "build", "-o", program, package, env=GO_ENVIRONMENT, cwd=HERE / "go")
    return program


def prepare_driver(library: str, folder: Path) -> list[str]:
    """Returns the driver's command."""
    if library == "go":
        return [str(build_go(".", folder / "go-driver"))]
    if library == "typescript":
        # With a small young generation, the peak memory shows what the library keeps.
        return ["node", "--max-semi-space-size=1", str(build_typescript() / "driver.mjs")]
    if library == "java":
        return [*copy_java(folder), *JAVA_OPTIONS, "Driver"]
    if library == "rust":
        program = shutil.which("library_driver")
        assert program, "library_driver is not on the path: use `make test-libraries`"
        return [program]
    return [sys.executable, str(HERE / "python_driver.py"), library]


def decode_bytes_fields(answer: dict[str, Any]) -> dict[str, Any]:
    return {name: bytes.fromhex(value) if name in BYTES_FIELDS else value for name, value in answer.items()}


def kind_and_reason(answer: dict[str, Any]) -> tuple[str, str]:
    assert "error" in answer, "the call succeeded"
    return answer["error"]["kind"], answer["error"]["reason"]


class Driver:
    """One process, and so one client. Requests and answers hold `bytes` where the protocol has hex."""

    def __init__(self, command: list[str], variables: dict[str, str]) -> None:
        self.process = subprocess.Popen(command, env=ENVIRONMENT | variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert self.process.stdin and self.process.stdout
        self._requests, self._answers = self.process.stdin, self.process.stdout

    def send(self, op: str, **fields: object) -> None:
        line = json.dumps({"op": op, **fields}, default=lambda value: value.hex() if isinstance(value, bytes) else str(value))
        self._requests.write(line.encode() + b"\n")
        self._requests.flush()

    def receive(self) -> dict[str, Any]:
        # `select` fails above 1,024 descriptors, which a long cut can reach.
        poll = select.poll()
        poll.register(self._answers, select.POLLIN)
        assert poll.poll(1000 * WAIT_SECONDS), f"no answer after {WAIT_SECONDS} s"
        line = self._answers.readline()
        assert line, "the driver has ended"
        return json.loads(line, object_hook=decode_bytes_fields)

    def attempt(self, op: str, **fields: object) -> dict[str, Any]:
        """The answer, which may be an error."""
        self.send(op, **fields)
        return self.receive()

    def call(self, op: str, **fields: object) -> dict[str, Any]:
        answer = self.attempt(op, **fields)
        assert "error" not in answer, f"{op}: {answer}"
        return answer

    def fail(self, op: str, **fields: object) -> tuple[str, str]:
        """The kind and the reason of the error that the call must end with."""
        return kind_and_reason(self.attempt(op, **fields))

    def peak_memory_bytes(self) -> int:
        return 1024 * int(re.findall(r"VmHWM:\s*(\d+) kB", Path(f"/proc/{self.process.pid}/status").read_text())[0])

    def close(self) -> None:
        """Fails if the library keeps its program from ending."""
        try:
            self.process.communicate(timeout=WAIT_SECONDS)
        finally:
            self.process.kill()
        assert self.process.wait() == 0


# Starts a driver. Keywords replace variables: `ADDR="..."` sets CLAVIGER_ADDR, and None removes one.
Connect = Callable[..., Driver]
