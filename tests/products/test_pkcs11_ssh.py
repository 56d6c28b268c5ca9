"""OpenSSH and git with their key behind the PKCS #11 module, with the lines of docs/pkcs11.md."""

import pytest
from claviger_tests import P256
from pkcs11_machine import ED25519, P384, RSA, SETTINGS, Machine
from pkcs11_programs import export_ssh_key, log_in_with_user_key, start_sshd

LOG_IN_AS_ALICE = "ssh -i alice deploy@server.example.org id"


@pytest.fixture(params=[P256, P384, RSA, ED25519], autouse=True)
def key(request: pytest.FixtureRequest, machine: Machine) -> None:
    machine.connect(request.param)
    if request.param == ED25519:
        machine.prefer_conda()
    assert ("OpenSSH_10.5" if request.param == ED25519 else "OpenSSH_9.2") in machine.shell("ssh -V")


def test_a_user_logs_in_until_the_key_is_disabled(machine: Machine):
    log_in_with_user_key(machine)
    machine.nodes.admin("key", "disable", machine.key)
    with pytest.raises(AssertionError, match="(?s)claviger-pkcs11: .*web is disabled.*Permission denied"):
        machine.shell(machine.read_blocks("OpenSSH")[1])


def test_sshd_accepts_a_certificate_from_the_ca(machine: Machine):
    export_ssh_key(machine)
    start_sshd(machine, f"HostKey {machine.folder}/host\nTrustedUserCAKeys /etc/ssh/trusted.pub\n")
    with pytest.raises(AssertionError, match="Permission denied"):
        machine.shell(LOG_IN_AS_ALICE)
    machine.shell(machine.read_blocks("OpenSSH")[2])
    assert "(deploy)" in machine.shell(LOG_IN_AS_ALICE)


def test_sshd_proves_its_host_key_through_the_agent(machine: Machine):
    export_ssh_key(machine)
    machine.shell(machine.read_blocks("OpenSSH")[3])
    start_sshd(machine, machine.read_blocks("OpenSSH", "text")[0] + "AuthorizedKeysFile /etc/ssh/alice.pub\n", host_key="trusted.pub")
    assert "(deploy)" in machine.shell(LOG_IN_AS_ALICE)
    machine.nodes.admin("key", "disable", machine.key)
    with pytest.raises(AssertionError, match="Connection (closed|reset)"):
        machine.shell(LOG_IN_AS_ALICE)
    machine.nodes.admin("key", "enable", machine.key)
    assert "(deploy)" in machine.shell(LOG_IN_AS_ALICE)


def test_a_secp256k1_key_in_the_tenant_does_not_end_the_agent(machine: Machine):
    machine.nodes.admin("key", "create", f"{machine.key}-wallet", "--algorithm", "ec_sign_secp256k1_sha256")
    machine.nodes.admin("role", "grant", "spiffe://example.org/claviger/service/signer", f"{machine.key}-wallet=sign")
    export_ssh_key(machine)
    machine.shell(f"sed -i /^keys/d {SETTINGS}")
    assert "Label: web-wallet" in machine.shell("p11tool --list-privkeys pkcs11:token=claviger")
    assert machine.shell('ssh-keygen -D "$MODULE"') == (machine.folder / "web.pub").read_text()
    machine.shell(machine.read_blocks("OpenSSH")[3] + "ssh-keygen -Y sign -f trusted.pub -n file web.pem")
    assert 'Good "file" signature' in machine.shell("ssh-keygen -Y check-novalidate -n file -s web.pem.sig < web.pem")


def test_git_signs_a_commit(machine: Machine):
    export_ssh_key(machine)
    machine.shell("git init --quiet; git config user.name Alice; git config user.email alice@example.org; git add web.pub")
    machine.shell(machine.read_blocks("git")[0])
    machine.shell('echo "alice@example.org $(cat trusted.pub)" > signers')
    assert 'Good "git" signature for alice@example.org' in machine.shell("git -c gpg.ssh.allowedSignersFile=signers verify-commit HEAD")
