"""jarsigner with its key behind the PKCS #11 module, with the lines of docs/pkcs11.md."""

import ssl

import pytest
from claviger_tests import P256
from pkcs11_machine import P384, RSA, Machine
from pkcs11_programs import Nginx, log_in_with_user_key, sign_jar


@pytest.mark.parametrize("java", [17, 25])
@pytest.mark.parametrize("algorithm", [P256, P384, RSA])
def test_jarsigner_signs_with_the_whole_chain(machine: Machine, algorithm: str, java: int):
    machine.connect(algorithm)
    if java == 25:
        machine.prefer_conda()
    assert f'version "{java}.' in machine.shell("java -version")
    sign_jar(machine)


def test_one_rsa_key_serves_nginx_openssh_and_java_25(machine: Machine):
    """They ask for PSS with SHA-256, PKCS #1 with SHA-512, and PKCS #1 with SHA-384."""
    machine.connect(RSA)
    assert Nginx(machine).handshake(ssl.TLSVersion.TLSv1_3) == machine.public_key
    log_in_with_user_key(machine)
    machine.prefer_conda()
    assert "Signature algorithm: SHA384withRSA, 2048-bit" in sign_jar(machine)
    assert machine.read_public_key("web.crt") == machine.public_key
