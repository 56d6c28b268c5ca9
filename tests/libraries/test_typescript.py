"""The TypeScript library outside the checkout: its installation without a network, its README, and the calls that its driver lacks."""

import json
import os
import shutil
from collections.abc import Iterator
from pathlib import Path

import claviger
import jwt
import pytest
from claviger.testing import DevNode, start_dev_node
from claviger_tests import TOP, read_block, read_blocks, run
from claviger_tests.drivers import TYPESCRIPT, build_typescript

README = "client/typescript/README.md"
# npm finds a package in its cache by the registry's address, which is in the user's settings.
NPM_ENVIRONMENT = {name: value for name, value in os.environ.items() if name == "HOME" or name.lower().startswith("npm_config_")} | {
    "npm_config_cache": str(TYPESCRIPT / "npm-cache"),
    "npm_config_offline": "true",
    "npm_config_audit": "false",
}


@pytest.fixture(scope="module")
def node() -> Iterator[DevNode]:
    with start_dev_node() as started, claviger.Client(started.admin) as admin:
        admin.create_key("customers")
        admin.create_key("sessions", "ec_sign_p256_sha256")
        yield started


@pytest.fixture(scope="module")
def repository(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A git repository with the library as it is in the work tree, committed or not, under the tag of its version."""
    build_typescript()
    folder = tmp_path_factory.mktemp("repository")
    library = folder / "client/typescript"
    shutil.copytree(TOP / "client/typescript", library, ignore=shutil.ignore_patterns("node_modules", "dist", "*.tgz"))

    version = json.loads((library / "package.json").read_text())["version"]
    for command in (["init"], ["add", "."], ["commit", "--message", "The library"], ["tag", f"v{version}"]):
        run("git", "-c", "user.name=Test", "-c", "user.email=test@example.org", *command, cwd=folder)
    return folder


@pytest.fixture(scope="module")
def project(repository: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A project that has followed the README: it has cloned the repository, built the package, and installed the package."""
    folder = tmp_path_factory.mktemp("project")
    (folder / "package.json").write_text("{}")
    commands = read_block(README, "Install").replace("https://example.org/claviger.git", f"file://{repository}")
    run("sh", "-ec", commands, env=NPM_ENVIRONMENT | {"TMPDIR": str(tmp_path_factory.mktemp("clones"))}, cwd=folder)
    return folder


def test_the_first_program(node: DevNode, project: Path) -> None:
    (project / "program.mjs").write_text(read_block(README, "Get started", "js"))
    email, token = run("node", "program.mjs", env=dict(node.app_env), cwd=project).split()
    assert email == "ada@example.org"

    with claviger.Client(node.app) as client:
        [jwk] = json.loads(client.public_key_set("sessions"))["keys"]
    assert jwt.decode(token, jwt.PyJWK(jwk), ["ES256"])["sub"] == "7"


def test_require_and_import_give_the_same_classes(project: Path) -> None:
    program = 'import("@claviger/client").then((esm) => console.log(esm.RefusedError === require("@claviger/client").RefusedError))'
    assert run("node", "--eval", program, cwd=project) == "true\n"


def test_the_snippets_compile_and_run(node: DevNode, project: Path) -> None:
    outputs = ["bob@example.org\n", "the report\n", "not_found\n", "pass 1\n"]
    for number, snippet in enumerate(read_blocks(README, language="ts")):
        (project / f"{number}.mts").write_text(snippet)
    (project / "report.txt").write_text("the report\n")
    flags = "--strict", "--module", "node16", "--target", "es2022"
    run(TYPESCRIPT / "node_modules/.bin/tsc", *flags, *project.glob("*.mts"), cwd=project)

    for program, output in zip(sorted(project.glob("[0-9].mjs")), outputs, strict=True):
        assert output in run("node", program, env=dict(node.app_env), cwd=project)


def test_the_calls_that_the_driver_lacks() -> None:
    assert "fail 0\n" in run("node", build_typescript() / "calls.mjs")
