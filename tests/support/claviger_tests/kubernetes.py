"""The real kube-apiserver with its etcd on loopback."""

import contextlib
import json
from collections.abc import Sequence
from pathlib import Path

import requests
from claviger_tests.network import free_address, free_port
from claviger_tests.programs import run, running
from claviger_tests.skips import needs

ISSUER = "https://kubernetes.default.svc.cluster.local"
# For --admission-control-config-file: every pod must meet the strictest Pod Security Standard.
RESTRICTED_PODS = dict(apiVersion="apiserver.config.k8s.io/v1", kind="AdmissionConfiguration", plugins=[dict(
    name="PodSecurity",
    configuration=dict(apiVersion="pod-security.admission.config.k8s.io/v1", kind="PodSecurityConfiguration", defaults=dict(enforce="restricted")),
)])


class ApiServer:
    """Its files are in `folder`. `kubeconfig` there names an administrator, and `apiserver.crt` is the server's self-signed certificate."""

    def __init__(self, folder: Path):
        needs("kube-apiserver")
        self.folder = folder
        self.port = free_port()
        self.url = f"https://127.0.0.1:{self.port}"
        self.etcd_url = f"http://{free_address()}"
        self.kubeconfig = folder / "kubeconfig"
        self.ca = str(folder / "apiserver.crt")

        run("openssl", "genrsa", "-out", folder / "accounts.key")
        (folder / "tokens").write_text("test,test,1,system:masters\n")
        self.kubeconfig.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [dict(name="test", cluster={"server": self.url, "certificate-authority": self.ca})],
            "users": [dict(name="test", user=dict(token="test"))],
            "contexts": [dict(name="test", context=dict(cluster="test", user="test"))],
        }))

    def api(self, method: str, path: str, body: object = None) -> requests.Response:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": "Bearer test", "Content-Type": kind}
        return requests.request(method, f"{self.url}/{path}", json=body, headers=headers, verify=self.ca, timeout=30)

    def run_etcd(self) -> contextlib.AbstractContextManager[object]:
        return running(
            self.folder / "etcd.log", lambda: requests.get(f"{self.etcd_url}/health").ok, "etcd",
            f"--listen-client-urls={self.etcd_url}", f"--advertise-client-urls={self.etcd_url}", f"--listen-peer-urls=http://{free_address()}",
        )

    def run_apiserver(self, *flags: str, account_keys: Sequence[str] = ("accounts.key",)) -> contextlib.AbstractContextManager[object]:
        """Needs `run_etcd`. Signs the tokens of service accounts with the first key, and publishes all keys."""
        return running(
            self.folder / "apiserver.log", lambda: self.api("GET", "readyz").ok and self.api("GET", "api/v1/namespaces/default").ok,
            "kube-apiserver", f"--etcd-servers={self.etcd_url}", "--bind-address=127.0.0.1", "--advertise-address=127.0.0.1",
            "--endpoint-reconciler-type=none", f"--secure-port={self.port}", f"--cert-dir={self.folder}", "--token-auth-file=tokens",
            "--service-cluster-ip-range=10.0.0.0/24", f"--service-account-issuer={ISSUER}", f"--service-account-signing-key-file={account_keys[0]}",
            *(f"--service-account-key-file={key}" for key in account_keys), *flags,
        )
