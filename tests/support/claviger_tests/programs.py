"""Runs commands and servers, without the settings of the person who runs the tests."""

import contextlib
import os
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

from claviger_tests.wait import wait_until

TOP = Path(__file__).resolve().parents[3]
# No proxy, token or cloud credential.
ENVIRONMENT = {name: os.environ[name] for name in ("PATH", "PYTHONPATH", "PYTHONDONTWRITEBYTECODE") if name in os.environ}
# Enough to compile a Go program on a busy machine.
COMMAND_SECONDS_MAX = 600


def try_run(*command: object, env: dict[str, str] | None = None, input: str = "", cwd: Path | None = None) -> subprocess.CompletedProcess[str]:
    """Runs a command that may fail. `env` adds to ENVIRONMENT."""
    words = [str(word) for word in command]
    return subprocess.run(words, env=ENVIRONMENT | (env or {}), input=input, cwd=cwd, capture_output=True, text=True, timeout=COMMAND_SECONDS_MAX)


def run(*command: object, env: dict[str, str] | None = None, input: str = "", cwd: Path | None = None) -> str:
    """Returns the command's standard output. If the command fails, raises an AssertionError with all its output."""
    done = try_run(*command, env=env, input=input, cwd=cwd)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@contextlib.contextmanager
def running(log: Path, ready: Callable[[], object], *command: object, env: dict[str, str] | None = None) -> Iterator[subprocess.Popen[bytes]]:
    """Starts a server in the folder of its log, and waits until `ready` is true. Kills the server when the block ends."""
    words = [str(word) for word in command]
    with log.open("a") as out:
        process = subprocess.Popen(words, env=ENVIRONMENT | (env or {}), stdout=out, stderr=out, cwd=log.parent)

    try:
        with showing_log(log):
            wait_until(f"{words[0]} is ready", lambda: process.poll() is not None or ready(), retry_on=(OSError, AssertionError))
            assert process.returncode is None, f"{words[0]} has exited"
        yield process
    finally:
        process.kill()
        process.wait()


@contextlib.contextmanager
def showing_log(log: Path) -> Iterator[None]:
    """Adds the end of the log to a failed assertion."""
    try:
        yield
    except AssertionError as error:
        error.add_note(log.read_text()[-4000:])
        raise


def write_private(path: Path, content: bytes) -> None:
    """Replaces the file in one step, as the kubelet does."""
    new = path.with_name(path.name + ".new")
    new.touch(0o600)
    new.write_bytes(content)
    new.replace(path)
