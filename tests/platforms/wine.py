"""Runs Windows programs under Wine, in a root of Debian 13. Wine shows neither real access lists nor security keys."""

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

from claviger_tests import run

ROOT = Path(os.environ["CLAVIGER_TEST_CROSS_TOOLS"]) / "wine"
BUILT = Path(os.environ["CLAVIGER_TEST_CROSS"]) / "x86_64-pc-windows-gnu/demo"
PREFIX = "/laptop"
SETTINGS = dict(WINEPREFIX=PREFIX, WINEDEBUG="-all", WINEDLLOVERRIDES="mscoree,mshtml=", LANG="C.UTF-8", PATH="/usr/bin:/usr/lib/wine:/usr/sbin")


class Laptop:
    """`home` is the user's profile folder, as Linux sees it. Commands run there."""

    def __init__(self) -> None:
        self.drive = ROOT / PREFIX.lstrip("/") / "drive_c"
        self.home = self.drive / "users/root"

    def is_open_to_everyone(self, name: str) -> bool:
        """Wine keeps an access list as the file's mode. It gives the group whatever the owner may do."""
        return (self.home / name).stat().st_mode & 0o007 != 0

    def command(self, program: str, *words: object) -> list[str]:
        inside = "/" + str(self.home.relative_to(ROOT))
        return ["chroot", str(ROOT), "env", "-C", inside, "wine", program, *map(str, words)]

    def try_run(self, *words: object, program: str = "claviger", env: dict[str, str] | None = None, input: bytes = b"") -> subprocess.CompletedProcess:
        command = self.command(f"C:\\{program}.exe", *words)
        return subprocess.run(command, env=SETTINGS | (env or {}), input=input, capture_output=True, timeout=180)

    def run(self, *words: object, **options) -> bytes:
        done = self.try_run(*words, **options)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout


@contextlib.contextmanager
def start_laptop() -> Iterator[Laptop]:
    """Needs a mount namespace of its own."""
    laptop, prefix = Laptop(), ROOT / PREFIX.lstrip("/")
    shutil.rmtree(prefix, ignore_errors=True)
    prefix.mkdir()
    run("mount", "-t", "proc", "proc", ROOT / "proc")

    # Wine's services would otherwise start with each command, and keep its output open.
    in_root = lambda *words: subprocess.run(
        ["chroot", ROOT, *words], env=SETTINGS, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, timeout=600, check=True,
    )
    in_root("wineserver", "--persistent")
    try:
        in_root("wine", "wineboot", "--init")
        for program in "claviger.exe", "examples/file.exe":
            shutil.copy(BUILT / program, laptop.drive)
        yield laptop
    finally:
        in_root("wineserver", "--kill")
