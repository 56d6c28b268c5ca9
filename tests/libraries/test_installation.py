"""Installs each library outside the checkout, without a network, and runs the first program of its README as it stands."""

import json
import re
import shutil
import sys
from pathlib import Path

import jwt
import pytest
from claviger_tests import TOP, Cluster, read_blocks, run
from claviger_tests.drivers import GO_ENVIRONMENT
from encryptions import count_encryptions

# `setup` keeps them beside the virtual environment.
WHEELS = Path(sys.prefix).parent / "wheels"
# Without the checkout on Python's path.
PIP_ENVIRONMENT = {"PYTHONPATH": "", "PIP_NO_INDEX": "1", "PIP_FIND_LINKS": str(WHEELS), "PIP_NO_CACHE_DIR": "1"}


@pytest.fixture(scope="session")
def repository(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A git repository with the libraries as they are in the work tree, committed or not."""
    folder = tmp_path_factory.mktemp("repository")
    for name in run("git", "ls-files", "--cached", "--others", "--exclude-standard", "client/go", "client/python", cwd=TOP).splitlines():
        if (TOP / name).exists():
            (folder / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(TOP / name, folder / name)
    for command in (["init"], ["add", "."], ["commit", "--message", "The libraries"]):
        run("git", "-c", "user.name=Test", "-c", "user.email=test@example.org", *command, cwd=folder)
    return folder


@pytest.fixture(scope="session")
def sessions_keys(shared_cluster: Cluster) -> jwt.PyJWKSet:
    """Creates the keys that the READMEs use."""
    shared_cluster.heal()
    shared_cluster.admin("key", "create", "customers")
    shared_cluster.admin("key", "create", "sessions", "--algorithm", "ec_sign_p256_sha256")
    return jwt.PyJWKSet.from_dict(json.loads(run("claviger", "key", "public", "sessions", "--format", "jwks", env=shared_cluster.variables())))


def read_first_program(language: str, lines_max: int) -> str:
    program = read_blocks(f"client/{language}/README.md", language=language)[0]
    assert sum(1 for line in program.splitlines() if line.strip()) <= lines_max
    return program


def check_program(cluster: Cluster, keys: jwt.PyJWKSet, folder: Path, *command: object) -> None:
    """It encrypts, and its last word is a JWT that the key set verifies."""
    before = sum(count_encryptions(node) for node in cluster.nodes)
    token = run(*command, env=cluster.variables() | {"PYTHONPATH": ""}, cwd=folder).split()[-1]
    assert sum(count_encryptions(node) for node in cluster.nodes) > before
    assert jwt.decode(token, keys[jwt.get_unverified_header(token)["kid"]], ["ES256"], options={"verify_aud": False})


@pytest.mark.parametrize("source", ["git", "wheel"])
def test_python_readme(cluster: Cluster, sessions_keys: jwt.PyJWKSet, repository: Path, tmp_path: Path, source: str) -> None:
    (tmp_path / "main.py").write_text(read_first_program("python", 12))
    [dependency] = re.findall(r"^claviger @ .*", (TOP / "client/python/README.md").read_text(), re.MULTILINE)
    package = re.sub(r"https://[^#]+", f"file://{repository}", dependency)
    if source == "wheel":
        run(sys.executable, "-m", "pip", "wheel", "--no-deps", "--wheel-dir", tmp_path, repository / "client/python", env=PIP_ENVIRONMENT)
        [package] = tmp_path.glob("*.whl")
    run(sys.executable, "-m", "venv", "--without-pip", tmp_path / "venv")
    python = tmp_path / "venv/bin/python"
    run(sys.executable, "-m", "pip", "--python", python, "install", "--no-compile", package, env=PIP_ENVIRONMENT)
    assert list(tmp_path.glob("venv/lib/*/site-packages/claviger/py.typed"))
    check_program(cluster, sessions_keys, tmp_path, python, "main.py")


def test_go_readme(cluster: Cluster, sessions_keys: jwt.PyJWKSet, repository: Path, tmp_path: Path) -> None:
    folder = tmp_path / "program"
    folder.mkdir()
    (folder / "main.go").write_text(read_first_program("go", 30))
    git_settings = {f"url.file://{repository}.insteadOf": "https://example.org/claviger", "protocol.allow": "never", "protocol.file.allow": "always"}
    (tmp_path / "gitconfig").touch()
    for setting in git_settings.items():
        run("git", "config", "--file", tmp_path / "gitconfig", *setting)
    downloads = run("go", "env", "GOMODCACHE", env=GO_ENVIRONMENT).strip() + "/cache/download"
    environment = GO_ENVIRONMENT | {
        "GIT_CONFIG_GLOBAL": str(tmp_path / "gitconfig"),
        "GOPRIVATE": "example.org/claviger.git",
        # The other modules come from the usual cache into a new one, so that this repository does not stay in it.
        "GOPROXY": f"file://{downloads}",
        "GOMODCACHE": str(tmp_path / "modules"),
        "GOSUMDB": "off",
        # With -trimpath the next run need not compile them again.
        "GOFLAGS": "-modcacherw -trimpath",
    }
    for command in (["mod", "init", "program"], ["get", "example.org/claviger.git/client/go@HEAD"], ["build"]):
        run("go", *command, env=environment, cwd=folder)
    check_program(cluster, sessions_keys, folder, folder / "program")
