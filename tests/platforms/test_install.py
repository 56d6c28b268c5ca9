"""The command that installs only `claviger`, from a git URL and outside the checkout."""

import os
import re
import subprocess
from pathlib import Path

from claviger_tests import TOP, run


def test_the_readmes_command_installs_the_command_line_without_rocksdb(tmp_path: Path):
    (line,) = re.findall(r"^    (cargo install [^#\n]*)", (TOP / "README.md").read_text(), re.M)
    command = [*line.replace("REPOSITORY_URL", TOP.as_uri()).split(), "--root", tmp_path, "--profile", "demo"]

    # Without a C++ compiler, RocksDB could not be built.
    variables = {name: value for name, value in os.environ.items() if name != "CARGO_TARGET_DIR"} | dict(CXX="false")
    done = subprocess.run(command, cwd=tmp_path, env=variables, capture_output=True, text=True, timeout=3600)
    assert done.returncode == 0, done.stderr
    assert "rocks" not in done.stderr

    assert [program.name for program in (tmp_path / "bin").iterdir()] == ["claviger"]
    assert run("git", "rev-parse", "--short=12", "HEAD", cwd=TOP).strip() in run(tmp_path / "bin/claviger", "--version")
