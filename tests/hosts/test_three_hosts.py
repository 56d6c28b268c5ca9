"""deploy/three-hosts/README.md, on hosts that run the package's units."""

import os
import re
from pathlib import Path

from claviger_tests import read_section, read_tagged_blocks, wait_until
from claviger_tests.hosts.fixtures import Boot
from claviger_tests.hosts.planned_cluster import PAGE, PLAN, START_BACKUPS, PlannedCluster, address

# Needs a file and a secret variable, as the client of a key store does.
UNWRAP_PROGRAM = """
[hsm]
program = ["openssl", "enc", "-d", "-aes-256-cbc", "-pbkdf2", "-pass", "env:UNWRAP_TOKEN", "-in", "slot-{node}.wrapped"]
"""


def renew_certificates(cluster: PlannedCluster) -> None:
    cluster.workstation.run(read_section("docs/plan.md", "Renew the certificates"))
    renewed = (cluster.workstation.home / "acme/host-1/tls/server.pem").read_text().splitlines()[1]
    cluster.workstation.wait_for(f"(openssl s_client -connect {address(1)} || true) | grep -F '{renewed}'")
    cluster.hosts[2].run("sudo systemctl reload clavigerd")


def restore(cluster: PlannedCluster, boot: Boot) -> None:
    host = boot("claviger-4")
    cluster.follow("Restore a backup")
    for role, lines in read_tagged_blocks("deploy/runbooks/nothing-left.md"):
        if role == "host survivor":
            host.wait_for("systemctl is-failed clavigerd")
            host.run("sudo systemctl start clavigerd")
            cluster.workstation.run("export CLAVIGER_ADDR=$SURVIVOR")
            cluster.open_by_runbook()
        elif role != "host":
            output = cluster.run_block(role, lines)
            if "operator recover" in lines:
                cluster.workstation.run("export MANDATE=" + re.search(r"--mandate ([0-9a-f]+)", output)[1])


def test_page_with_reboot_backup_and_restore(boot: Boot, package: Path) -> None:
    cluster = PlannedCluster(boot, package, PLAN)
    cluster.follow("Start the nodes")
    cluster.initialize()
    cluster.follow(START_BACKUPS)
    cluster.backup.wait_for("sudo journalctl --unit claviger-backup | grep 'read back and checked'")
    cluster.follow("Check")
    cluster.encrypt_invoice()

    assert "acme" in cluster.mailbox.read_text(), "the installation sends a test message"
    assert cluster.run_daily_doctor() == ""

    cluster.follow("Lock the directory away")
    renew_certificates(cluster)
    cluster.workstation.run("claviger doctor")

    cluster.hosts[2].reboot()
    # The timer makes up for the checks that it has missed while its host was down.
    cluster.mailbox.write_text("")
    cluster.backup.run("sudo touch --date '2 days ago' /var/lib/systemd/timers/stamp-claviger-doctor.timer")
    cluster.backup.reboot()
    wait_until("the timer reports the sealed node", lambda: "sealed" in cluster.mailbox.read_text())
    assert cluster.workstation.attempt("claviger operator status").returncode == 2
    cluster.open_by_runbook()
    cluster.check_decrypts(2)
    cluster.workstation.run("claviger doctor")
    cluster.backup.run("systemctl is-active claviger-backup")

    for host in cluster.hosts.values():
        host.destroy()
    wait_until("the check of every minute sends mail", lambda: "Claviger does not answer" in cluster.mailbox.read_text(), seconds=120)
    assert "cannot be checked" in cluster.run_daily_doctor()

    restore(cluster, boot)
    cluster.check_decrypts(4)
    cluster.workstation.run("sed -i '/^[123] = /d' plan.toml; claviger plan plan.toml --out acme")
    cluster.workstation.run("cp acme/operator-olga/config.toml ~/.config/claviger/")
    cluster.follow(START_BACKUPS)
    # A single voter is the only problem left.
    cluster.workstation.run("claviger doctor --skip nodes")


def install_with_program(cluster: PlannedCluster, n: int, token: str) -> None:
    """Steps 1 to 3 of "Nodes that open themselves" in docs/plan.md."""
    install = f"sh acme/deploy.sh host-{n}"
    assert "installed, but not started" in cluster.workstation.attempt(install).stderr
    cluster.hosts[n].run(f"""
        openssl rand 32 | UNWRAP_TOKEN={token} openssl enc -aes-256-cbc -pbkdf2 -pass env:UNWRAP_TOKEN -out slot-{n}.wrapped
        sudo install -o claviger -m 600 slot-{n}.wrapped /etc/claviger/
        echo UNWRAP_TOKEN={token} | sudo tee -a /etc/claviger/node.env
    """)
    cluster.workstation.run(install)


def add_fourth_host(cluster: PlannedCluster, boot: Boot, token: str) -> None:
    cluster.hosts[4] = boot("claviger-4")
    steps = cluster.workstation.run("""sed -i '/^3 = /a 4 = "claviger-4.example.org"' plan.toml; claviger plan plan.toml --out acme""")
    cluster.run_with_approval(re.search("claviger operator join .*", steps)[0])
    install_with_program(cluster, 4, token)
    cluster.workstation.run(re.search("claviger operator promote .*", steps)[0])
    cluster.workstation.run("cp acme/operator-olga/config.toml ~/.config/claviger/")
    cluster.open_by_runbook()
    cluster.run_with_approval("sh acme/configure.sh")


def test_nodes_open_themselves_after_a_reboot(boot: Boot, package: Path) -> None:
    cluster = PlannedCluster(boot, package, PLAN.replace('open_by = "custodians"', 'open_by = "program"') + UNWRAP_PROGRAM)
    token = os.urandom(16).hex()
    for n in cluster.hosts:
        install_with_program(cluster, n, token)
    cluster.initialize()
    cluster.run_with_approval(read_section(PAGE, START_BACKUPS))
    cluster.follow("Check")
    cluster.encrypt_invoice()
    add_fourth_host(cluster, boot, token)

    for host in cluster.hosts.values():
        host.run("sudo systemctl stop clavigerd")
    for host in cluster.hosts.values():
        host.reboot()
    for n, host in cluster.hosts.items():
        cluster.check_decrypts(n)
        host.run(read_section(PAGE, "What comes next"))
        journal = host.attempt("sudo journalctl --all --output verbose").stdout
        assert f"COMMAND=/usr/bin/sh host-{n}/install.sh" in journal and "the node is open" in journal
        assert token not in journal
