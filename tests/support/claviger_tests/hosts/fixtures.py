"""The package, the machines and the image, as fixtures."""

import os
import re
import resource
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from claviger_tests.hosts.machines import ROOTS, USER, Machine, mount_copy
from claviger_tests.network import ip
from claviger_tests.programs import TOP, run

PROGRAMS = Path(os.environ["CLAVIGER_TEST_PROGRAMS"])
# A container inside a test machine cannot raise its limits, and may have no cgroup controllers.
OPEN_FILES_MAX = min(65536, resource.getrlimit(resource.RLIMIT_NOFILE)[1])
CONTAINERS_CONF = f"""
[containers]
pids_limit = 0
default_ulimits = ["nofile={OPEN_FILES_MAX}:{OPEN_FILES_MAX}", "nproc=4096:4096"]
base_hosts_file = "none"
"""
# Replaces the Dockerfile's first stage, which downloads and compiles.
BUILD_STAGE = """
FROM scratch AS build
COPY out /out
COPY ca-certificates.crt /etc/ssl/certs/
"""

Boot = Callable[[str], Machine]


def install_libraries(root: Path) -> None:
    """Programs that were built for tests may link a RocksDB that Debian does not have."""
    (root / "opt/lib").mkdir()
    folders = PROGRAMS, Path(os.environ.get("CLAVIGER_TEST_OLD_PROGRAMS", PROGRAMS))
    for library in set(re.findall(r"=> (/(?!lib|usr/lib)\S+)", run("ldd", *(folder / "clavigerd" for folder in folders)))):
        shutil.copy(library, root / "opt/lib")
    (root / "etc/ld.so.conf.d/00-test.conf").write_text("/opt/lib\n")
    run("chroot", root, "ldconfig")


def build_package(source: Path, programs: Path, folder: Path) -> Path:
    folder.mkdir(exist_ok=True)
    env = dict(FOR_THIS_MACHINE="1", QUICK="1", DPKG_DEB_COMPRESSOR_TYPE="none", TMPDIR=str(folder))
    run(source / "deploy/package/build.sh", programs, folder, env=env)
    return next(folder.glob("claviger_*.deb"))


@pytest.fixture(scope="session")
def package(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return build_package(TOP, PROGRAMS, tmp_path_factory.mktemp("package"))


@pytest.fixture
def boot(tmp_path: Path) -> Iterator[Boot]:
    """Boots a new machine, which does not have the package yet."""
    machines: list[Machine] = []
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", tmp_path / "ssh-key")
    ip("link add machines up type bridge")

    def boot_machine(name: str) -> Machine:
        (tmp_path / name).mkdir()
        machine = Machine(name, tmp_path / name, tmp_path / "ssh-key")
        machines.append(machine)
        install_libraries(machine.root)
        machine.boot()
        return machine

    yield boot_machine
    ip("link delete machines")
    for machine in (machine for machine in machines if machine.root.exists()):
        # pytest shows this only after a failure.
        print(machine.attempt(r"sudo journalctl | grep -E '^(\S+ +){4}claviger' | tail -n 20").stdout)
        machine.destroy()


@pytest.fixture
def container_host(boot: Boot, package: Path, tmp_path: Path) -> Machine:
    """A machine with `claviger`, and with the image `claviger` in podman. Its user's `docker` talks to podman."""
    host = boot("workstation")
    host.copy_to_home(package)
    host.write("/etc/containers/containers.conf", CONTAINERS_CONF)
    host.write("/etc/systemd/system/podman.socket.d/test.conf", f"[Socket]\nListenStream=\nListenStream=/run/docker.sock\nSocketGroup={USER}\n")
    base = mount_copy(ROOTS / "base", tmp_path)
    install_libraries(base)
    run("tar", "-C", base, "-cf", host.root / "opt/base.tar", ".")
    run("umount", base)
    last_stage = (TOP / "deploy/docker/Dockerfile").read_text().rsplit("\nFROM ", 1)[1]
    host.write("/opt/image/Dockerfile", f"{BUILD_STAGE}FROM {last_stage}")
    host.run("""
        sudo dpkg -i claviger_*.deb
        sudo install -D -t /opt/image/out /usr/bin/claviger*
        sudo cp /etc/ssl/certs/ca-certificates.crt /opt/image
        sudo podman import --quiet /opt/base.tar docker.io/library/debian:bookworm-slim
        sudo podman build --pull=never --network=none --layers=false --ulimit nofile=4096:4096 --ulimit nproc=4096:4096 \\
          --tag docker.io/library/claviger /opt/image
        sudo systemctl daemon-reload
        sudo systemctl stop podman.service
        sudo systemctl restart podman.socket
    """)
    return host
