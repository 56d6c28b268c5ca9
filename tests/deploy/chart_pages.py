"""Follows the Kubernetes pages of the manual, as an operator and the custodians would."""

import contextlib
import json
import os
import re
from collections.abc import Iterator
from pathlib import Path

from claviger_tests import needs_isolation, read_block
from control_plane import ControlPlane
from kubelet import Kubelet

PAGE, OPERATIONS, CHART, NAMESPACE = "docs/kubernetes.md", "docs/kubernetes-operations.md", "deploy/helm/claviger", "claviger"
ROOT = "claviger --config pki/operator-root/config.toml"
UPGRADE = f"helm upgrade claviger {CHART} -n {NAMESPACE} -f values.yaml"
PORT_FORWARD = re.compile(r"kubectl -n (\S+) port-forward (\S+) (?:(\d+):)?7001 &")


@contextlib.contextmanager
def installed(folder: Path, chart: str = CHART) -> Iterator[Kubelet]:
    """Kubernetes, with three open nodes that have the key `invoices`. Node 1 is forwarded to port 7001."""
    needs_isolation()
    assert os.geteuid() == 0, "pods need root"
    with ControlPlane(folder).started() as control, Kubelet(control).started() as kubelet, kubelet.port_forward(NAMESPACE, "claviger-1-0", 7001):
        (folder / "values.yaml").write_text(read_block(PAGE, "Before you begin", "yaml"))
        control.shell("for who in ada ben cleo dan; do claviger custodian keygen --name spiffe://example.org/claviger/custodian/$who --out people; done")
        commands = split_commands(read_block(PAGE, "Install", "sh").replace(CHART, chart))
        assert len(commands) <= 8
        for command in commands:
            if "operator init" in command:
                kubelet.wait_until("init finds a quorum", lambda: control.try_shell(command).returncode == 0)
            elif "port-forward claviger-1-0 7001" not in command:
                control.shell(command)
        wait_for_ready_nodes(kubelet, 1, 2, 3)
        for who in ("ben", "dan"):
            run_as_custodian(control, who, f"custodian rehearse shares/{who}.share")
        control.shell(f"{ROOT} key create invoices")
        yield kubelet


def split_commands(script: str) -> list[str]:
    return [line for line in script.replace("\\\n", "").splitlines() if not line.startswith("#")]


@contextlib.contextmanager
def forwarded(kubelet: Kubelet, script: str) -> Iterator[str]:
    """Starts the script's port-forwards, and yields its other lines."""
    with contextlib.ExitStack() as stack:
        for namespace, pod, port in PORT_FORWARD.findall(script):
            stack.enter_context(kubelet.port_forward(namespace, pod, 7001, int(port or 7001)))
        yield PORT_FORWARD.sub("", script)


def run_as_custodian(control: ControlPlane, who: str, words: str) -> None:
    control.shell(f"claviger --config pki/custodian-{who}/config.toml {words} --private-file people/{who}.custodian")


def follow(control: ControlPlane, script: str) -> None:
    """Runs a block as the administrator. Custodians approve the commands that need it."""
    list_requests = lambda: {one["request"] for one in json.loads(control.shell(f"{ROOT} approval list --output json"))["requests"]}
    for command in split_commands(script):
        command = f"export CLAVIGER_CONFIG=pki/operator-root/config.toml; {command}"
        if "operator join" in command or "slot add" in command:
            earlier, refusal = list_requests(), control.try_shell(command).stderr
            requests = list_requests() - earlier
            assert requests, refusal
            for request in requests:
                for who in ("ada", "ben"):
                    run_as_custodian(control, who, f"approval sign {request} --yes")
        control.shell(command)


def wait_for_ready_nodes(kubelet: Kubelet, *numbers: int) -> None:
    wanted = {f"claviger-{number}-0" for number in numbers}
    kubelet.wait_until(f"the Service leads to {wanted}", lambda: set(kubelet.ready_addresses(NAMESPACE, "claviger")) == wanted)


def open_node(kubelet: Kubelet, number: int, namespace: str = NAMESPACE) -> None:
    kubelet.wait_until("the node waits for shares", lambda: "sealed" in node_state(kubelet, number, namespace))
    address = kubelet.pods[namespace, f"claviger-{number}-0"].address
    for who in ("ben", "dan"):
        run_as_custodian(kubelet.control, who, f"custodian offer shares/{who}.share --addr {address}:7001")


def node_state(kubelet: Kubelet, number: int, namespace: str = NAMESPACE) -> str:
    """The state of that node, as `kubectl exec` would show it."""
    pod = kubelet.pods.get((namespace, f"claviger-{number}-0"))
    printed = pod.execute("claviger", "operator", "status", "--output", "json").stdout if pod else ""
    return json.loads(printed)["endpoints"][0]["seal"]["state"] if printed else ""


def save_backup(kubelet: Kubelet, chart: str = CHART) -> str:
    """Turns on backups to the claim `backups`, and waits for the first one. Returns the lineage."""
    control = kubelet.control
    claim = dict(metadata=dict(name="backups"), spec=dict(accessModes=["ReadWriteOnce"], resources=dict(requests=dict(storage="1Gi"))))
    control.api("POST", f"api/v1/namespaces/{NAMESPACE}/persistentvolumeclaims", claim).raise_for_status()
    lineage = json.loads(control.shell(f"{ROOT} operator status --output json"))["cluster"]["lineage"]
    script = read_block(PAGE, "Backups", "sh").replace("to: s3://acme-keys/prod, credentialsSecret: s3", "claimName: backups")
    control.shell(f"LINEAGE={lineage}\n{script.replace(CHART, chart)}")
    job = lambda: control.api("GET", f"apis/batch/v1/namespaces/{NAMESPACE}/jobs/first-backup").json()["status"]
    kubelet.wait_until("the job ends", lambda: job().get("succeeded"))
    return lineage
