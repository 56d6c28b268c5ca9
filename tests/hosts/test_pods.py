"""The chart's pods in a container runtime, with the image and the chart's security context. tests/deploy/ covers the control plane."""

import json
import re

from claviger_tests import read_section
from claviger_tests.hosts.machines import Machine
from pods import Release

VALUES = read_section("docs/kubernetes.md", "Before you begin", "yaml")
RESTORED_VALUES = read_section("docs/kubernetes-restore.md", "Start an empty node", "yaml")
IDENTITY = "spiffe://example.org/claviger"


def run_custodians(host: Machine, verb: str, names: str = "ada ben") -> None:
    for name in names.split():
        host.run(f"claviger custodian {verb} --config pki/custodian-{name}/config.toml shares/{name}.share --private-file people/{name}.custodian")


def install(host: Machine) -> Release:
    host.run(f"""
        claviger cert bootstrap --out pki --domain example.org --kubernetes claviger/claviger \\
          --operator root --custodian ada,ben,cleo,dan --service backup,audit,app
        for name in ada ben cleo dan; do claviger custodian keygen --name {IDENTITY}/custodian/$name --out people; done
        export CLAVIGER_CONFIG=pki/operator-root/config.toml
    """)
    release = Release(host, "claviger", "pki", VALUES)
    for n in (1, 2, 3):
        release.start(f"claviger-{n}")
    host.run(f"export CLAVIGER_ADDR={','.join(map(release.address, (1, 2, 3)))}")
    host.wait_for(f"claviger operator init --threshold 2 --out shares --administrator {IDENTITY}/operator/root "
                  "--custodian=people/{ada,ben,cleo,dan}.custodian.pub")
    run_custodians(host, "offer")
    for n in (1, 2, 3):
        host.wait_for(release.probe_command(f"claviger-{n}"))
    run_custodians(host, "rehearse", "cleo dan")
    return release


def check_security_context(host: Machine, container: str) -> None:
    status = dict(re.findall(r"^(\w+):\t(\w+)", host.run(f"sudo podman exec {container} cat /proc/1/status"), re.M))
    assert [status[field] for field in ("Name", "Uid", "Gid", "CapBnd", "NoNewPrivs")] == ["clavigerd", "10001", "10001", "0" * 16, "1"]
    assert int(status["Seccomp_filters"]) > int(host.run("grep Seccomp_filters /proc/self/status").split()[1])
    for path in ("/file", "/tmp/file", "/etc/claviger/file"):
        assert "Read-only file system" in host.attempt(f"sudo podman exec {container} touch {path}").stderr


def open_sealed_pod(host: Machine, release: Release, n: int) -> None:
    host.wait_for(f"(claviger operator status --addr {release.address(n)} || true) | grep -w sealed")
    assert host.attempt(release.probe_command(f"claviger-{n}")).returncode != 0
    host.wait_for("claviger operator unseal")
    run_custodians(host, "offer")
    host.wait_for(release.probe_command(f"claviger-{n}"))
    assert host.run(f"claviger decrypt --config pki/service-app/config.toml --addr {release.address(n)} --key invoices invoice.clav") == "paper\n"


def run_backup_and_feed(host: Machine) -> None:
    """Leaves the backup in claviger.snapshot."""
    lineage = json.loads(host.run("claviger custodian show shares/ada.share --output json"))["lineage"]
    host.run(f"for name in backup audit; do claviger role grant {IDENTITY}/service/$name auditor; done")
    values = f"{VALUES}backup: {{ enabled: true, claimName: backups, lineage: '{lineage}' }}\nauditFeed: {{ enabled: true }}"
    release = Release(host, "claviger", "pki", values)
    release.add_secret("claviger-audit", [f"pki/service-audit/{file}" for file in ("ca.crt", "tls.crt", "tls.key")])
    release.start("claviger-audit")
    release.start("claviger-backup")
    assert host.run(f"sudo podman wait {release.container_name('claviger-backup')}") == "0\n"
    host.wait_for("sudo grep -r --include='audit.jsonl*' ConfirmSnapshot /srv/claviger")
    release.delete("claviger-audit")
    host.run(f"""
        sudo claviger-backup fetch latest --to /srv/claviger/backups/claviger --lineage {lineage} --out claviger.snapshot
        sudo chown $USER claviger.snapshot
    """)


def restore(host: Machine, old: Release) -> Release:
    host.run("""
        mkdir restored && cp -a pki restored/ && rm -r restored/pki/node-*
        claviger cert bootstrap --out restored/pki --domain example.org --kubernetes restored/claviger --nodes 4
    """)
    release = Release(host, "restored", "restored/pki", RESTORED_VALUES)
    release.start("claviger-4")
    host.run(f"export CLAVIGER_ADDR={release.address(4)}")
    host.wait_for("claviger operator snapshot restore claviger.snapshot")
    assert re.search("still (run|answer)", host.attempt("claviger operator recover").stderr)
    for n in (1, 2, 3):
        old.delete(f"claviger-{n}")
    mandate = json.loads(host.run("claviger operator recover --output json"))["mandate"]["digest"]
    run_custodians(host, f"consent --mandate '{mandate}'")
    host.wait_for("[ $(sudo podman inspect --format '{{.RestartCount}}' claviger-4-clavigerd) = 1 ]")
    return release


def test_pods_restart_and_restore(container_host: Machine) -> None:
    host = container_host
    release = install(host)
    check_security_context(host, release.container_name("claviger-1"))
    host.run(f"""
        claviger key create invoices
        claviger role grant {IDENTITY}/service/app invoices=encrypt,decrypt
        echo paper | claviger encrypt --config pki/service-app/config.toml --key invoices -o invoice.clav
    """)

    release.delete("claviger-2")
    release.start("claviger-2")
    open_sealed_pod(host, release, 2)

    run_backup_and_feed(host)
    open_sealed_pod(host, restore(host, release), 4)
