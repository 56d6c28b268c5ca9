"""Stands in for the kubelets, the container runtime and the DNS of a cluster.

A pod is a network namespace on a bridge. Its one container is a real process with the command, variables, user and volumes of its
specification, in a read-only root that has our programs and the host's /usr. Readiness probes run there, and go into the pod's status.
"""

import base64
import contextlib
import itertools
import os
import re
import shlex
import shutil
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path

from claviger_tests import Relay, ip, run, wait_until
from claviger_tests.kubernetes import write_volume
from control_plane import ControlPlane

SYSTEM_PATH = "/usr/sbin:/usr/bin"
PROGRAMS = "clavigerd", "claviger", "claviger-backup"


class Pod:
    def __init__(self, folder: Path, manifest: dict, number: int):
        self.spec, self.address, self.folder = manifest["spec"], f"10.77.0.{number}", folder
        self.container, self.number = self.spec["containers"][0], number
        self.env = dict(PATH=f"/programs:{SYSTEM_PATH}") | {one["name"]: one["value"] for one in self.container["env"]}
        user = self.spec["securityContext"]
        self.as_user = "setpriv", f"--reuid={user['runAsUser']}", f"--regid={user['runAsGroup']}", f"--groups={user['fsGroup']}", "--no-new-privs"
        self.log, self.status, self.starts = folder / "log", {}, 0

    def start(self, volumes: dict[str, Path], hosts: Path) -> None:
        self.sandbox = subprocess.Popen(["unshare", "--net", "sh", "-c", "echo && exec sleep 1800"], stdout=subprocess.PIPE)
        self.sandbox.stdout.readline()
        ip(f"link add pod{self.number} master pods up type veth peer name eth0 netns {self.sandbox.pid}")
        for words in ("link set lo up", f"address add {self.address}/24 dev eth0", "link set eth0 up"):
            ip(words, inside=self.sandbox.pid)
        mounts = [(hosts, "/etc/hosts", True), *((shutil.which(name), f"/programs/{name}", True) for name in PROGRAMS), ("/usr", "/usr", True)]
        # Programs that were built for tests may link a RocksDB outside of /usr.
        libraries = {os.path.dirname(path) for path in re.findall(r"=> (/\S+)", run("ldd", shutil.which("clavigerd")))}
        mounts += [(os.path.realpath(path), os.path.normpath(path), True) for path in libraries if not path.startswith(("/lib", "/usr"))]
        for one in self.container["volumeMounts"]:
            source = volumes[one["name"]] / one.get("subPath", "")
            source.mkdir(exist_ok=True)
            source.chmod(volumes[one["name"]].stat().st_mode)
            mounts.append((source, one["mountPath"], one.get("readOnly", False)))
        lines = ["mkdir -p root", "mount -t tmpfs -o mode=755 root root", "cd root", "mkdir dev proc", "ln -s usr/bin usr/lib usr/lib64 ."]
        for source, target, is_read_only in mounts:
            lines.append(f"mkdir -p .{target}" if os.path.isdir(source) else f"install -D /dev/null .{target}")
            lines.append(f"mount --bind {'-o ro' if is_read_only else ''} {source} .{target}")
        lines += ["mount --rbind /dev dev", "mount -t proc proc proc", "mount -o remount,ro ."]
        lines.append("exec chroot . " + shlex.join([*self.as_user, *self.container["command"], *self.container["args"]]))
        self.command = ["nsenter", "-t", str(self.sandbox.pid), "-n", "unshare", "--mount", "sh", "-ec", "\n".join(lines)]
        self._start_container()

    def _start_container(self) -> None:
        with self.log.open("a") as log:
            self.process = subprocess.Popen(self.command, env=self.env, cwd=self.folder, stdout=log, stderr=log, umask=0o022)
        self.starts += 1

    def execute(self, *command: str, timeout: int = 60) -> subprocess.CompletedProcess:
        enter = "nsenter", "-t", str(self.process.pid), "-n", "-m", "-r"
        return subprocess.run([*enter, *self.as_user, *command], env=self.env, capture_output=True, text=True, timeout=timeout)

    def observe(self) -> dict:
        code, probe, is_ready = self.process.poll(), self.container.get("readinessProbe"), False
        if code is None and probe:
            with contextlib.suppress(subprocess.TimeoutExpired):
                is_ready = self.execute(*probe["exec"]["command"], timeout=probe["timeoutSeconds"]).returncode == 0
        # A container that a test has killed with a signal stays down, like one on a lost host.
        if code is not None and code >= 0 and self.spec["restartPolicy"] == "Always":
            self._start_container()
        has_ended = code is not None and self.spec["restartPolicy"] == "Never"
        phase = ("Failed" if code else "Succeeded") if has_ended else "Running"
        return dict(phase=phase, podIP=self.address, podIPs=[dict(ip=self.address)], conditions=[dict(type="Ready", status=str(is_ready))])

    def stop(self, grace_seconds: int) -> None:
        self.process.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.process.wait(grace_seconds)
        ip(f"link delete pod{self.number}")
        for process in (self.process, self.sandbox):
            process.kill()
            process.wait()


class Kubelet:
    def __init__(self, control: ControlPlane):
        self.control, self.folder = control, control.folder / "kubelet"
        self.pods: dict[tuple[str, str], Pod] = {}
        self.numbers, self.failure, self.ended = itertools.count(2), None, threading.Event()

    @contextlib.contextmanager
    def started(self) -> Iterator["Kubelet"]:
        self.folder.mkdir()
        for words in ("link add pods up type bridge", "address add 10.77.0.1/24 dev pods"):
            ip(words)
        thread = threading.Thread(target=self._run)
        thread.start()
        try:
            yield self
        finally:
            self.ended.set()
            thread.join()
            for pod in self.pods.values():
                pod.stop(1)
            ip("link delete pods")

    def wait_until(self, what: str, condition: object) -> None:
        try:
            wait_until(what, lambda: self.failure or condition(), retry_on=())
            assert not self.failure, repr(self.failure)
        except AssertionError as error:
            logs = "".join(f"\n{name}:\n{pod.log.read_text()[-700:]}" for name, pod in list(self.pods.items()))
            raise AssertionError(f"{error}{logs}") from self.failure

    def _run(self) -> None:
        try:
            while not self.ended.wait(1):
                for manifest in self.control.items("api/v1/pods"):
                    self._sync_pod(manifest)
                for namespace in {namespace for namespace, _ in self.pods}:
                    self._write_hosts(namespace)
        except Exception as error:
            self.failure = error

    def _sync_pod(self, manifest: dict) -> None:
        meta = manifest["metadata"]
        key, path = (meta["namespace"], meta["name"]), f"api/v1/namespaces/{meta['namespace']}/pods/{meta['name']}"
        if "deletionTimestamp" in meta:
            if key in self.pods:
                self.pods.pop(key).stop(meta["deletionGracePeriodSeconds"])
            self.control.api("DELETE", path, dict(gracePeriodSeconds=0, preconditions=dict(uid=meta["uid"])))
            return
        volumes = {volume["name"]: self._sync_volume(manifest, volume) for volume in manifest["spec"]["volumes"]}
        if key not in self.pods:
            if "nodeName" not in manifest["spec"] or None in volumes.values():
                return
            pod = Pod(self.folder / meta["uid"], manifest, next(self.numbers))
            pod.start(volumes, self._write_hosts(meta["namespace"]))
            self.pods[key] = pod
        status = self.pods[key].observe()
        if status != self.pods[key].status:
            self.control.api("PATCH", f"{path}/status", dict(status=status))
            self.pods[key].status = status

    def _sync_volume(self, manifest: dict, volume: dict) -> Path | None:
        """None while a Secret is missing."""
        namespace, group = manifest["metadata"]["namespace"], manifest["spec"]["securityContext"]["fsGroup"]
        folder = self.folder / manifest["metadata"]["uid"] / volume["name"]
        if "persistentVolumeClaim" in volume or "emptyDir" in volume:
            folder = self.folder / namespace / volume["persistentVolumeClaim"]["claimName"] if "persistentVolumeClaim" in volume else folder
            folder.mkdir(parents=True, exist_ok=True)
            os.chown(folder, 0, group)
            folder.chmod(0o2775)
            return folder
        if volume["name"].startswith("kube-api-access-"):
            # Our programs never call the API server, so the account's token is left out.
            folder.mkdir(parents=True, exist_ok=True)
            return folder
        files, settings = {}, volume.get("projected") or volume["secret"]
        for source in settings.get("sources") or [dict(secret=dict(name=settings["secretName"]))]:
            ((kind, wanted),) = source.items()
            found = self.control.api("GET", f"api/v1/namespaces/{namespace}/{kind.lower()}s/{wanted['name']}")
            if not found.ok and wanted.get("optional"):
                continue
            if not found.ok:
                return None
            data = {name: base64.b64decode(text) if kind == "secret" else text.encode() for name, text in found.json()["data"].items()}
            files |= {item["path"]: data[item["key"]] for item in wanted["items"]} if "items" in wanted else data
        write_volume(folder, files, settings["defaultMode"], group)
        return folder

    def ready_addresses(self, namespace: str, service: str) -> dict[str, str]:
        """By the name of the pod, as the real controller of endpoints has them."""
        path = f"apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices?labelSelector=kubernetes.io/service-name={service}"
        endpoints = (one for part in self.control.items(path) for one in part["endpoints"] or [])
        return {one["targetRef"]["name"]: one["addresses"][0] for one in endpoints if one["conditions"]["ready"]}

    def _write_hosts(self, namespace: str) -> Path:
        lines = ["127.0.0.1 localhost"]
        for service in (one["metadata"] for one in self.control.items("api/v1/services") if one["spec"]["clusterIP"] == "None"):
            for pod, address in self.ready_addresses(service["namespace"], service["name"]).items():
                name = f"{pod}.{service['name']}"
                lines.append(f"{address} {name}.{service['namespace']}.svc {name if service['namespace'] == namespace else ''}")
        file, text = self.folder / f"hosts-{namespace}", "\n".join(lines) + "\n"
        if not file.exists() or file.read_text() != text:
            file.write_text(text)
            file.chmod(0o644)
        return file

    def port_forward(self, namespace: str, name: str, port: int, local_port: int | None = None) -> Relay:
        """Stands in for `kubectl port-forward`, which needs a real kubelet."""
        def find_address() -> str | None:
            pod = self.pods.get((namespace, name))
            return f"{pod.address}:{port}" if pod else None

        return Relay(find_address, local_port or port)
