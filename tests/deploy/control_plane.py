"""The real API server, controllers and scheduler of Kubernetes on loopback, with five hosts and some volumes."""

import contextlib
import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

from claviger_tests import TOP, run, running, try_run
from claviger_tests.kubernetes import RESTRICTED_PODS, ApiServer

CONTROLLERS = (
    "statefulset,deployment,replicaset,endpointslice,disruption,job,serviceaccount,garbagecollector,"
    "persistentvolume-binder,pvc-protection,pv-protection"
)


class ControlPlane(ApiServer):
    def __init__(self, folder: Path):
        super().__init__(folder)
        self.env = dict(KUBECONFIG=str(self.kubeconfig), HOME=str(folder))

    def items(self, path: str) -> list[dict]:
        return self.api("GET", path).json()["items"]

    def shell(self, script: str) -> str:
        return run("bash", "-euo", "pipefail", "-c", script, env=self.env, cwd=self.folder)

    def try_shell(self, script: str) -> subprocess.CompletedProcess:
        return try_run("bash", "-c", script, env=self.env, cwd=self.folder)

    @contextlib.contextmanager
    def started(self) -> Iterator["ControlPlane"]:
        folder = self.folder
        (folder / "admission.json").write_text(json.dumps(RESTRICTED_PODS))
        (folder / "deploy").symlink_to(TOP / "deploy")
        member = "--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0"
        with (
            self.run_etcd(),
            self.run_apiserver("--admission-control-config-file=admission.json", "--disable-admission-plugins=TaintNodesByCondition"),
            running(
                folder / "controllers.log", lambda: self.api("GET", "api/v1/namespaces/default/serviceaccounts/default").ok,
                "kube-controller-manager", *member, f"--controllers={CONTROLLERS}",
                # The chart's `deletionProtection` knows the controllers by their accounts.
                "--use-service-account-credentials",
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
