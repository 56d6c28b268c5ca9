"""Slots and keys on tokens other than SoftHSM: a TPM through tpm2-pkcs11, and openCryptoki."""

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from claviger_tests import P256, needs_isolation, run, running
from claviger_tests.hsm import HsmCluster
from claviger_tests.hsm_checks import check_node_opens_itself, check_same_bytes_as_software, read_findings
from claviger_tests.softhsm import LABEL, PIN, Token
from installed import PRODUCTS

OFFICER_PIN = "87654321"
BUS = """<busconfig><type>session</type><listen>{}</listen>
<policy context="default"><allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy></busconfig>"""
# openCryptoki has fixed paths, users and shared memory, so it gets namespaces of its own. They end when standard input closes.
BOOT_OPENCRYPTOKI = """
root=$1
mkdir layers
mount -t tmpfs tmpfs layers
for folder in etc usr var; do
  mkdir layers/$folder layers/$folder.work
  mount -t overlay overlay -o "lowerdir=/$folder,upperdir=layers/$folder,workdir=layers/$folder.work" /$folder
done
mount -t tmpfs -o mode=755 tmpfs /run
mount -t tmpfs tmpfs /dev/shm

groupadd --force pkcs11
id pkcsslotd > /dev/null 2>&1 || useradd --system --gid pkcs11 pkcsslotd
install -d -o pkcsslotd -g pkcs11 -m 770 {/run,/var/log}/opencryptoki /run/lock/opencryptoki{,/swtok} /var/lib/opencryptoki{,/swtok{,/TOK_OBJ}}
install -D -g pkcs11 -m 640 "$root/etc/opencryptoki/strength.conf" /etc/opencryptoki/strength.conf
printf 'version opencryptoki-3.23\\nslot 0\\n{\\nstdll = libpkcs11_sw.so\\ntokversion = 3.12\\n}\\n' > /etc/opencryptoki/opencryptoki.conf

# All processes derive the key of their shared memory from this file.
touch /usr/sbin/pkcsslotd
mkdir /run/programs
mount --bind "$root" /run/programs
libraries=$(echo /run/programs/usr/lib/*-linux-gnu)
setpriv --reuid pkcsslotd --regid pkcs11 --clear-groups "$libraries"/ld-linux* --library-path "$libraries" /run/programs/usr/sbin/pkcsslotd >&2
echo ready
read -r _
"""


@dataclass
class OtherToken(Token):
    folder: Path
    module: Path = Path()
    variables: dict[str, str] = field(default_factory=dict)
    launcher: tuple = ()
    has_slot_key: bool = False

    def is_empty(self) -> bool:
        """A node asks this before each start, and then makes the key."""
        was_empty, self.has_slot_key = not self.has_slot_key, True
        return was_empty


@contextlib.contextmanager
def start_tpm(folder: Path) -> Iterator[OtherToken]:
    root, socket = PRODUCTS / "tpm/usr", folder / "tpm"
    (libraries,) = root.glob("lib/*-linux-gnu")
    search_path = f"{libraries}:{libraries}/swtpm:{root.parent}/lib/{libraries.name}"
    variables = dict(LD_LIBRARY_PATH=search_path, TPM2_PKCS11_STORE=str(folder), TPM2_PKCS11_TCTI="tabrmd:bus_type=session")
    variables |= dict(DBUS_SESSION_BUS_ADDRESS=f"unix:path={folder}/bus")
    token = OtherToken(folder, libraries / "libtpm2_pkcs11.so.1", variables)

    sockets = "--server", f"type=unixio,path={socket}", "--ctrl", f"type=unixio,path={socket}.ctrl"
    swtpm = root / "bin/swtpm", "socket", "--tpm2", "--tpmstate", f"dir={folder}", *sockets, "--flags", "not-need-init,startup-clear"
    (config := folder / "bus.conf").write_text(BUS.format(variables["DBUS_SESSION_BUS_ADDRESS"]))
    bus = shutil.which("dbus-daemon", path=f"{root}/bin:/usr/bin"), "--nofork", f"--config-file={config}"
    # A TPM holds only three objects at a time. This daemon swaps them, as the kernel does for a real one.
    manager = root / "sbin/tpm2-abrmd", "--session", "--allow-root", f"--tcti=swtpm:path={socket}"
    tool = root / "bin/pkcs11-tool", "--module", token.module, "--so-pin", OFFICER_PIN

    with (
        running(folder / "tpm.log", socket.exists, *swtpm, env=variables),
        running(folder / "bus.log", (folder / "bus").exists, *bus, env=variables),
        running(folder / "manager.log", lambda: run(*tool, "--list-slots", env=variables), *manager, env=variables),
    ):
        run(*tool, "--init-token", "--label", LABEL, env=variables)
        run(*tool, "--token-label", LABEL, "--login", "--login-type", "so", "--init-pin", "--new-pin", PIN, env=variables)
        yield token


@contextlib.contextmanager
def start_opencryptoki(folder: Path) -> Iterator[OtherToken]:
    root = PRODUCTS / "pkcs11_trixie"
    (libraries,) = root.glob("usr/lib/*-linux-gnu")
    loader = *libraries.glob("ld-linux*"), "--library-path", f"{libraries}:{libraries}/opencryptoki/stdll"

    unshare = "unshare", "--mount", "--propagation", "private", "--ipc", "--pid", "--fork", "--kill-child", "--mount-proc"
    command = *unshare, "bash", "-euc", BOOT_OPENCRYPTOKI, "boot", root
    with subprocess.Popen(command, cwd=folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as holder:
        assert holder.stdout.readline() == "ready\n"
        namespaces = f"/proc/{holder.pid}/ns"
        enter = "nsenter", f"--mount={namespaces}/mnt", f"--ipc={namespaces}/ipc", f"--pid={namespaces}/pid_for_children"
        launcher = *enter, "setpriv", "--pdeathsig", "KILL", *loader
        token = OtherToken(folder, libraries / "libopencryptoki.so.0", dict(OPENSSL_MODULES=f"{libraries}/ossl-modules"), launcher)

        tool = *launcher, root / "usr/sbin/pkcsconf", "-c", 0, "-S", OFFICER_PIN
        run(*tool, "-I", input=f"{LABEL}\n", env=token.variables)
        run(*tool, "-u", "-n", PIN, env=token.variables)
        yield token


@pytest.mark.parametrize(("start_token", "cipher", "algorithms"), [
    pytest.param(start_tpm, "RSA-OAEP", [P256], id="tpm"),
    pytest.param(start_opencryptoki, "AES-GCM", [P256, "rsa_sign_pkcs1_2048_sha256"], id="opencryptoki"),
])
def test_the_token_opens_its_node_and_signs(tmp_path: Path, start_token, cipher: str, algorithms: list[str]):
    needs_isolation()
    (folder := tmp_path / "other").mkdir()

    with start_token(folder) as token, HsmCluster(tmp_path) as cluster:
        (node,) = cluster.start_with_tokens([token])
        names = [node.create_key(algorithm)["name"] for algorithm in algorithms]
        check_node_opens_itself(node)
        assert {node.check_signature(name) for name in names} == {1}

        node.kill()
        done = node.check_hsm()
        findings = read_findings(done.stdout)
        assert cipher in findings['your key "root"'] and findings[P256].startswith("works"), done
        assert not [subject for subject in findings if subject.startswith("deleting")], done


def test_opencryptoki_derives_the_same_bytes_as_software(tmp_path: Path):
    needs_isolation()
    (folder := tmp_path / "other").mkdir()

    with start_opencryptoki(folder) as token, HsmCluster(tmp_path) as cluster:
        # openCryptoki sets CKA_DERIVE by default, and nodes refuse such a key.
        token.add_hmac_key("0a", secret := os.urandom(32), DERIVE=False)
        (node,) = cluster.start_with_tokens([token])
        check_same_bytes_as_software(node, "0a", secret)

        name = node.create_aes_key()["name"]
        ciphertext = node.encrypt(name)
        node.restart()
        node.wait_for_missing_versions(0)
        assert node.try_decrypt(name, ciphertext) == "ok"
