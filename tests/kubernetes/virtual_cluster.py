"""A Kubernetes cluster with one host. The kubelet, containerd, kube-proxy and all pods run in a virtual machine, the guest.

The control plane, CoreDNS, the registry and an S3 server run beside the guest, so that QEMU need not emulate them.
"""

import contextlib
import json
import os
import shutil
import socket
import string
import sys
from collections.abc import Iterator
from pathlib import Path

import requests
from claviger_tests import is_listening, run, running, showing_log, try_run, wait_until
from claviger_tests.kubernetes import RESTRICTED_PODS, ApiServer
from images import Registry

HERE = Path(__file__).parent
TOOLS = Path(os.environ["CLAVIGER_TEST_TOOLS"])
GUEST_ROOT = TOOLS / "kubernetes/guest"
BASE_IMAGE = TOOLS / "hosts/base"
# The tests' loopback, as the guest sees it.
OUTSIDE = "10.0.2.2"
S3_PORT = 9000
# The guest's first two disks hold its root and its settings.
VOLUMES = [f"vd{letter}" for letter in string.ascii_lowercase[2:22]]

KVM = "-accel", "kvm", "-cpu", "host"
# Emulated AVX is slower than the code that programs use without it.
EMULATION = "-accel", "tcg,tb-size=1024", "-cpu", "qemu64,+ssse3,+sse4.1,+sse4.2,+popcnt,+aes,+pclmulqdq,+rdrand"
# Without random addresses, QEMU translates a program once, instead of at each start.
FAST_KERNEL = "norandmaps mitigations=off apparmor=0 audit=0 init_on_alloc=0 tsc=reliable no_timer_check cryptomgr.notests"
KERNEL_OPTIONS = f"root=/dev/vda rw console=ttyS0 quiet panic=-1 net.ifnames=0 {FAST_KERNEL}"
KVM_BOOT_SECONDS_MAX = 15
WAIT_SECONDS = 600


class VirtualCluster:
    """Its files and logs are in `folder`. The guest's console is in guest.log."""

    def __init__(self, folder: Path):
        self.folder = folder
        self.kubeconfig = folder / "kubeconfig"
        self.registry = Registry(folder / "registry")

    def kubectl(self, *words: str, input: str = "") -> str:
        return run("kubectl", *words, env=dict(KUBECONFIG=str(self.kubeconfig), HOME=str(self.folder)), input=input)

    def items(self, *words: str) -> list[dict]:
        return json.loads(self.kubectl("get", *words, "-o", "json"))["items"]

    def is_emulated(self) -> bool:
        return (self.folder / "emulated").exists()

    @contextlib.contextmanager
    def started(self) -> Iterator["VirtualCluster"]:
        assert [name for _, name in socket.if_nameindex()] == ["lo"], "this suite needs a network namespace of its own; run it with tools/testing/pytest"
        shutil.rmtree(self.folder, ignore_errors=True)
        self.folder.mkdir(parents=True)
        self.registry.push("pause", "1", dict(User="65535", Entrypoint=["/usr/bin/sleep", "infinity"]), BASE_IMAGE)

        with self._run_control_plane(), self.registry.serving(), self._run_s3(), self._run_guest():
            with showing_log(self.folder / "guest.log"):
                wait_until("the host is ready", lambda: self.kubectl("wait", "--for=condition=Ready", "node/localhost"), WAIT_SECONDS)
            self.kubectl("create", "-f", str(TOOLS / "deploy/crds"))
            yield self

    def reset(self) -> None:
        """Deletes the namespaces of earlier tests, and offers empty volumes and an empty bucket."""
        requests.post(f"http://127.0.0.1:{S3_PORT}/moto-api/reset", timeout=30).raise_for_status()
        requests.put(f"http://127.0.0.1:{S3_PORT}/acme-keys", timeout=30).raise_for_status()

        self.kubectl("delete", "validatingadmissionpolicies,validatingadmissionpolicybindings", "--all")
        names = [one["metadata"]["name"] for one in self.items("namespaces")]
        used = [f"namespace/{name}" for name in names if name != "default" and not name.startswith("kube-")]
        if used:
            # The API server needs a moment to forget a policy.
            wait_until("the namespaces are deleted", lambda: self.kubectl("delete", "--ignore-not-found", *used))
        wait_until("the kubelet has unmounted all volumes", lambda: not self.items("nodes")[0]["status"].get("volumesInUse"), WAIT_SECONDS)

        self.kubectl("delete", "persistentvolumes", "--all", "--wait=false")
        wait_until("the volumes are gone", lambda: not self.items("persistentvolumes"))
        for name in VOLUMES:
            run("/usr/sbin/mkfs.ext4", "-qF", "-E", "assume_storage_prezeroed=1", self._erase_disk(name))
        self.kubectl("create", "-f", "-", input="".join(json.dumps(describe_volume(name)) for name in VOLUMES))

    def _erase_disk(self, name: str) -> Path:
        disk = self.folder / f"{name}.disk"
        with disk.open("wb") as file:
            file.truncate(10 << 30)
        return disk

    @contextlib.contextmanager
    def _run_control_plane(self) -> Iterator[None]:
        folder = self.folder
        server = ApiServer(folder)
        (folder / "admission.json").write_text(json.dumps(RESTRICTED_PODS))
        flags = (
            f"--advertise-address={OUTSIDE}", "--kubelet-preferred-address-types=Hostname", "--admission-control-config-file=admission.json",
            # A guest that was kept running gets new programs under the same tag.
            "--enable-admission-plugins=AlwaysPullImages",
        )
        member = "--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0"
        with (
            server.run_etcd(),
            server.run_apiserver(*flags),
            running(
                folder / "controllers.log", lambda: server.api("GET", "api/v1/namespaces/default/serviceaccounts/default").ok,
                "kube-controller-manager", *member, f"--root-ca-file={server.ca}", "--node-monitor-grace-period=10m",
                # The chart's `deletionProtection` knows the controllers by their accounts.
                "--use-service-account-credentials",
                # As in a large cluster. Otherwise the Service drops a pod before the slow kubelet has even signalled it.
                "--endpointslice-updates-batch-period=4s",
            ),
            running(folder / "scheduler.log", lambda: True, "kube-scheduler", *member),
            running(folder / "dns.log", lambda: is_listening("127.0.0.1:53"), TOOLS / "kubernetes/conda/bin/coredns", "-conf", HERE / "Corefile"),
        ):
            yield

    def _run_s3(self) -> contextlib.AbstractContextManager[object]:
        moto = sys.executable, "-m", "moto.server", "-H", "127.0.0.1", "-p", S3_PORT
        return running(self.folder / "s3.log", lambda: is_listening(f"127.0.0.1:{S3_PORT}"), *moto, env=dict(PYTHONPATH=str(TOOLS / "moto")))

    def _run_guest(self) -> contextlib.AbstractContextManager[object]:
        settings = self.folder / "settings"
        shutil.copytree(HERE / "guest", settings)
        for name in ("kubelet", "kube-proxy"):
            shutil.copy(TOOLS / "kubernetes/conda/bin" / name, settings)
        shutil.copy(self.folder / "apiserver.crt", settings)
        (settings / "kubeconfig").write_text(self.kubeconfig.read_text().replace("127.0.0.1", OUTSIDE).replace(str(self.folder), "/mnt"))

        for name, content in ("vda", GUEST_ROOT), ("vdb", settings):
            run("/usr/sbin/mkfs.ext4", "-q", "-E", "assume_storage_prezeroed=1", "-d", content, self._erase_disk(name))
        for name in VOLUMES:
            self._erase_disk(name)

        has_kvm = boots_with_kvm()
        if not has_kvm:
            (self.folder / "emulated").touch()
        command = describe_machine(KVM if has_kvm else EMULATION, 'init=/bin/sh -- -c "mount -r /dev/vdb /mnt && exec /mnt/init"')
        for name in ("vda", "vdb", *VOLUMES):
            command += "-drive", f"file={name}.disk,format=raw,if=virtio,cache=unsafe"
        command += "-nic", "user,model=virtio-net-pci,ipv6=off,hostfwd=tcp:127.0.0.1:10250-:10250", "-device", "virtio-rng-pci"

        pid_file = self.folder / "guest.pid"
        # With small pages, QEMU spent a quarter of its time in the table of translated code.
        huge_pages = dict(GLIBC_TUNABLES="glibc.malloc.hugetlb=1")
        return running(self.folder / "guest.log", pid_file.exists, *command, "-pidfile", pid_file, env=huge_pages)


def describe_machine(processor: tuple[str, ...], kernel_options: str) -> list[str]:
    (kernel,) = GUEST_ROOT.glob("boot/vmlinuz-*")
    (initrd,) = GUEST_ROOT.glob("boot/initrd.img-*")
    return [
        "qemu-system-x86_64", *processor, "-smp", "2", "-m", "6G", "-nodefaults", "-no-reboot", "-display", "none", "-serial", "file:/dev/stdout",
        "-kernel", str(kernel), "-initrd", str(initrd), "-append", f"{KERNEL_OPTIONS} {kernel_options}",
    ]


def boots_with_kvm() -> bool:
    """Inside another virtual machine, /dev/kvm may exist and still boot no kernel."""
    machine = describe_machine(KVM, 'rdinit=/bin/sh -- -c "echo the kernel has booted"')
    return "the kernel has booted" in try_run("timeout", KVM_BOOT_SECONDS_MAX, *machine).stdout.splitlines()


def describe_volume(disk: str) -> dict:
    """A disk that the kubelet checks, mounts and gives to the pod's group, as it does with a cloud's disk."""
    host = dict(matchExpressions=[dict(key="kubernetes.io/hostname", operator="Exists")])
    spec = dict(
        capacity=dict(storage="10Gi"), accessModes=["ReadWriteOnce"], local=dict(path=f"/dev/{disk}", fsType="ext4"),
        nodeAffinity=dict(required=dict(nodeSelectorTerms=[host])),
    )
    return dict(apiVersion="v1", kind="PersistentVolume", metadata=dict(name=disk), spec=spec)
