"""A node takes its certificates from Secrets as cert-manager writes them. cert-manager itself does not run."""

import base64
import datetime
import ipaddress
import json

import yaml
from claviger_tests import read_block
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from workstation import INSTALLATION, Workstation

PEM = serialization.Encoding.PEM
USAGES = {"server auth": x509.oid.ExtendedKeyUsageOID.SERVER_AUTH, "client auth": x509.oid.ExtendedKeyUsageOID.CLIENT_AUTH}


def issue_certificate(desk: Workstation, spec: dict, keys: dict) -> None:
    """Each issuer is named after a folder of pki/. `keys` keeps the private keys between two calls."""
    folder = desk.folder / "pki" / spec["issuerRef"]["name"]
    authority = x509.load_pem_x509_certificate((folder / "ca.crt").read_bytes())
    signer = serialization.load_pem_private_key((folder / "ca.key").read_bytes(), None)

    secret_name, wanted_key = spec["secretName"], spec["privateKey"]
    if wanted_key["rotationPolicy"] == "Always" or secret_name not in keys:
        keys[secret_name] = ed25519.Ed25519PrivateKey.generate() if wanted_key["algorithm"] == "Ed25519" else ec.generate_private_key(ec.SECP256R1())
    key = keys[secret_name]

    names = [*map(x509.DNSName, spec.get("dnsNames", [])), *map(x509.UniformResourceIdentifier, spec["uris"])]
    names += [x509.IPAddress(ipaddress.ip_address(address)) for address in spec.get("ipAddresses", [])]
    now = datetime.datetime.utcnow()
    certificate = (
        x509.CertificateBuilder(authority.subject, x509.Name([]), key.public_key(), x509.random_serial_number(), now, now + datetime.timedelta(90))
        .add_extension(x509.SubjectAlternativeName(names), critical=True)
        .add_extension(x509.ExtendedKeyUsage([USAGES[usage] for usage in spec["usages"] if usage in USAGES]), critical=False)
        .sign(signer, None if isinstance(signer, ed25519.Ed25519PrivateKey) else hashes.SHA256())
    )

    files = {
        "ca.crt": authority.public_bytes(PEM),
        "tls.crt": certificate.public_bytes(PEM),
        "tls.key": key.private_bytes(PEM, getattr(serialization.PrivateFormat, wanted_key["encoding"]), serialization.NoEncryption()),
    }
    data = {name: base64.b64encode(content).decode() for name, content in files.items()}
    secret = dict(apiVersion="v1", kind="Secret", metadata=dict(name=secret_name), data=data)
    desk.cluster.kubectl("-n", "claviger", "apply", "--server-side", "-f", "-", input=json.dumps(secret))


def test_a_node_takes_the_certificates_of_cert_manager_and_their_renewal(desk: Workstation):
    values = yaml.safe_load(read_block(INSTALLATION, "With cert-manager", "yaml"))
    desk.write_values("values.yaml", read_block(INSTALLATION, "Before you begin", "yaml"), nodes=[1], **values)
    desk.shell("claviger cert bootstrap --out pki --domain example.org --kubernetes claviger/claviger --operator root")
    desk.shell("helm install claviger deploy/helm/claviger -n claviger --create-namespace -f values.yaml")
    desk.env["CLAVIGER_CONFIG"] = "pki/operator-root/config.toml"

    specs = [one["spec"] for one in desk.cluster.items("certificates", "-n", "claviger")]
    keys: dict = {}
    for spec in specs:
        issue_certificate(desk, spec, keys)
    desk.wait_until("the node answers", lambda: desk.read_state(1) == "uninitialized")

    read_log = lambda: desk.shell("kubectl -n claviger logs claviger-1-0")
    for spec in specs:
        issue_certificate(desk, spec, keys)
    desk.wait_until("the node reloads them", lambda: "certificates were read again" in read_log())
    assert desk.read_state(1) == "uninitialized"
    assert "could not be read" not in read_log()
