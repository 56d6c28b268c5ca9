"""The Helm chart, by the lines of docs/kubernetes.md: the real control plane accepts it, and its pods run as real processes."""

import base64
import datetime
import ipaddress
import json
import socket
import ssl
from collections.abc import Iterator

import pytest
import requests
import yaml
from chart_pages import (
    CHART,
    NAMESPACE,
    OPERATIONS,
    PAGE,
    ROOT,
    UPGRADE,
    follow,
    forwarded,
    installed,
    node_state,
    open_node,
    save_backup,
    wait_for_ready_nodes,
)
from claviger_tests import TOP, read_block
from control_plane import ControlPlane
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from kubelet import Kubelet

REQUIRED = "--set cluster=acme,domain=example.org,image.repository=registry.example.org/claviger"


@pytest.fixture(scope="module")
def kubelet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kubelet]:
    with installed(tmp_path_factory.mktemp("kubernetes")) as kubelet:
        yield kubelet


@pytest.fixture
def cluster(kubelet: Kubelet) -> ControlPlane:
    return kubelet.control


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


def test_the_api_server_accepts_all_values(cluster: ControlPlane):
    render = f"helm template all {CHART} -f {TOP}/tests/deploy/all-values.yaml"
    accepted = json.loads(cluster.shell(f"{render} | kubectl apply --server-side --dry-run=server -o json -f -"))["items"]
    (service,) = (one["spec"] for one in accepted if one["kind"] == "Service" and one["metadata"]["name"] == "all")
    assert (service["externalTrafficPolicy"], service["loadBalancerSourceRanges"]) == ("Local", ["10.3.0.0/16"])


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
    save_backup(kubelet)
    cluster.shell(f"{UPGRADE} --set image.tag=next")
    assert len(cluster.shell(f"claviger-backup list --to kubelet/{NAMESPACE}/backups/claviger | grep -v change").splitlines()) == 1
    assert before.items() <= {name: pod.process.pid for name, pod in kubelet.pods.items()}.items()
    rules = cluster.items(f"apis/monitoring.coreos.com/v1/namespaces/{NAMESPACE}/prometheusrules")[0]["spec"]
    (cluster.folder / "rules.json").write_text(json.dumps(rules))
    cluster.shell("promtool check rules rules.json && grep -q ClavigerBackupJobFails rules.json && ! grep -q ClavigerBackupsMissing rules.json")


def test_the_audit_feed_copies_every_node_and_deletes_only_old_files(cluster: ControlPlane, kubelet: Kubelet):
    folder = kubelet.folder / NAMESPACE / "claviger-audit"
    cluster.shell(f"mkdir {folder} && cd {folder} && touch -d '16 days ago' audit.jsonl.old && touch -d '13 days ago' audit.jsonl.recent")
    follow(cluster, read_block(PAGE, "The audit feed", "sh"))
    records = lambda: [json.loads(line) for file in folder.glob("audit.jsonl*") for line in file.read_text().split("\n")[:-1]]
    kubelet.wait_until("records of all nodes", lambda: {record["node"] for record in records()} == {1, 2, 3})
    assert (folder / "audit.jsonl.recent").exists() and not (folder / "audit.jsonl.old").exists()
    # SIGALRM tells `timeout` that its 24 hours have passed.
    feed = next(pod for (_, name), pod in kubelet.pods.items() if name.startswith("claviger-audit"))
    starts = feed.starts
    cluster.shell(f"timer=$(pgrep -P {feed.process.pid}) && kill -ALRM $timer && tail --pid $timer -f /dev/null && {ROOT} key rotate invoices")
    kubelet.wait_until("the feed continues", lambda: "rotate" in json.dumps(records()).lower())
    assert feed.starts == starts


def test_the_report_and_doctor_reach_every_node(cluster: ControlPlane, kubelet: Kubelet):
    assert cluster.try_shell(f"{ROOT} report").returncode == 1
    with forwarded(kubelet, read_block(PAGE, "Check the cluster", "sh")) as script:
        cluster.shell(f"{script.strip()} --output json > doctor.json || [ $? = 4 ]")
    doctor = json.loads((cluster.folder / "doctor.json").read_text())
    assert doctor["complete"], doctor
    assert {one["check"] for one in doctor["findings"] if one["severity"] != "note"} == {"administrators", "approvals"}, doctor


def test_renewed_certificates_reach_running_nodes(cluster: ControlPlane, kubelet: Kubelet):
    cluster.shell("claviger cert renew pki/node-3/peer.pem --ca pki/peers --days 90")
    cluster.shell(read_block(OPERATIONS, "Renew certificates", "sh"))
    for files, days in ("node-*/server.pem,operator-*/tls.crt", 760), ("node-*/peer.pem,custodian-*/tls.crt,service-backup/tls.crt", 3_600):
        cluster.shell(f"for file in pki/{{{files}}}; do openssl x509 -in $file -checkend {days * 86_400}; done")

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
    follow(cluster, read_block(OPERATIONS, "Replace a node", "sh"))
    open_node(kubelet, 4)
    wait_for_ready_nodes(kubelet, 1, 3, 4)
    cluster.shell(f"{ROOT} key get invoices --addr {kubelet.pods[NAMESPACE, 'claviger-4-0'].address}:7001")
    cluster.shell(read_block(OPERATIONS, "Renew certificates", "sh"))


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
