"""Debian machines that systemd-nspawn boots, on a bridge that leads nowhere else."""

import os
import signal
import subprocess
import threading
from pathlib import Path

from claviger_tests.network import ip
from claviger_tests.programs import run
from claviger_tests.wait import wait_until

ROOTS = Path(os.environ["CLAVIGER_TEST_HOSTS"])
CGROUPS = os.environ["CLAVIGER_TEST_CGROUPS"].split()
SYSTEM_PATH = "/usr/local/bin:/usr/sbin:/usr/bin"
ADDRESSES = {f"claviger-{n}": f"10.78.0.{n}" for n in range(1, 9)} | dict(backup="10.78.0.10", workstation="10.78.0.11", spare="10.78.0.12")
USER = "admin"
# These would change the kernel's settings or the disk, or only use CPU time.
MASKED_UNITS = "systemd-sysctl systemd-binfmt systemd-modules-load systemd-pstore console-getty fstrim.timer apt-daily.timer apt-daily-upgrade.timer"
# The exit status of systemd-nspawn when the machine asks for a reboot.
REBOOT_STATUS = 133


def mount_copy(root: Path, folder: Path) -> Path:
    """A writable view of a cached root. Changes go to `folder`."""
    for name in ("changes", "work", "root"):
        (folder / name).mkdir()
    run("mount", "-t", "overlay", "-o", f"lowerdir={root},upperdir={folder}/changes,workdir={folder}/work", "overlay", folder / "root")
    return folder / "root"


def find_nspawn() -> list[str | Path]:
    """The cached root's own systemd-nspawn and libraries, so that this machine needs none."""
    (libraries,) = (ROOTS / "host/usr/lib").glob("*-linux-gnu")
    (loader,) = libraries.glob("ld-linux*")
    return [loader, "--library-path", f"{libraries}:{libraries}/systemd", ROOTS / "host/usr/bin/systemd-nspawn"]


class Machine:
    """Has one user, who may use sudo and can log in to the other machines with `ssh_key`."""

    def __init__(self, name: str, folder: Path, ssh_key: Path):
        self.name, self.folder = name, folder
        self.root = mount_copy(ROOTS / "host", folder)
        self.home = self.root / "home" / USER
        self.process: subprocess.Popen | None = None
        # podman cannot keep its own overlays on ours.
        (folder / "containers").mkdir()
        self.write("/etc/hostname", name)
        self.write("/etc/machine-id", os.urandom(16).hex() + "\n")
        self.write("/etc/resolv.conf", "")
        self.write("/etc/hosts", "127.0.0.1 localhost\n" + "".join(f"{address} {host}.example.org {host}\n" for host, address in ADDRESSES.items()))
        self.write("/etc/sudoers.d/test", f"{USER} ALL=(ALL:ALL) NOPASSWD: ALL\n")
        self.write("/etc/ssh/ssh_known_hosts", "* " + (self.root / "etc/ssh/ssh_host_ed25519_key.pub").read_text())
        self.write("/etc/skel/.ssh/id_ed25519", ssh_key.read_text()).chmod(0o600)
        self.write("/etc/skel/.ssh/authorized_keys", ssh_key.with_suffix(".pub").read_text())
        run("chroot", self.root, "sh", "-ec", f"useradd --create-home --shell /bin/bash {USER}; systemctl --root=/ mask {MASKED_UNITS}")
        ip(f"netns add {name}")
        ip(f"link add {name} master machines up type veth peer name eth0 netns {name}")
        ip(f"-n {name} address add {ADDRESSES[name]}/24 dev eth0")
        ip(f"-n {name} link set eth0 up")

    def write(self, path: str, text: str) -> Path:
        file = self.root / path.lstrip("/")
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_text(text)
        return file

    def copy_to_home(self, *files: Path) -> None:
        run("cp", "-r", *files, self.home)
        owner = self.home.stat()
        run("chown", "-R", f"{owner.st_uid}:{owner.st_gid}", *(self.home / file.name for file in files))

    def boot(self) -> None:
        suffix = os.urandom(4).hex()
        cgroups = [Path(parent, f"{self.name}-{suffix}") for parent in CGROUPS]
        join_cgroups = "".join(f"mkdir '{cgroup}'; echo $$ > '{cgroup}/cgroup.procs'; " for cgroup in cgroups)
        options = f"""
            --boot --directory={self.root} --machine={self.name} --network-namespace-path=/run/netns/{self.name} --register=no --keep-unit
            --link-journal=no --resolv-conf=off --timezone=off --settings=no --console=read-only --capability=CAP_IPC_LOCK
        """.split()
        for_podman = f"--bind={self.folder}/containers:/var/lib/containers", "--capability=CAP_NET_ADMIN,CAP_BPF", "--system-call-filter=@keyring bpf"
        env = dict(PATH=SYSTEM_PATH, SYSTEMD_NSPAWN_UNIFIED_HIERARCHY="1", SYSTEMD_NSPAWN_API_VFS_WRITABLE="network")
        console = self.folder / "console"
        with console.open("w") as log:
            command = "sh", "-ec", join_cgroups + 'exec "$@"', "sh", *find_nspawn(), *options, *for_podman
            self.process = process = subprocess.Popen(command, env=env, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        wait_until(f"{self.name} boots", lambda: process.poll() is not None or b"Reached target" in console.read_bytes())
        assert self.process.poll() is None, console.read_text()
        self.init = int(run("pgrep", "--parent", self.process.pid))
        self.wait_for("systemctl is-active multi-user.target")

    def reboot(self) -> None:
        self.attempt("sudo systemctl reboot")
        assert self.process and self.process.wait(120) == REBOOT_STATUS
        self.boot()

    def destroy(self) -> None:
        """Cuts the power, and deletes the disk."""
        if self.process and self.process.poll() is None:
            os.kill(self.init, signal.SIGKILL)
            self.process.wait(60)
        ip(f"link delete {self.name}")
        ip(f"netns delete {self.name}")
        run("umount", self.root)
        run("rm", "-r", "--one-file-system", self.folder)

    def attempt(self, lines: str) -> subprocess.CompletedProcess:
        """Runs the lines as the user, up to the first failure. As in one terminal, exported variables and the folder carry over to the next call."""
        script = f"[ ! -e ~/.terminal ] || . ~/.terminal\n{lines}\n" + '{ export -p; echo "cd $PWD"; } > ~/.terminal$$; mv ~/.terminal$$ ~/.terminal'
        # Through the machine's systemd, so that the lines get its cgroups and capabilities, and not ours. In a file, to stay out of its journal.
        script_path = f"/opt/lines-{threading.get_ident()}"
        self.write(script_path, script)
        enter = "nsenter", "--target", str(self.init), "--all", "systemd-run", "--quiet", "--pipe", "--collect", "--property=KillMode=process"
        command = *enter, f"--uid={USER}", "--property=WorkingDirectory=~", "bash", "-euo", "pipefail", script_path
        return subprocess.run(command, env=dict(PATH=SYSTEM_PATH), input="", capture_output=True, text=True, timeout=300)

    def run(self, lines: str) -> str:
        done = self.attempt(lines)
        print(f"{self.name}$ {lines.strip()}\n{done.stdout[-4000:]}{done.stderr[-4000:]}")
        assert done.returncode == 0, f"{self.name}$ {lines}\n{done.stdout}{done.stderr}"
        return done.stdout

    def wait_for(self, lines: str) -> None:
        try:
            wait_until(lines, lambda: self.attempt(lines).returncode == 0)
        except AssertionError:
            # Once more, to report the output.
            self.run(lines)
