"""The Helm chart, by the lines of docs/kubernetes.md: the real control plane accepts it, and its pods run as real processes."""

import base64
import datetime
import ipaddress
import json
import os
import socket
import ssl
from collections.abc import Iterator

import pytest
import requests
import yaml
from conftest import needs_isolation
from control_plane import ControlPlane, read_block
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from kubelet import Kubelet

PAGE, CHART, NAMESPACE = "kubernetes.md", "deploy/helm/claviger", "claviger"
ROOT = "claviger --config pki/operator-root/config.toml"
UPGRADE = f"helm upgrade claviger {CHART} -n {NAMESPACE} -f values.yaml"
REQUIRED = "--set cluster=acme,domain=example.org,image.repository=registry.example.org/claviger"
pytestmark = pytest.mark.filterwarnings("ignore:Unverified HTTPS request")


@pytest.fixture(scope="module")
def kubelet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kubelet]:
    needs_isolation()
    assert os.geteuid() == 0, "pods need root"
    with ControlPlane(tmp_path_factory.mktemp("kubernetes")).started() as control, Kubelet(control).started() as kubelet:
        yield kubelet


def wait_for_ready_nodes(kubelet: Kubelet, *numbers: int) -> None:
    wanted = {f"claviger-{number}-0" for number in numbers}
    kubelet.wait_until(f"the Service leads to {wanted}", lambda: set(kubelet.ready_addresses(NAMESPACE, "claviger")) == wanted)


def open_node(kubelet: Kubelet, number: int) -> None:
    kubelet.wait_until("the node waits for shares", lambda: "sealed" in node_state(kubelet, number))
    address = kubelet.pods[NAMESPACE, f"claviger-{number}-0"].address
    for who in ("ben", "dan"):
        offer = f"custodian offer shares/{who}.share --identity people/{who}.custodian --addr {address}:7001"
        kubelet.control.shell(f"claviger --config pki/custodian-{who}/config.toml {offer}")


def node_state(kubelet: Kubelet, number: int, namespace: str = NAMESPACE) -> str:
    """The state of that node, as `kubectl exec` would show it."""
    pod = kubelet.pods.get((namespace, f"claviger-{number}-0"))
    printed = pod.execute("claviger", "operator", "status", "--output", "json").stdout if pod else ""
    return json.loads(printed)["endpoints"][0]["seal"]["state"] if printed else ""


@pytest.fixture(scope="module")
def cluster(kubelet: Kubelet) -> Iterator[ControlPlane]:
    control = kubelet.control
    (control.folder / "values.yaml").write_text(read_block(PAGE, "Before you begin", "yaml"))
    control.shell("for who in ada ben cleo dan; do claviger custodian keygen --name spiffe://example.org/claviger/custodian/$who --out people; done")
    commands = [line for line in read_block(PAGE, "Install", "sh").replace("\\\n", "").splitlines() if not line.startswith("#")]
    assert len(commands) <= 8
    with kubelet.port_forward(NAMESPACE, "claviger-1-0", 7001):
        for command in commands:
            if "operator init" in command:
                kubelet.wait_until("init finds a quorum", lambda: control.try_shell(command).returncode == 0)
            elif "port-forward claviger-1-0 7001" not in command:
                control.shell(command)
        wait_for_ready_nodes(kubelet, 1, 2, 3)
        for who in ("ben", "dan"):
            control.shell(f"claviger --config pki/custodian-{who}/config.toml custodian rehearse shares/{who}.share --identity people/{who}.custodian")
        control.shell(f"{ROOT} key create invoices")
        yield control


def test_programs_of_other_namespaces_reach_each_port_under_the_service_name(cluster: ControlPlane, kubelet: Kubelet):
    assert len({pod["spec"]["nodeName"] for pod in cluster.items(f"api/v1/namespaces/{NAMESPACE}/pods")}) == 3
    ports = cluster.api("GET", f"api/v1/namespaces/{NAMESPACE}/services/claviger").json()["spec"]["ports"]
    assert sorted(port["port"] for port in ports) == [5696, 7001, 7004, 8200, 8443, 8444]
    context = ssl.create_default_context(cafile=cluster.folder / "pki/callers/ca.crt")
    context.load_cert_chain(cluster.folder / "pki/operator-root/tls.crt", cluster.folder / "pki/operator-root/tls.key")
    for port in ports:
        for name in ("claviger.claviger", "claviger.claviger.svc.cluster.local", "claviger-2-0.claviger-nodes.claviger.svc"):
            address = kubelet.ready_addresses(NAMESPACE, "claviger")["claviger-2-0"], port["targetPort"]
            context.wrap_socket(socket.create_connection(address, 20), server_hostname=name).close()
    policy = cluster.api("GET", f"apis/networking.k8s.io/v1/namespaces/{NAMESPACE}/networkpolicies/claviger").json()["spec"]
    allowed = sorted(port["port"] for rule in policy["ingress"] if rule["from"] for port in rule["ports"])
    assert allowed == [5696, 7001, 7002, 7003, 7004, 8200, 8443, 8444]


def test_metrics_rules_and_dashboard(cluster: ControlPlane, kubelet: Kubelet):
    monitor = cluster.items(f"apis/monitoring.coreos.com/v1/namespaces/{NAMESPACE}/podmonitors")[0]["spec"]
    selector = ",".join(f"{name}={value}" for name, value in monitor["selector"]["matchLabels"].items())
    pods = cluster.items(f"api/v1/namespaces/{NAMESPACE}/pods?labelSelector={selector}")
    assert len(pods) == 3
    for pod in pods:
        ports = {port["name"]: port["containerPort"] for port in pod["spec"]["containers"][0]["ports"]}
        url = f"http://{pod['status']['podIP']}:{ports[monitor['podMetricsEndpoints'][0]['port']]}/metrics"
        assert "\nclaviger_serving 1" in requests.get(url, timeout=20).text
    rules = cluster.items(f"apis/monitoring.coreos.com/v1/namespaces/{NAMESPACE}/prometheusrules")[0]["spec"]
    assert rules == yaml.safe_load((cluster.folder / "deploy/prometheus/claviger.rules.yml").read_text())
    dashboard = cluster.api("GET", f"api/v1/namespaces/{NAMESPACE}/configmaps/claviger-dashboard").json()["data"]["claviger.json"]
    assert dashboard == (cluster.folder / "deploy/grafana/claviger.json").read_text()


def test_a_backup_runs_and_an_upgrade_restarts_no_node(cluster: ControlPlane, kubelet: Kubelet):
    before = {name: pod.process.pid for name, pod in kubelet.pods.items()}
    claim = dict(metadata=dict(name="backups"), spec=dict(accessModes=["ReadWriteOnce"], resources=dict(requests=dict(storage="1Gi"))))
    cluster.api("POST", f"api/v1/namespaces/{NAMESPACE}/persistentvolumeclaims", claim).raise_for_status()
    lineage = json.loads(cluster.shell(f"{ROOT} operator status --output json"))["cluster"]["lineage"]
    script = read_block(PAGE, "Backups", "sh").replace("to: s3://acme-keys/prod, credentialsSecret: s3", "claimName: backups")
    cluster.shell(f"LINEAGE={lineage}\n{script}\n{UPGRADE} --set image.tag=next")
    job = lambda: cluster.api("GET", f"apis/batch/v1/namespaces/{NAMESPACE}/jobs/first-backup").json()["status"]
    kubelet.wait_until("the job ends", lambda: job().get("succeeded"))
    assert len(cluster.shell(f"claviger-backup list --to kubelet/{NAMESPACE}/backups/claviger").splitlines()) == 1
    assert before.items() <= {name: pod.process.pid for name, pod in kubelet.pods.items()}.items()
    rules = cluster.items(f"apis/monitoring.coreos.com/v1/namespaces/{NAMESPACE}/prometheusrules")[0]["spec"]
    (cluster.folder / "rules.json").write_text(json.dumps(rules))
    cluster.shell("promtool check rules rules.json && grep -q ClavigerBackupJobFails rules.json && ! grep -q ClavigerBackupsMissing rules.json")


def test_renewed_certificates_reach_running_nodes(cluster: ControlPlane, kubelet: Kubelet):
    cluster.shell(read_block(PAGE, "Renew certificates", "sh"))
    for number in (1, 2, 3):
        kubelet.wait_until("a reload", lambda: "certificates were read again" in kubelet.pods[NAMESPACE, f"claviger-{number}-0"].log.read_text())
    wait_for_ready_nodes(kubelet, 1, 2, 3)


def test_a_sealed_node_is_not_ready_and_blocks_the_next_eviction(cluster: ControlPlane, kubelet: Kubelet):
    def evict(name: str, query: str = "") -> int:
        body = dict(apiVersion="policy/v1", kind="Eviction", metadata=dict(name=name))
        return cluster.api("POST", f"api/v1/namespaces/{NAMESPACE}/pods/{name}/eviction{query}", body).status_code

    assert evict("claviger-3-0") == 201
    kubelet.wait_until("node 3 is back", lambda: node_state(kubelet, 3) == "sealed")
    wait_for_ready_nodes(kubelet, 1, 2)
    assert evict("claviger-2-0") == 429
    open_node(kubelet, 3)
    wait_for_ready_nodes(kubelet, 1, 2, 3)
    kubelet.wait_until("another eviction is allowed", lambda: evict("claviger-2-0", "?dryRun=All") == 201)


def test_a_lost_node_is_replaced(cluster: ControlPlane, kubelet: Kubelet):
    assert "node 2 exists, and is not in `nodes`" in cluster.try_shell(f"{UPGRADE} --set 'nodes={{1,3}}'").stderr
    kubelet.pods[NAMESPACE, "claviger-2-0"].process.kill()
    script = read_block(PAGE, "Replace a node", "sh")
    join = next(line for line in script.splitlines() if "operator join" in line)
    cluster.try_shell(f"export CLAVIGER_CONFIG=pki/operator-root/config.toml; {join}")
    request = json.loads(cluster.shell(f"{ROOT} approval list --output json"))["requests"][0]["request"]
    for who in ("ada", "ben"):
        cluster.shell(f"claviger --config pki/custodian-{who}/config.toml approval sign {request} --identity people/{who}.custodian --yes")
    cluster.shell(script)
    open_node(kubelet, 4)
    wait_for_ready_nodes(kubelet, 1, 3, 4)
    cluster.shell(f"{ROOT} key get invoices --addr {kubelet.pods[NAMESPACE, 'claviger-4-0'].address}:7001")
    cluster.shell(read_block(PAGE, "Renew certificates", "sh"))


def test_the_files_of_another_folder_do_not_replace_the_key_of_a_node(cluster: ControlPlane):
    key = lambda: cluster.api("GET", f"api/v1/namespaces/{NAMESPACE}/secrets/claviger-1-key").json()["data"]
    before = key()
    cluster.shell("claviger cert bootstrap --out other --domain example.org --kubernetes claviger/claviger --nodes 1")
    assert "immutable" in cluster.try_shell("kubectl apply --server-side -k other").stderr and key() == before
    cluster.shell("kubectl apply --server-side -k pki")


def issue_as_cert_manager(control: ControlPlane, spec: dict, keys: dict) -> None:
    """Stands in for cert-manager with CA issuers, each named after a folder of pki/."""
    folder, wanted = control.folder / "pki" / spec["issuerRef"]["name"], spec["privateKey"]
    authority = x509.load_pem_x509_certificate((folder / "ca.crt").read_bytes())
    signer = serialization.load_pem_private_key((folder / "ca.key").read_bytes(), None)
    if wanted["rotationPolicy"] == "Always" or spec["secretName"] not in keys:
        keys[spec["secretName"]] = ed25519.Ed25519PrivateKey.generate() if wanted["algorithm"] == "Ed25519" else ec.generate_private_key(ec.SECP256R1())
    key, now = keys[spec["secretName"]], datetime.datetime.utcnow()
    names = [*map(x509.DNSName, spec.get("dnsNames", [])), *map(x509.UniformResourceIdentifier, spec["uris"])]
    names += [x509.IPAddress(ipaddress.ip_address(address)) for address in spec.get("ipAddresses", [])]
    uses = {"server auth": x509.oid.ExtendedKeyUsageOID.SERVER_AUTH, "client auth": x509.oid.ExtendedKeyUsageOID.CLIENT_AUTH}
    certificate = (
        x509.CertificateBuilder(authority.subject, x509.Name([]), key.public_key(), x509.random_serial_number(), now, now + datetime.timedelta(90))
        .add_extension(x509.SubjectAlternativeName(names), critical=True)
        .add_extension(x509.ExtendedKeyUsage([uses[use] for use in spec["usages"] if use in uses]), critical=False)
        .sign(signer, None if isinstance(signer, ed25519.Ed25519PrivateKey) else hashes.SHA256())
    )
    pem = serialization.Encoding.PEM
    files = {
        "tls.crt": certificate.public_bytes(pem), "ca.crt": authority.public_bytes(pem),
        "tls.key": key.private_bytes(pem, getattr(serialization.PrivateFormat, wanted["encoding"]), serialization.NoEncryption()),
    }
    secret = dict(metadata=dict(name=spec["secretName"]), data={name: base64.b64encode(data).decode() for name, data in files.items()})
    if not control.api("POST", "api/v1/namespaces/managed/secrets", secret).ok:
        control.api("PATCH", f"api/v1/namespaces/managed/secrets/{spec['secretName']}", secret).raise_for_status()


def test_a_node_takes_the_certificates_of_cert_manager_and_their_renewal(cluster: ControlPlane, kubelet: Kubelet):
    (cluster.folder / "managed.yaml").write_text(read_block(PAGE, "With cert-manager", "yaml"))
    cluster.shell(f"helm install claviger {CHART} -n managed --create-namespace {REQUIRED} -f managed.yaml --set 'nodes={{1}}'")
    specs, keys = [one["spec"] for one in cluster.items("apis/cert-manager.io/v1/namespaces/managed/certificates")], {}
    for spec in specs:
        issue_as_cert_manager(cluster, spec, keys)
    kubelet.wait_until("the node answers", lambda: node_state(kubelet, 1, "managed") == "uninitialized")
    for spec in specs:
        issue_as_cert_manager(cluster, spec, keys)
    log = kubelet.pods["managed", "claviger-1-0"].log
    kubelet.wait_until("a reload", lambda: "certificates were read again" in log.read_text())
    assert node_state(kubelet, 1, "managed") == "uninitialized" and "could not be read" not in log.read_text()


@pytest.mark.parametrize("values, message", [
    ("--set cluster=", "cluster is missing"),
    ("--set replicas=3", "replicas"),
    ("--set ports.transit=443", "transit"),
    ("--set ports.transit=8200,ports.kmip=8200", "are the same"),
    ("--set 'joining={4}'", "node 4 is in `joining`"),
    ("--set config.node.data_dir=/tmp", "off the volume"),
    ("--set backup.enabled=true,backup.to=/tmp/x,backup.lineage=a", "backup.to must be"),
    ("--set certManager.enabled=true,certManager.callersIssuer.name=a,certManager.peersIssuer.name=a", "two authorities"),
])
def test_bad_values_are_refused(kubelet: Kubelet, values: str, message: str):
    ended = kubelet.control.try_shell(f"helm template claviger {CHART} {REQUIRED} {values}")
    assert ended.returncode != 0 and message in ended.stderr, ended.stderr
