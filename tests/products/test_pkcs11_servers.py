"""Servers that are hard on a module: haproxy has jemalloc and a chroot, stunnel has small stacks, and BIND and Java ask for more."""

import socket
import ssl

import pytest
from claviger_tests import P256, is_listening, showing_log, wait_until
from installed import PRODUCTS
from pkcs11_machine import RSA, Machine

SECTION = "haproxy, stunnel and BIND"
HAPROXY = """
global
    chroot /var/empty
    user www-data
frontend web
    mode http
    timeout client 30s
    bind 127.0.0.1:8443 ssl crt both.pem
    http-request return status 200
"""
STUNNEL = "foreground = yes\n[web]\naccept = 127.0.0.1:8443\nexec = /bin/cat\ncert = served.crt\nkey = web.key\n"
ZONE = "$TTL 60\n@ SOA ns root 1 60 60 60 60\n@ NS ns\nns A 192.0.2.1\n"
JAVA = """
import java.security.*;
import javax.net.ssl.*;

class Server {
    public static void main(String[] arguments) throws Exception {
        Security.addProvider(Security.getProvider("SunPKCS11").configure("java.cfg"));
        var store = KeyStore.getInstance("PKCS11");
        store.load(null, "none".toCharArray());
        var keys = KeyManagerFactory.getInstance("SunX509");
        keys.init(store, null);

        var context = SSLContext.getInstance("TLSv1.3");
        context.init(keys.getKeyManagers(), null, null);
        var listener = context.getServerSocketFactory().createServerSocket(8443);
        while (true) {
            try (var connection = (SSLSocket) listener.accept()) {
                connection.startHandshake();
                connection.getInputStream().read();
            } catch (java.io.IOException error) {
                error.printStackTrace();
            }
        }
    }
}
"""


def run_on_debian_13(machine: Machine, lines: str) -> str:
    trixie = PRODUCTS / "pkcs11_trixie/usr"
    (libraries,) = trixie.glob("lib/*-linux-gnu")
    (loader,) = libraries.glob("ld-linux*")

    programs = "bin/openssl", "sbin/haproxy", "bin/stunnel4", "bin/dnssec-keyfromlabel", "bin/dnssec-signzone"
    functions = (f'{path.split("/")[1]}() {{ {loader} --library-path {libraries} {trixie}/{path} "$@"; }}\n' for path in programs)
    machine.path(config := "/etc/claviger-pkcs11/openssl.cnf").write_text(machine.read_blocks(SECTION, "ini")[0])
    return machine.shell("".join(functions) + lines, OPENSSL_CONF=config, OPENSSL_MODULES=f"{libraries}/ossl-modules")


def check_handshakes(machine: Machine) -> None:
    """The certificate is for the cluster's key, so a handshake proves that the server signs with it."""
    log = machine.folder / "server.log"
    with showing_log(log):
        wait_until("the server listens", lambda: is_listening("127.0.0.1:8443"))

    assert machine.read_public_key("web.crt") == machine.public_key
    context = ssl.create_default_context(cafile=machine.folder / "root.crt")

    for _ in range(3):
        with socket.create_connection(("127.0.0.1", 8443), 30) as tcp, context.wrap_socket(tcp, server_hostname="www.example.org") as tls:
            assert tls.version() == "TLSv1.3"
    assert "claviger-pkcs11:" not in log.read_text()


@pytest.mark.parametrize("algorithm", [P256, RSA])
@pytest.mark.parametrize(("command", "config"), [("haproxy -D -f", HAPROXY), ("stunnel4", STUNNEL)], ids=["haproxy", "stunnel"])
def test_a_server_signs_through_the_provider(machine: Machine, command: str, config: str, algorithm: str):
    machine.connect(algorithm)
    machine.certify("serverAuth")
    (machine.folder / "server.cfg").write_text(config)

    run_on_debian_13(machine, machine.read_blocks(SECTION)[0] + f"""
        cat web.crt intermediate.crt > served.crt
        cat served.crt web.key > both.pem
        mkdir -p /var/empty
        (exec > server.log 2>&1 < /dev/null; {command} server.cfg) &
    """)
    check_handshakes(machine)


@pytest.mark.parametrize(("algorithm", "name"), [(P256, "ECDSAP256SHA256"), (RSA, "RSASHA256")])
def test_bind_signs_a_zone(machine: Machine, algorithm: str, name: str):
    machine.connect(algorithm)
    (machine.folder / "example.org.zone").write_text(ZONE)

    assert "claviger-pkcs11:" not in run_on_debian_13(machine, machine.read_blocks(SECTION)[1].replace("ECDSAP256SHA256", name))
    assert "Zone is verified and complete" in machine.shell("ldns-verify-zone example.org.zone.signed")


@pytest.mark.parametrize("java", [17, 25])
def test_java_serves_tls_13_with_rsa(machine: Machine, java: int):
    machine.connect(RSA)
    machine.certify("serverAuth")
    if java == 25:
        machine.prefer_conda()

    (machine.folder / "Server.java").write_text(JAVA)
    set_up = machine.read_blocks("Java")[0].split("jarsigner")[0]
    machine.shell(set_up + "java Server.java > server.log 2>&1 < /dev/null &")
    check_handshakes(machine)
