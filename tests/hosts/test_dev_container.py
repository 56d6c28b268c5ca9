"""docs/dev-container.md, with the real Docker client, Compose and Testcontainers, and podman as their engine."""

import os
import sys
from pathlib import Path

from claviger_tests import read_block, read_blocks, run
from claviger_tests.hosts.machines import ROOTS, Machine

PAGE = "docs/dev-container.md"
DECRYPT = "claviger decrypt --key customers < hello.enc"


def start_in_background(host: Machine, lines: str) -> None:
    host.run(f"rm -f dev.log; (\n{lines}) > dev.log 2>&1 &")
    host.wait_for("cat dev.log; grep -q 'node is up' dev.log")


def stop(host: Machine) -> None:
    host.run("docker stop claviger-dev")
    host.wait_for('[ -z "$(docker ps --all --quiet)" ]')


def check_docker(host: Machine) -> None:
    start, use = read_blocks(PAGE, "Docker")
    refused = host.attempt(start.replace("mkdir -p dev", "sudo mkdir dev"))
    assert "must be able to write this folder" in refused.stderr
    host.run("sudo rmdir dev")

    start_in_background(host, start)
    assert "sessions" in host.run(use)
    host.run("echo hello | claviger encrypt --key customers > hello.enc")
    assert host.run("stat --format '%U %a' dev/tls/app.key dev/slot.key") == host.run('echo "$USER 600"') * 2
    stop(host)

    start_in_background(host, start.replace("127.0.0.1:7001:", "127.0.0.1:7101:"))
    assert host.run(f". dev/env-app; export CLAVIGER_ADDR=127.0.0.1:7101; {DECRYPT}") == "hello\n"
    stop(host)


def check_compose(host: Machine) -> None:
    """Uses the folder and the ciphertext of `check_docker`."""
    program = """
  program:
    image: claviger
    profiles: [later]
    user: ${DEV_USER}
    volumes: ["${PWD}/dev:${PWD}/dev"]
    entrypoint: [sh, -c, ". ${PWD}/dev/env-app && CLAVIGER_ADDR=claviger:7001 claviger decrypt --key customers"]
"""
    (host.home / "compose.yml").write_text(read_block(PAGE, "Compose", "yaml") + program)
    host.run(read_block(PAGE, "Compose"))
    assert host.run(DECRYPT) == "hello\n"
    assert host.run("docker compose run --rm -T program < hello.enc") == "hello\n"
    host.run("docker compose down")


def check_testcontainers(host: Machine, folder: Path) -> None:
    """The machine has no Python, so ours runs in the machine's network."""
    folder.mkdir()
    (folder / "test_page.py").write_text(read_block(PAGE, "Testcontainers", "python"))
    env = dict(
        HOME=str(folder),
        PYTHONPATH=f"{ROOTS}/python:{os.environ['PYTHONPATH']}",
        DOCKER_HOST=f"unix:///proc/{host.init}/root/run/docker.sock",
        # Otherwise Testcontainers guesses the address, if the suite itself runs in a container.
        TESTCONTAINERS_CONNECTION_MODE="docker_host",
        TESTCONTAINERS_HOST_OVERRIDE="127.0.0.1",
        # Its image cannot be pulled here.
        TESTCONTAINERS_RYUK_DISABLED="true",
    )
    pytest = sys.executable, "-B", "-m", "pytest", "--basetemp", folder / "tmp"
    assert "1 passed" in run("nsenter", "--target", host.init, "--net", *pytest, env=env, cwd=folder)


def test_dev_container_page(container_host: Machine, tmp_path: Path) -> None:
    """One test, because a machine with the image takes long to prepare."""
    check_docker(container_host)
    check_compose(container_host)
    check_testcontainers(container_host, tmp_path / "service")
