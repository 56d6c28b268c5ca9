"""Certificates for the tests."""

import datetime
import ipaddress
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from claviger import Config

LOOPBACK = x509.IPAddress(ipaddress.ip_address("127.0.0.1"))


def uri(path: str) -> x509.GeneralName:
    return x509.UniformResourceIdentifier(f"spiffe://example.org/claviger/{path}")


class Authority:
    """Writes NAME.crt and NAME.key into a folder, beginning with `ca` and the caller `app`."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._key = ec.generate_private_key(ec.SECP256R1())
        self.issue("ca")
        self.issue("app", uri("service/app"))

    def issue(self, name: str, *names: x509.GeneralName, use_ed25519: bool = False) -> tuple[bytes, bytes]:
        """Returns the key and the certificate in PEM."""
        key = ed25519.Ed25519PrivateKey.generate() if use_ed25519 else ec.generate_private_key(ec.SECP256R1())
        key = self._key if name == "ca" else key
        now, day = datetime.datetime.now(datetime.timezone.utc), datetime.timedelta(days=1)
        issuer, subject = x509.Name.from_rfc4514_string("CN=ca"), x509.Name.from_rfc4514_string(f"CN={name}")
        builder = x509.CertificateBuilder(
            issuer, subject, key.public_key(), x509.random_serial_number(), now - day, now + day
        ).add_extension(x509.SubjectAlternativeName(names) if names else x509.BasicConstraints(True, None), False)
        certificate = builder.sign(self._key, hashes.SHA256()).public_bytes(Encoding.PEM)
        private = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
        (self.folder / f"{name}.crt").write_bytes(certificate)
        (self.folder / f"{name}.key").touch(0o600)
        (self.folder / f"{name}.key").write_bytes(private)
        return private, certificate

    def config(self, addr: str = "127.0.0.1:1") -> Config:
        return Config(
            addr=addr, ca=self.folder / "ca.crt", cert=self.folder / "app.crt", key_file=self.folder / "app.key"
        )


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)
