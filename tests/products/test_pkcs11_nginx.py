"""nginx with its key behind the PKCS #11 module, with the lines of docs/pkcs11.md."""

import re
import ssl
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from claviger_tests import P256
from pkcs11_machine import P384, RSA, Machine
from pkcs11_programs import NGINX_CONFIG, Nginx

# The module reuses its list of keys for this long. No event marks the end.
LIST_AGE_MAX_SECONDS = 2


def check_serving(nginx: Nginx, public_key: str) -> None:
    """Concurrent handshakes reach both workers, because a worker blocks while it signs."""
    with ThreadPoolExecutor(4) as pool:
        assert set(pool.map(nginx.handshake, [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3] * 10)) == {public_key}


@pytest.mark.parametrize("through_p11_kit", [True, False])
@pytest.mark.parametrize("algorithm", [P256, P384, RSA])
def test_unprivileged_workers_serve_before_and_after_reloads(machine: Machine, algorithm: str, through_p11_kit: bool):
    machine.connect(algorithm)
    if not through_p11_kit:
        machine.variables["PKCS11_MODULE_PATH"] = machine.variables["MODULE"]
    nginx = Nginx(machine)
    check_serving(nginx, machine.public_key)
    for _ in range(2):
        nginx.reload()
        check_serving(nginx, machine.public_key)
    assert not re.search(r"claviger-pkcs11:|\[(crit|alert|emerg)\]", nginx.log())


def test_a_client_that_prefers_rsa_key_exchange_gets_ecdhe(machine: Machine):
    machine.connect(RSA)
    Nginx(machine)
    client = "openssl s_client -brief -connect www.example.org:443 -CAfile root.crt -verify_return_error -tls1_2"
    assert "Ciphersuite: ECDHE-RSA" in machine.shell(f"{client} -cipher AES128-GCM-SHA256:ECDHE-RSA-AES128-GCM-SHA256")


def test_workers_serve_after_the_leader_is_killed(machine: Machine):
    machine.connect()
    nginx = Nginx(machine)
    workers = nginx.workers()
    check_serving(nginx, machine.public_key)
    (leader,) = (node for node in machine.nodes.nodes if node.read_metric("raft_is_leader") == 1)
    leader.kill()
    # An election can take longer than the page's deadline.
    next(node for node in machine.nodes.nodes if node is not leader).wait_until_caught_up()
    check_serving(nginx, machine.public_key)
    assert nginx.workers() == workers


def test_workers_recover_after_all_nodes_were_down(machine: Machine):
    machine.connect()
    nginx = Nginx(machine)
    workers = nginx.workers()
    check_serving(nginx, machine.public_key)
    for node in machine.nodes.nodes:
        node.kill()
    with pytest.raises(ssl.SSLError):
        nginx.handshake()
    assert re.search("claviger-pkcs11: cannot sign with web: .*check `addr`", nginx.log())
    with pytest.raises(AssertionError, match="claviger-pkcs11: cannot list the keys"):
        nginx.reload()
    machine.nodes.heal()
    check_serving(nginx, machine.public_key)
    assert nginx.workers() == workers


@pytest.mark.parametrize("has_signed", [True, False])
@pytest.mark.parametrize("algorithm", [P256, RSA])
def test_a_disabled_key_fails_the_next_handshake_until_it_is_enabled(machine: Machine, algorithm: str, has_signed: bool):
    machine.connect(algorithm)
    nginx = Nginx(machine)
    workers = nginx.workers()
    if has_signed:
        check_serving(nginx, machine.public_key)
    machine.nodes.admin("key", "disable", machine.key)
    with pytest.raises(ssl.SSLError):
        nginx.handshake()
    assert re.search("claviger-pkcs11: cannot sign with web: .*disabled.*`claviger key enable`", nginx.log())
    machine.nodes.admin("key", "enable", machine.key)
    check_serving(nginx, machine.public_key)
    assert nginx.workers() == workers


def test_workers_that_cannot_read_the_credentials_use_those_of_their_master(machine: Machine):
    machine.connect()
    nginx = Nginx(machine)
    machine.shell("chmod 600 /etc/claviger-pkcs11/client.key")
    nginx.reload()
    check_serving(nginx, machine.public_key)
    assert "claviger-pkcs11:" not in nginx.log()


@pytest.mark.parametrize("through_p11_kit", [True, False])
def test_the_served_key_changes_with_the_uri_and_not_with_a_rotation(machine: Machine, through_p11_kit: bool):
    machine.connect()
    if not through_p11_kit:
        machine.variables["PKCS11_MODULE_PATH"] = machine.variables["MODULE"]
    nginx = Nginx(machine)
    rotate, disable_old_version = machine.read_blocks("After a leak")
    machine.administer(rotate)
    check_serving(nginx, machine.public_key)
    time.sleep(LIST_AGE_MAX_SECONDS)
    nginx.reload()
    check_serving(nginx, machine.public_key)

    new_key = machine.administer(f"claviger key public {machine.key} --version 2")
    assert new_key != machine.public_key
    machine.certify("serverAuth", "web@2")
    nginx.install_certificate()
    machine.shell(f"sed -i s/object=web/object=web@2/ {NGINX_CONFIG}")
    nginx.reload()
    machine.administer(disable_old_version)
    check_serving(nginx, new_key)
    with pytest.raises(AssertionError, match="claviger-pkcs11: cannot .* web: .*disabled"):
        machine.certify("serverAuth")
