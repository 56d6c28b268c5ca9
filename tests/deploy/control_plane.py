"""The real API server, controllers and scheduler of Kubernetes on loopback, with five hosts and some volumes."""

import contextlib
import json
import os
import re
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import requests
from claviger_tests.node import ENVIRONMENT, TOP, free_port, run, running

CONTROLLERS = (
    "statefulset,deployment,replicaset,endpointslice,disruption,job,serviceaccount,garbagecollector,"
    "persistentvolume-binder,pvc-protection,pv-protection"
)
# Every pod must meet the strictest Pod Security Standard.
ADMISSION = dict(apiVersion="apiserver.config.k8s.io/v1", kind="AdmissionConfiguration", plugins=[dict(
    name="PodSecurity",
    configuration=dict(apiVersion="pod-security.admission.config.k8s.io/v1", kind="PodSecurityConfiguration", defaults=dict(enforce="restricted")),
)])


def wait_until(what: str, condition: Callable[[], object], seconds: int = 120) -> None:
    deadline = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(0.3)


def read_block(page: str, heading: str, language: str) -> str:
    """The first block of that language after a heading of the manual."""
    section = (TOP / "docs" / page).read_text().split(f"# {heading}\n", 1)[1]
    return re.search(rf"^```{language}\n(.*?)^```", section, re.M | re.S)[1]


class ControlPlane:
    def __init__(self, folder: Path):
        self.folder, self.port = folder, free_port()
        self.env = dict(KUBECONFIG=str(folder / "kubeconfig"), HOME=str(folder))

    def api(self, method: str, path: str, body: object = None) -> requests.Response:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": "Bearer test", "Content-Type": kind}
        return requests.request(method, f"https://127.0.0.1:{self.port}/{path}", json=body, headers=headers, verify=False, timeout=30)

    def items(self, path: str) -> list[dict]:
        return self.api("GET", path).json()["items"]

    def shell(self, script: str) -> str:
        return run("bash", "-euo", "pipefail", "-c", script, env=self.env, cwd=self.folder)

    def try_shell(self, script: str) -> subprocess.CompletedProcess:
        return subprocess.run(["bash", "-c", script], env=ENVIRONMENT | self.env, cwd=self.folder, capture_output=True, text=True, timeout=180)

    @contextlib.contextmanager
    def started(self) -> Iterator["ControlPlane"]:
        folder, (etcd, peers) = self.folder, (f"http://127.0.0.1:{free_port()}" for _ in range(2))
        (folder / "tokens").write_text("test,test,1,system:masters\n")
        (folder / "admission.json").write_text(json.dumps(ADMISSION))
        (folder / "deploy").symlink_to(TOP / "deploy")
        self.shell(f"""
            openssl genrsa -out accounts.key
            kubectl config set-cluster test --server=https://127.0.0.1:{self.port} --insecure-skip-tls-verify
            kubectl config set-credentials test --token=test
            kubectl config set-context test --cluster=test --user=test && kubectl config use-context test""")
        member = "--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0"
        with (
            running(
                folder / "etcd.log", lambda: requests.get(f"{etcd}/health").ok, "etcd",
                f"--listen-client-urls={etcd}", f"--advertise-client-urls={etcd}", f"--listen-peer-urls={peers}",
            ),
            running(
                folder / "apiserver.log", lambda: self.api("GET", "readyz").ok, "kube-apiserver", f"--etcd-servers={etcd}",
                "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none", f"--secure-port={self.port}",
                "--cert-dir=apiserver", "--token-auth-file=tokens", "--service-account-issuer=test", "--service-account-key-file=accounts.key",
                "--service-account-signing-key-file=accounts.key", "--service-cluster-ip-range=10.0.0.0/24",
                "--admission-control-config-file=admission.json", "--disable-admission-plugins=TaintNodesByCondition",
            ),
            running(
                folder / "controllers.log", lambda: self.api("GET", "api/v1/namespaces/default/serviceaccounts/default").ok,
                "kube-controller-manager", *member, f"--controllers={CONTROLLERS}",
            ),
            running(folder / "scheduler.log", lambda: True, "kube-scheduler", *member),
        ):
            self.shell(f"kubectl create -f {os.environ['CLAVIGER_TEST_DEPLOY']}/crds && kubectl wait --for=condition=Established crd --all")
            self._add_hosts_and_volumes()
            yield self

    def _add_hosts_and_volumes(self) -> None:
        room = dict(cpu="8", memory="16Gi", pods="20")
        for name in (f"host-{number}" for number in range(5)):
            host = dict(metadata=dict(name=name, labels={"kubernetes.io/hostname": name}), status=dict(capacity=room, allocatable=room))
            self.api("POST", "api/v1/nodes", host).raise_for_status()
        for name in (f"volume-{number}" for number in range(8)):
            spec = dict(capacity=dict(storage="10Gi"), accessModes=["ReadWriteOnce"], hostPath=dict(path=f"/{name}"))
            self.api("POST", "api/v1/persistentvolumes", dict(metadata=dict(name=name), spec=spec)).raise_for_status()
