"""The folder and the terminal in which an operator and the custodians follow the manual."""

import contextlib
import json
import os
import re
import shlex
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import yaml
from claviger_tests import TOP, read_block, try_run, wait_until
from claviger_tests.programs import ENVIRONMENT
from virtual_cluster import OUTSIDE, S3_PORT, WAIT_SECONDS, VirtualCluster

INSTALLATION = "docs/kubernetes.md"
OPERATIONS = "docs/kubernetes-operations.md"
NAMESPACE = "claviger"
UPGRADE = "helm upgrade claviger deploy/helm/claviger -n claviger -f values.yaml"
IDENTITY = "spiffe://example.org/claviger"

# The tests add these values to the manual's. The guest is only one host.
ONE_HOST = dict(oneNodePerHost=False, resources=dict(requests=dict(cpu="200m", memory="128Mi")))
# Under emulation, the default probes and heartbeats of three nodes take the whole CPU.
SLOW_PROBE = dict(periodSeconds=20, timeoutSeconds=30, deadlineMs=15000)
SLOW_RAFT = dict(heartbeat_ms=1000, election_min_ms=5000, election_max_ms=8000)
S3_VARIABLES = dict(AWS_REGION="us-east-1", AWS_ACCESS_KEY_ID="backups", AWS_SECRET_ACCESS_KEY="worthless", AWS_ALLOW_HTTP="true")

PORT_FORWARD = re.compile(r"(kubectl .*port-forward \S+ (\d+)\S*) &")
NEEDS_APPROVAL = re.compile(r"operator join|operator slot add|key policy")
# The manual says to repeat these lines if the new pods were not up yet.
MAY_COME_EARLY = re.compile(r"operator init|operator promote")
# The tests' own port-forward to node N listens at this port plus N.
FIRST_PORT = 7100
TRIES_TO_CONNECT = 5


class Workstation:
    def __init__(self, cluster: VirtualCluster, folder: Path):
        self.cluster = cluster
        self.folder = folder
        self.forwards: dict[int, subprocess.Popen[bytes]] = {}
        self.namespaces: dict[int, str] = {}
        self.env = dict(KUBECONFIG=str(cluster.kubeconfig), HOME=str(folder), CLAVIGER_DEADLINE_MS="30000")
        self.env |= S3_VARIABLES | dict(AWS_ENDPOINT_URL=f"http://127.0.0.1:{S3_PORT}")
        if cluster.is_emulated():
            # For rolling-restart.sh. One look at three emulated nodes can take as long as its default waits.
            self.env |= dict(WAIT_LEAD_S="300", WAIT_BUDGET_S="300")
        (folder / "deploy").symlink_to(TOP / "deploy")

    @contextlib.contextmanager
    def opened(self) -> Iterator["Workstation"]:
        self.cluster.reset()
        try:
            yield self
        finally:
            for port in list(self.forwards):
                self._stop_forward(port)

    def _record(self, script: str) -> None:
        with (self.folder / "history").open("a") as history:
            print(time.strftime("%T"), script, file=history)

    def shell(self, script: str) -> str:
        done = self.try_shell(script)
        assert done.returncode == 0, f"{script}\n{done.stdout}{done.stderr}"
        return done.stdout

    def try_shell(self, script: str) -> subprocess.CompletedProcess[str]:
        """A port-forward to a replaced pod fails once, and then starts again. So this repeats a single command that has reached no node."""
        for _ in range(TRIES_TO_CONNECT):
            self._record(script)
            done = try_run("bash", "-euo", "pipefail", "-c", script, env=self.env, cwd=self.folder)
            if done.returncode != 0:
                self._record(f"# exit status {done.returncode}: {done.stderr.strip()}")
            if not (script.startswith("claviger ") and "no node can be reached" in done.stderr):
                break
            time.sleep(2)
        return done

    def execute(self, pod: str, script: str, namespace: str = NAMESPACE) -> str:
        return self.shell(f"kubectl -n {namespace} exec {pod} -- bash -euc {shlex.quote(script)}")

    def refusal(self, script: str) -> str:
        """The error message of a command that must fail."""
        done = self.try_shell(script)
        assert done.returncode != 0, f"{script} has succeeded: {done.stdout}"
        return done.stderr

    def query(self, command: str) -> dict:
        return json.loads(self.shell(f"{command} --output json"))

    def wait_until(self, what: str, condition: Callable[[], object]) -> None:
        def look_once_a_second() -> object:
            # Each look starts a program, which takes CPU time from the guest.
            time.sleep(1)
            return condition()

        try:
            wait_until(what, look_once_a_second, WAIT_SECONDS)
        except AssertionError as error:
            error.add_note(self.cluster.kubectl("get", "pods", "--all-namespaces"))
            raise

    def wait_for_success(self, script: str) -> None:
        self.wait_until(script, lambda: self.shell(script) is not None)

    def write_values(self, file: str, page_values: str, **more: object) -> None:
        """Writes each list on one line, as the manual's `sed` commands expect."""
        values = yaml.safe_load(page_values) | ONE_HOST | more
        if self.cluster.is_emulated():
            values["readinessProbe"] = SLOW_PROBE
            values["config"]["raft"] = SLOW_RAFT
        (self.folder / file).write_text(yaml.safe_dump(values, default_flow_style=None, width=200))

    def follow(self, script: str) -> str:
        """Runs a block of the manual one line at a time, and returns what the lines have printed."""
        return "".join(self._run_line(line) or "" for line in script.replace("\\\n", "").splitlines())

    def _run_line(self, line: str) -> str | None:
        if forward := PORT_FORWARD.fullmatch(line):
            self._start_forward(int(forward[2]), forward[1])
        elif line.startswith("export "):
            self.env |= dict(word.split("=", 1) for word in line.split()[1:])
        elif line.startswith("# Wait until `claviger operator members` lists"):
            self._wait_for_members()
        elif line.startswith("deploy/rolling-restart.sh"):
            return self._attend_restart(line)
        elif NEEDS_APPROVAL.search(line):
            return self._run_with_approval(line)
        elif MAY_COME_EARLY.search(line):
            self.wait_for_success(line)
        else:
            return self.shell(line)
        return None

    def _wait_for_members(self) -> None:
        owners = self.cluster.items("statefulsets", "--all-namespaces")
        wanted = {int(one["spec"]["selector"]["matchLabels"]["claviger/node"]) for one in owners}
        self.wait_until(f"{wanted} are members", lambda: wanted <= {one["node"] for one in self.query("claviger operator members")["nodes"]})

    def _attend_restart(self, line: str) -> str:
        """Custodians open a node whenever the script calls them."""
        self._record(line)
        namespace = re.findall(r"pods:(\S+)/", line)[0]
        printed = ""
        command = "timeout", str(3 * WAIT_SECONDS), *line.split()
        with subprocess.Popen(command, env=ENVIRONMENT | self.env, cwd=self.folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True) as script:
            try:
                for message in script.stdout or []:
                    self._record(f"# {message.rstrip()}")
                    printed += message
                    if sealed := re.search(r"node (\d+) .* SEALED", message):
                        self.open_node(int(sealed[1]), namespace)
            except BaseException:
                script.terminate()
                raise
        assert script.returncode == 0, printed
        return printed

    def _run_with_approval(self, line: str) -> str:
        list_requests = lambda: {one["request"] for one in self.query("claviger approval list")["requests"]}
        earlier = list_requests()
        # Without -e, so that a loop creates all its requests.
        first_try = self.try_shell(f"set +e; {line}")
        requests = list_requests() - earlier
        assert requests, first_try.stderr

        for request in requests:
            for custodian in ("ada", "ben"):
                self.run_as_custodian(custodian, f"approval sign {request} --yes")
        return self.shell(line)

    def run_as_custodian(self, name: str, words: str) -> None:
        self.shell(f"claviger --config pki/custodian-{name}/config.toml {words} --private-file people/{name}.custodian")

    def _start_forward(self, port: int, command: str) -> None:
        """`kubectl port-forward` exits when its pod restarts. A person then starts it again, and so does this loop."""
        self._stop_forward(port)
        log = self.folder / f"forward-{port}.log"
        with log.open("w") as out:
            loop = "bash", "-c", f"while kill -0 $PPID; do {command}; sleep 1; done"
            self.forwards[port] = subprocess.Popen(loop, env=ENVIRONMENT | self.env, stdout=out, stderr=out, process_group=0)
        self.wait_until(command, lambda: "Forwarding from" in log.read_text())

    def _stop_forward(self, port: int) -> None:
        if process := self.forwards.pop(port, None):
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def address(self, node: int, namespace: str = NAMESPACE) -> str:
        port = FIRST_PORT + node
        if self.namespaces.get(node) != namespace:
            self._start_forward(port, f"kubectl -n {namespace} port-forward claviger-{node}-0 {port}:7001")
            self.namespaces[node] = namespace
        return f"127.0.0.1:{port}"

    def read_state(self, node: int, namespace: str = NAMESPACE) -> str:
        """Such as "sealed" or "open". Empty if the node does not answer."""
        printed = self.try_shell(f"claviger operator status --addr {self.address(node, namespace)} --deadline-ms 5000 --output json").stdout
        return json.loads(printed)["endpoints"][0]["seal"]["state"] if printed else ""

    def read_leader(self) -> int:
        return self.query("claviger operator status")["cluster"]["leader"]

    def list_voters(self) -> set[int]:
        return {member["node"] for member in self.query("claviger operator members")["nodes"] if member["votes"]}

    def list_pods(self, namespace: str = NAMESPACE) -> dict[int, dict]:
        """The pods of the nodes, by number."""
        pods = self.cluster.items("pods", "-n", namespace, "-l", "claviger/node")
        return {int(pod["metadata"]["labels"]["claviger/node"]): pod for pod in pods}

    def list_containers(self, namespace: str = NAMESPACE) -> dict[int, str]:
        """The ID of each node's container, which changes with each restart."""
        return {node: pod["status"]["containerStatuses"][0]["containerID"] for node, pod in self.list_pods(namespace).items()}

    def wait_for_ready_nodes(self, *nodes: int, namespace: str = NAMESPACE) -> None:
        def list_ready_pods() -> set[str]:
            slices = self.cluster.items("endpointslices", "-n", namespace, "-l", "kubernetes.io/service-name=claviger")
            return {one["targetRef"]["name"] for part in slices for one in part["endpoints"] or [] if one["conditions"]["ready"]}

        self.wait_until(f"the Service leads to nodes {nodes}", lambda: list_ready_pods() == {f"claviger-{node}-0" for node in nodes})

    def try_evict(self, node: int, query: str = "") -> subprocess.CompletedProcess[str]:
        """Sends the request that `kubectl drain` sends for each pod."""
        pod = f"claviger-{node}-0"
        eviction = json.dumps(dict(apiVersion="policy/v1", kind="Eviction", metadata=dict(name=pod)))
        return self.try_shell(f"echo '{eviction}' | kubectl create --raw '/api/v1/namespaces/{NAMESPACE}/pods/{pod}/eviction{query}' -f -")

    def evict(self, node: int) -> None:
        """Evicts the pod as soon as its budget allows it, and waits until the next pod's node is sealed."""
        old_pod = self.list_pods()[node]["metadata"]["uid"]
        self.wait_until(f"node {node} is evicted", lambda: self.try_evict(node).returncode == 0)
        self.wait_until("its pod is replaced", lambda: node in (pods := self.list_pods()) and pods[node]["metadata"]["uid"] != old_pod)
        self.wait_until("the node is sealed", lambda: self.read_state(node) == "sealed")

    def open_node(self, node: int, namespace: str = NAMESPACE) -> None:
        """Follows deploy/runbooks/restarted.md. At a terminal, `custodian offer` repeats its offer by itself."""
        def offer_shares() -> bool:
            if self.read_state(node, namespace) == "sealed":
                address = self.address(node, namespace)
                self.shell(f"claviger operator unseal --addr {address}")
                for name in ("ben", "dan"):
                    self.run_as_custodian(name, f"custodian offer shares/{name}.share --addr {address}")
            return self.read_state(node, namespace) == "open"

        self.wait_until(f"node {node} is open", offer_shares)

    def request_mandate(self, command: str) -> str:
        """Returns the mandate's digest. A node refuses the request until it has missed the other nodes for a while."""
        self.wait_for_success(f"{command} > mandate")
        return re.findall(r"--mandate (\S+)", (self.folder / "mandate").read_text())[0]

    def sign_mandate(self, page: str, digest: str) -> None:
        self.env["MANDATE"] = digest
        for name in ("ada", "cleo"):
            self.follow(read_block(page, "Sign the mandate").replace("ada", name))

    def remove_release(self) -> None:
        self.follow(read_block(OPERATIONS, "Remove a release"))
        self.wait_until("the pods are gone", lambda: not self.list_pods())

    def install(self, page: str = INSTALLATION) -> None:
        """Three open nodes with the key `invoices`, which the service `app` may use. values.yaml must exist."""
        self.shell(f"for name in ada ben cleo dan; do claviger custodian keygen --name {IDENTITY}/custodian/$name --out people; done")
        self.follow(read_block(page, "Install"))
        self.env["CLAVIGER_CONFIG"] = "pki/operator-root/config.toml"
        self.wait_for_ready_nodes(1, 2, 3)
        for name in ("ben", "dan"):
            self.run_as_custodian(name, f"custodian rehearse shares/{name}.share")

        self.shell(f"""
            claviger key create invoices
            claviger cert bootstrap --out pki --domain example.org --kubernetes claviger/claviger --service app
            claviger role grant {IDENTITY}/service/app invoices=encrypt,decrypt
            echo paid | claviger encrypt --config pki/service-app/config.toml --key invoices -o invoice.clav""")

    def assert_decrypts(self, node: int, namespace: str = NAMESPACE) -> None:
        """The node decrypts what was encrypted right after the installation."""
        address = self.address(node, namespace)
        assert self.shell(f"claviger decrypt --config pki/service-app/config.toml --key invoices --addr {address} invoice.clav") == "paid\n"

    def turn_on_backups(self) -> None:
        """Waits for the first backup, and sets the variables that the pages use to find it."""
        self.env |= dict(BACKUPS="s3://acme-keys/prod", LINEAGE=self.query("claviger operator status")["cluster"]["lineage"])
        variables = S3_VARIABLES | dict(AWS_ENDPOINT_URL=f"http://{OUTSIDE}:{S3_PORT}")
        self.shell("kubectl -n claviger create secret generic s3 " + " ".join(f"--from-literal={name}={value}" for name, value in variables.items()))

        self.follow(read_block(INSTALLATION, "Backups"))
        self.shell("kubectl -n claviger wait --for=condition=Complete --timeout=5m job/first-backup")
