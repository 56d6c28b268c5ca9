"""nginx, sshd and jarsigner on a test machine, set up with the lines of docs/pkcs11.md, and the checks of what they sign."""

import os
import re
import socket
import ssl
import zipfile

from claviger_tests import wait_until
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_public_key
from pkcs11_machine import Machine

NGINX_CONFIG = "/etc/nginx/nginx.conf"
SSHD_CONFIG = "StrictModes no\nListenAddress 127.0.0.1\nAuthenticationMethods publickey\n"


class Nginx:
    """Runs as a daemon, which ends with the machine."""

    def __init__(self, machine: Machine):
        self.machine = machine
        machine.certify("serverAuth")
        self.install_certificate()
        machine.shell(machine.read_blocks("nginx")[0])
        machine.path(NGINX_CONFIG).write_text(machine.read_blocks("nginx", "nginx")[0])
        machine.shell("nginx")
        wait_until("nginx has two workers", lambda: len(self.workers()) == 2)

    def install_certificate(self) -> None:
        self.machine.shell("cat web.crt intermediate.crt > /etc/nginx/web.crt")

    def workers(self) -> set[str]:
        """The IDs of the processes that run as www-data."""
        return set(self.machine.shell("pgrep --uid www-data").split())

    def reload(self) -> None:
        old = self.workers()
        self.machine.shell("nginx -s reload")
        wait_until("nginx has reloaded", lambda: "[emerg]" in self.log() or (len(now := self.workers()) == 2 and not now & old))
        assert "[emerg]" not in self.log(), self.log()

    def log(self) -> str:
        return self.machine.path("/var/log/nginx/error.log").read_text()

    def handshake(self, version: ssl.TLSVersion = ssl.TLSVersion.TLSv1_3) -> str:
        """A full handshake, which Python verifies, and one request. Returns the server's public key in PEM."""
        context = ssl.create_default_context(cafile=self.machine.folder / "root.crt")
        context.minimum_version = context.maximum_version = version
        with socket.create_connection(("127.0.0.1", 443), 30) as tcp, context.wrap_socket(tcp, server_hostname="www.example.org") as tls:
            certificate = x509.load_der_x509_certificate(tls.getpeercert(binary_form=True))
            tls.sendall(b"HEAD / HTTP/1.0\r\n\r\n")
            assert b"Server: nginx" in tls.recv(4096)
        return certificate.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo).decode()


def export_ssh_key(machine: Machine) -> None:
    """Writes `web.pub` through the module. Verifiers get `trusted.pub`, which is made without the module."""
    machine.shell(machine.read_blocks("OpenSSH")[0])
    trusted = load_pem_public_key(machine.public_key.encode()).public_bytes(Encoding.OpenSSH, PublicFormat.OpenSSH).decode()
    (machine.folder / "trusted.pub").write_text(trusted + "\n")
    assert (machine.folder / "web.pub").read_text() == f"{trusted} web\n"


def start_sshd(machine: Machine, config: str, host_key: str = "host.pub") -> None:
    """Starts Debian's sshd with the user `deploy`. Clients trust only `host_key`. The files `host` and `alice` are ordinary keys."""
    machine.path("/etc/ssh/sshd_config").write_text(SSHD_CONFIG + config)
    machine.shell(f"""
        id sshd || useradd --system sshd
        id deploy || useradd --home-dir / --password '*' deploy
        mkdir -p /run/sshd
        for name in host alice; do ssh-keygen -q -t ed25519 -N '' -f $name; done
        echo "server.example.org $(cat {host_key})" > /etc/ssh/ssh_known_hosts
        printf 'BatchMode yes\\nStrictHostKeyChecking yes\\n' > /etc/ssh/ssh_config
        mkdir .ssh; printf 'Include /etc/ssh/ssh_config\\nGlobalKnownHostsFile /etc/ssh/ssh_known_hosts\\n' > .ssh/config
        cp alice.pub trusted.pub /etc/ssh/
        /usr/sbin/sshd -E /var/log/sshd.log
    """)
    wait_until("sshd listens", lambda: "Server listening" in machine.path("/var/log/sshd.log").read_text())


def log_in_with_user_key(machine: Machine) -> None:
    export_ssh_key(machine)
    start_sshd(machine, f"HostKey {machine.folder}/host\nAuthorizedKeysFile /etc/ssh/trusted.pub\n")
    assert re.fullmatch(r"uid=\d+\(deploy\).*\n", machine.shell(machine.read_blocks("OpenSSH")[1]))


def sign_jar(machine: Machine) -> str:
    """Returns the report of a verifier that trusts only the root CA, and does not load the module."""
    machine.certify("codeSigning")
    with zipfile.ZipFile(machine.folder / "app.jar", "w") as jar:
        jar.writestr("data", os.urandom(100_000))
    assert "claviger-pkcs11:" not in machine.shell(machine.read_blocks("Java")[0])
    report = machine.shell("""
        keytool -importcert -noprompt -file root.crt -keystore trust.p12 -storepass public
        jarsigner -verify -strict -verbose -certs -keystore trust.p12 -storepass public app.jar
    """)
    assert "jar verified." in report
    assert re.findall(r"X\.509, CN=(\S+)", report)[:3] == ["www.example.org", "Intermediate", "Root"]
    return report
