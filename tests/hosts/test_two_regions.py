"""A plan with two regions, 80 ms apart. The first region is cut off, lost, taken over, and returns."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from claviger_tests import wait_until
from claviger_tests.hosts.fixtures import Boot
from claviger_tests.hosts.long_link import LongLink
from claviger_tests.hosts.machines import ADDRESSES, Machine
from claviger_tests.hosts.planned_cluster import CUSTODIANS, SERVICE
from key_users import AWS_PORT, KMIP_PORT, TRANSIT_PORT, Programs

SOUTH = [ADDRESSES[f"claviger-{n}"] for n in (4, 5, 6)]
PLAN = f"""
cluster = "acme"
domain = "example.org"
administrators = ["olga", "piet"]
custodians = {list(CUSTODIANS)}
services = ["app"]
open_by = "custodians"
notify = "cat >> /var/spool/mailbox"
voting_region = "north"
round_trip_ms = 80
serve_cut_off = 12
transit.listen = "0.0.0.0:{TRANSIT_PORT}"
kmip.listen = "0.0.0.0:{KMIP_PORT}"
tokens.aws = "0.0.0.0:{AWS_PORT}"

[regions.north]
backup = {{ host = "backup", to = "/srv/backups/acme" }}
hosts.1 = "{ADDRESSES['claviger-1']}"
hosts.2 = "{ADDRESSES['claviger-2']}"
hosts.3 = "{ADDRESSES['claviger-3']}"

[regions.south]
backup = {{ host = "spare", to = "/srv/backups/acme" }}
hosts = {{ 4 = "{SOUTH[0]}", 5 = "{SOUTH[1]}", 6 = "{SOUTH[2]}" }}
"""


def as_custodian(name: str, command: str) -> str:
    return f"CLAVIGER_CONFIG=~/custodian-{name}/config.toml {command}"


def open_nodes(workstation: Machine) -> None:
    workstation.run("\n".join(as_custodian(name, "claviger custodian offer") for name in CUSTODIANS[:3]))
    workstation.run("claviger operator status --wait 120")


def run_with_approval(workstation: Machine, lines: str) -> str:
    workstation.attempt(f"set +e\n{lines}")
    requests = workstation.run("claviger approval list --output json | jq -r '.requests[] | select(.wanted > 0) | .request'").split()
    workstation.run("\n".join(as_custodian(name, f"claviger approval sign {' '.join(requests)} --yes") for name in CUSTODIANS[:3]))
    return workstation.run(lines)


def install(workstation: Machine, package: Path) -> None:
    workstation.copy_to_home(package)
    workstation.run(f"sudo dpkg -i claviger_*.deb\ncat > plan.toml <<'END'{PLAN}END\nclaviger plan plan.toml --out acme")
    workstation.run(f"""
        cp -r acme/custodian-* .
        mkdir -p ~/.config/claviger && cp acme/operator-olga/* ~/.config/claviger/
        for name in {' '.join(CUSTODIANS)}; do
          claviger custodian keygen --name spiffe://example.org/claviger/custodian/$name --out custodian-$name
        done
        cp custodian-*/*.custodian.pub acme/public-files/
        sh acme/deploy.sh host-1 host-2 host-3 host-4 host-5 host-6
        sh acme/init.sh
        for name in {' '.join(CUSTODIANS)}; do mv acme/shares/$name.share custodian-$name/; done
    """)
    open_nodes(workstation)
    workstation.run("\n".join(as_custodian(name, "claviger custodian rehearse") for name in CUSTODIANS[3:]))
    run_with_approval(workstation, "sh acme/configure.sh")
    workstation.run("sh acme/deploy.sh backup-north backup-south")


def create_programs(workstation: Machine) -> Programs:
    workstation.run(f"""
        claviger key create orders
        claviger key create unused
        claviger role grant {SERVICE}/app orders=encrypt,decrypt --objects default=create,export
    """)
    access_key = json.loads(run_with_approval(workstation, f"claviger credential create {SERVICE}/app --output json"))
    created = workstation.run("claviger object create disk --config acme/service-app/config.toml --output json")
    return Programs(workstation.home / "acme/service-app", SOUTH, access_key, json.loads(created)["object"]["name"].split("/")[-1])


def take_over(workstation: Machine, hosts: dict[int, Machine]) -> None:
    """Six commands. Each is named by the output of an earlier one, or by the status."""

    def run_next_command() -> str:
        return workstation.run(re.findall(r"  next: (.*)", workstation.attempt("claviger operator status").stdout)[0])

    request = run_next_command()
    consent = re.findall(r"each custodian: (.*)", request)[0]
    survivor = hosts[int(re.findall(r"node (\d+) exits", request)[0])]

    with ThreadPoolExecutor() as pool:
        custodians = [pool.submit(workstation.run, as_custodian(name, f"{consent} --stay")) for name in CUSTODIANS[:3]]
        survivor.wait_for("systemctl is-failed clavigerd")
        survivor.run("sudo systemctl start clavigerd")
        assert not any("all other nodes" in custodian.result() for custodian in custodians)
    assert "nodes 4, 5 and 6 vote" in run_next_command()


def return_to_north(workstation: Machine, north: list[Machine]) -> None:
    for host in north:
        host.run("sudo systemctl start clavigerd || true")
        host.wait_for("sudo test -e /var/lib/claviger/removed")
    assert "Give this host a new number" in workstation.attempt("sh acme/deploy.sh host-1").stderr

    steps = workstation.run(r"sed -i 's/^hosts\./hosts.1/' plan.toml; claviger plan plan.toml --out acme")
    run_with_approval(workstation, "\n".join(re.findall(r"claviger operator join .*", steps)))
    workstation.run(re.findall(r"sh acme/deploy.sh host-11.*", steps)[0])
    workstation.wait_for("test $(claviger operator members | grep -c 'learner *sealed') = 3")
    open_nodes(workstation)

    assert "nodes 11, 12 and 13 vote" in workstation.run(re.findall(r"claviger operator promote .*", steps)[0])
    north[0].run("sudo sh -c 'test -e /var/lib/claviger-removed-*/etc/tls/peer.key'")


def test_programs_keep_working_while_the_first_region_is_lost_and_returns(boot: Boot, package: Path) -> None:
    hosts = {n: boot(f"claviger-{n}") for n in range(1, 7)}
    workstation, north_backup, south_backup = boot("workstation"), boot("backup"), boot("spare")
    north = [hosts[n] for n in (1, 2, 3)]
    north_backup.write("/var/spool/mailbox", "").chmod(0o666)
    mailbox = south_backup.write("/var/spool/mailbox", "")
    mailbox.chmod(0o666)

    with LongLink(round_trip_seconds=0.08, own_address="10.78.0.20") as link:
        for name in "claviger-4", "claviger-5", "claviger-6", "spare":
            link.move_to_far_end(name)
        install(workstation, package)
        assert "If north is lost, programs keep using keys" in workstation.run("claviger doctor --skip disks")

        def await_use_of_keys() -> None:
            rounds = programs.count_rounds()
            wait_until("each program uses its key", lambda: programs.count_rounds() > rounds + 3 or programs.failures)
            assert not programs.failures

        with create_programs(workstation) as programs:
            await_use_of_keys()
            link.is_cut = True
            assert "node 4 has not confirmed" in workstation.attempt("claviger key disable unused").stderr
            await_use_of_keys()

            for host in north:
                host.run("sudo systemctl stop clavigerd")
            link.move_to_far_end("workstation")
            workstation.run("sudo ip neighbour flush all")
            wait_until("the check of every minute sends mail", lambda: "keys still work" in mailbox.read_text(), seconds=120)

            take_over(workstation, hosts)
            # This waits for a new backup.
            workstation.run("claviger key rotate orders")
            await_use_of_keys()

            link.is_cut = False
            return_to_north(workstation, north)
            await_use_of_keys()

        assert not programs.failures
        assert all(check() for checks in programs.checks.values() for check in checks)
        assert mailbox.read_text().count("keys still work") == 1
        assert mailbox.read_text().endswith("Claviger serves calls.\n")
