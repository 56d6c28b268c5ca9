"""Starts a real development node for a service's tests."""

import contextlib
import shlex
import shutil
import subprocess
import tempfile
import threading
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from ._config import Config, StrPath
from ._errors import ConfigError

__all__ = ["DevNode", "start_dev_node"]


@dataclass(frozen=True)
class DevNode:
    """How to connect to a running `clavigerd dev`."""

    admin: Config
    """The administrator, who can create and rotate keys."""
    app: Config
    """A program that can use the keys of the tenant `default`."""
    app_env: Mapping[str, str]
    """`app` as `CLAVIGER_*` variables, for code that calls `Client()`."""


@contextlib.contextmanager
def start_dev_node(program: StrPath = "clavigerd", *, timeout: float = 60) -> Iterator[DevNode]:
    """Runs `clavigerd dev` on a free loopback port. Leaving the block stops the node and deletes its keys.

    Raises `ConfigError`, with the node's log, if the node is not ready within `timeout` seconds.
    """
    if (path := shutil.which(program)) is None:
        raise ConfigError(f"cannot find {program}: put it on PATH, or pass its path to start_dev_node")

    with tempfile.TemporaryDirectory(prefix="claviger-") as folder:
        data = Path(folder, "data")
        log = Path(folder, "log")
        command: list[StrPath] = [path, "dev", "--data", data, "--listen", "127.0.0.1:0"]
        with (
            log.open("wb") as stderr,
            subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=stderr) as process,
        ):
            try:
                if not _wait_for_banner(process, timeout):
                    ending = log.read_text(errors="replace")[-2000:].strip()
                    raise ConfigError(f"`{path} dev` exited, or was not ready within {timeout} s; its log: {ending}")

                admin_env = _read_variables(data / "env")
                app_env = _read_variables(data / "env-app")
                yield DevNode(Config.from_env(admin_env), Config.from_env(app_env), app_env)
            finally:
                process.kill()


def _wait_for_banner(process: subprocess.Popen[bytes], timeout: float) -> bool:
    """The node prints its banner when it is open and has written its files."""
    timer = threading.Timer(timeout, process.kill)
    timer.start()
    try:
        return any(b"CLAVIGER_ADDR" in line for line in process.stdout or ())
    finally:
        timer.cancel()


def _read_variables(path: Path) -> dict[str, str]:
    return dict(word.split("=", 1) for word in shlex.split(path.read_text()) if word != "export")
