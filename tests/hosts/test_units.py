"""The systemd units, set up as the comments at their tops say."""

import os
import re
import shlex
from pathlib import Path

from claviger_tests import TOP, read_section
from claviger_tests.hosts.fixtures import Boot
from claviger_tests.hosts.planned_cluster import PLAN, SERVICE, PlannedCluster


def test_node_without_the_package(boot: Boot, package: Path) -> None:
    host, token = boot("claviger-1"), os.urandom(16).hex()
    host.copy_to_home(package, TOP / "deploy")
    (start,) = read_unit_examples("clavigerd.service")
    host.run(f"""
        dpkg-deb --extract claviger_*.deb unpacked
        mkdir tar-file
        cp -R deploy unpacked/usr/bin tar-file/
        sudo sh tar-file/deploy/package/install.sh
        claviger cert bootstrap --out pki --domain example.org
        sudo install -o claviger -m 600 pki/node-1/* /etc/claviger/tls/
        sudo cp deploy/three-hosts/clavigerd.toml /etc/claviger/
        echo BAO_TOKEN={token} >> deploy/three-hosts/node-1.env
        sudo install -m 600 deploy/three-hosts/node-1.env /etc/claviger/node.env
        {start}
    """)
    host.wait_for("sudo journalctl --unit clavigerd | grep 'node is up'")
    journal = host.attempt("sudo journalctl --all --output verbose").stdout
    assert "COMMAND=/usr/bin/systemd-run" in journal and token not in journal
    has_swap = len(host.run("cat /proc/swaps").splitlines()) > 1
    assert ("may be written to this host's swap" in journal) == (has_swap and "memory is locked" not in journal)


def read_unit_examples(unit: str) -> list[str]:
    """The indented blocks in the comment at the top of a systemd unit."""
    return [re.sub(r"^#   ", "", block, flags=re.M) for block in re.findall(r"(?:^#   .*\n)+", (TOP / "deploy" / unit).read_text(), re.M)]


def start_unit(cluster: PlannedCluster, service: str, env_file: str, variables: str, commands: str) -> None:
    cluster.issue_certificate(service)
    cluster.workstation.write(env_file, variables)
    cluster.workstation.run(f"""
        sudo cp acme/callers/ca.crt {service}.crt {service}.key {os.path.dirname(env_file)}
        sudo sh -ec {shlex.quote(commands)}
    """)


def test_audit_feed_and_issuer_timer(boot: Boot, package: Path) -> None:
    cluster = PlannedCluster(boot, package, PLAN)
    cluster.follow("Start the nodes")
    cluster.initialize()
    host = cluster.workstation

    host.run(f"claviger role grant {SERVICE}/siem auditor")
    commands, variables = read_unit_examples("claviger-audit.service")
    start_unit(cluster, "siem", "/etc/claviger-audit/env", variables, commands)
    host.run("claviger key create invoices")
    host.wait_for("sudo grep CreateKey /var/log/claviger-audit/audit.jsonl")

    host.run(read_section("docs/tokens-ci.md", "Without a CI service") + "export ISS; sudo cp jwks.json /srv/")
    cluster.run_with_approval(read_section("docs/tokens-ci.md", "Trust the issuer"))
    commands, variables = read_unit_examples("claviger-issuer@.service")
    start_unit(cluster, "jwks-ci", "/etc/claviger-issuer/ci.env", re.sub("FETCH=.*", "FETCH=cat /srv/jwks.json", variables), commands)
    host.run("""sudo sed -i 's/"test"/"rotated"/' /srv/jwks.json""")
    host.wait_for("claviger issuer list --output json | grep rotated")
