"""A cluster that the last release has installed is upgraded, gets a second region and a witness, and is then lost piece by piece."""

import json
import os
import re
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from claviger_tests import KEYS, P256, ip, run
from claviger_tests.hosts.fixtures import Boot, build_package
from claviger_tests.hosts.long_link import LongLink
from claviger_tests.hosts.machines import ADDRESSES, Machine
from claviger_tests.hosts.planned_cluster import CUSTODIANS, SERVICE, START_BACKUPS, PlannedCluster
from claviger_tests.openbao import Transit, start_old_server
from claviger_tests.softhsm import LABEL, PIN, Token
from claviger_tests.transit_values import check_values, make_values
from library_users import LibraryUsers

OLD_PROGRAMS = Path(os.environ["CLAVIGER_TEST_OLD_PROGRAMS"])
NORTH, SOUTH, WITNESS, RESTORED = (1, 2, 3), (4, 5, 6), 7, 8
INVOICES, FIRMWARE, IMPORTED = f"{KEYS}/invoices", f"{KEYS}/firmware", "tenants/transit/keys/orders"
HSM_OBJECT = "0a1b2c"
TRANSIT_PORT = 8200
# The configurations that the last release has written do not name these files.
CUSTODIAN_FILES = "$NAME.share --private-file $NAME.custodian"


def ip_of(node: int) -> str:
    return ADDRESSES[f"claviger-{node}"]


def list_addresses(*nodes: int) -> str:
    return ",".join(f"{ip_of(node)}:7001" for node in nodes)


def format_hosts(*nodes: int) -> str:
    return "".join(f'{node} = "{ip_of(node)}"\n' for node in nodes)


SETTINGS = f"""
cluster = "acme"
domain = "example.org"
administrators = ["olga", "piet"]
custodians = {list(CUSTODIANS)}
services = ["app"]
open_by = "custodians"
notify = "cat > /dev/null"
transit.listen = "0.0.0.0:{TRANSIT_PORT}"
hsm.module = "/usr/lib/softhsm/libsofthsm2.so"
hsm.token = "{LABEL}"
hsm.key = "root"
hsm.pin_file = "hsm.pin"
hsm.unit_settings = ["ReadWritePaths=/var/lib/softhsm"]
"""
ONE_REGION = f"""{SETTINGS}
backup = {{ host = "backup", to = "/srv/backups/acme" }}
[hosts]
{format_hosts(*NORTH)}"""
REGIONS = f"""
round_trip_ms = 30
[regions.north]
backup = {{ host = "backup", to = "/srv/backups/acme" }}
[regions.north.hosts]
{format_hosts(*NORTH)}
[regions.south]
backup = {{ host = "spare", to = "/srv/backups/acme" }}
[regions.south.hosts]
{format_hosts(*SOUTH)}"""
TWO_REGIONS = f'{SETTINGS}voting_region = "north"\nserve_cut_off = 12{REGIONS}'
WEST = f"[regions.west]\nwitness = true\n[regions.west.hosts]\n{format_hosts(WITNESS)}"
THREE_REGIONS = SETTINGS + REGIONS + WEST


@pytest.fixture
def old_package(tmp_path: Path) -> Path:
    return build_package(OLD_PROGRAMS / "source", OLD_PROGRAMS, tmp_path / "old-package")


def test_java_and_typescript_keep_calling_from_the_upgrade_to_a_restore(boot: Boot, old_package: Path, package: Path, tmp_path: Path) -> None:
    token = Token(tmp_path / "token")
    token.add_key(HSM_OBJECT)

    def boot_with_hsm(name: str) -> Machine:
        machine = boot(name)
        install_token(machine, token)
        return machine

    cluster = PlannedCluster(boot_with_hsm, old_package, ONE_REGION)
    with LongLink(round_trip_seconds=0.03, own_address="10.78.0.20") as link:

        def boot_far(name: str) -> Machine:
            machine = boot_with_hsm(name)
            link.move_to_far_end(name)
            return machine

        link.move_to_far_end("workstation")
        install_old_release(cluster)
        transit_values = import_transit_key(cluster, tmp_path)

        # The programs know all addresses from the start, so that they need no restart.
        addresses = f"{list_addresses(*SOUTH, RESTORED)};{list_addresses(*NORTH)}"
        with LibraryUsers(tmp_path, read_variables(cluster, "service-app", addresses), (INVOICES, IMPORTED), FIRMWARE) as programs:
            programs.await_calls()
            upgrade(cluster, package)
            programs.await_calls()

            south_backup = boot_far("spare")
            cluster.hosts |= {node: boot_far(f"claviger-{node}") for node in SOUTH}
            follow_plan(cluster, TWO_REGIONS)
            assert "If north is lost, programs keep using keys" in cluster.workstation.attempt("claviger doctor").stdout
            cut_off_north(cluster, link, programs, expected="cut off")

            cluster.hosts[WITNESS] = boot_far(f"claviger-{WITNESS}")
            follow_plan(cluster, THREE_REGIONS)
            cut_off_north(cluster, link, programs, expected="leader")

            with programs.expect_outage():
                for node in *NORTH, WITNESS:
                    cluster.hosts.pop(node).destroy()
                take_over(cluster)
            cluster.workstation.run(f"claviger key rotate {INVOICES}")
            programs.await_calls()

            with programs.expect_outage():
                for node in SOUTH:
                    cluster.hosts.pop(node).destroy()
                cluster.hosts[RESTORED] = boot_far(f"claviger-{RESTORED}")
                restore(cluster, south_backup)
            programs.check_all_results()

        check_values(connect_to_transit(cluster, RESTORED), "orders", transit_values)


def install_token(machine: Machine, token: Token) -> None:
    """Each host gets its own copy of the HSM, and the PIN."""
    run("cp", "-rT", token.objects, machine.root / "var/lib/softhsm/tokens")
    machine.write("/etc/claviger/hsm.pin", PIN)
    machine.run("""
        sudo useradd --system --user-group claviger
        sudo chown -R claviger: /var/lib/softhsm /etc/softhsm /etc/claviger/hsm.pin
        sudo chmod 600 /etc/claviger/hsm.pin
    """)


def read_variables(cluster: PlannedCluster, owner: str, addresses: str) -> dict[str, str]:
    folder = cluster.workstation.home / "acme" / owner
    files = dict(CLAVIGER_CA="ca.crt", CLAVIGER_CERT="tls.crt", CLAVIGER_KEY_FILE="tls.key")
    return {name: str(folder / file) for name, file in files.items()} | dict(CLAVIGER_ADDR=addresses)


def connect_to_transit(cluster: PlannedCluster, node: int) -> Transit:
    folder = cluster.workstation.home / "acme/service-app"
    return Transit(f"https://{ip_of(node)}:{TRANSIT_PORT}", "transit", cert=(folder / "tls.crt", folder / "tls.key"), verify=folder / "ca.crt")


def install_old_release(cluster: PlannedCluster) -> None:
    cluster.follow("Start the nodes")
    cluster.initialize()
    cluster.follow(START_BACKUPS)
    cluster.workstation.run(f"""
        claviger --version | grep -F ' 0.5.0'
        claviger key create {INVOICES}
        claviger key attach {FIRMWARE} --hsm-id {HSM_OBJECT} --algorithm {P256}
        claviger role grant {SERVICE}/app {INVOICES}=encrypt,decrypt {FIRMWARE}=sign,verify
    """)


def import_transit_key(cluster: PlannedCluster, folder: Path) -> list:
    """Returns values that OpenBao has made with the key."""
    ip("link set lo up")
    with start_old_server(folder) as bao:
        mount = bao.enable("transit")
        mount.create("orders")
        values = make_values(mount, "orders", 1)

        variables = read_variables(cluster, "operator-olga", list_addresses(*NORTH)) | bao.variables | dict(HOME=str(folder))
        run(OLD_PROGRAMS / "claviger", "key", "import-transit", "transit", "--yes", env=variables)

    cluster.workstation.run(f"claviger role grant {SERVICE}/app {IMPORTED}=encrypt,decrypt,sign,verify")
    check_values(connect_to_transit(cluster, NORTH[0]), "orders", values)
    return values


def read_status(cluster: PlannedCluster) -> dict:
    return json.loads(cluster.workstation.attempt("claviger operator status --output json").stdout)["cluster"]


def open_sealed_nodes(cluster: PlannedCluster) -> None:
    cluster.workstation.wait_for("claviger operator unseal")
    cluster.run_as_custodians(f"claviger custodian offer {CUSTODIAN_FILES}", *CUSTODIANS[:3])


def upgrade(cluster: PlannedCluster, package: Path) -> None:
    """The steps of docs/members.md."""
    cluster.workstation.run("rm claviger_*.deb")
    for machine in cluster.workstation, cluster.backup, *cluster.hosts.values():
        machine.copy_to_home(package)
        machine.run(f"sudo dpkg -i {package.name}")
    cluster.backup.run("sudo systemctl restart claviger-backup")

    leader = read_status(cluster)["leader"]
    for node in sorted(NORTH, key=lambda node: node == leader):
        assert read_status(cluster)["feature_level"] == 9
        if node == leader:
            cluster.workstation.run("claviger operator transfer-leader")
        restart(cluster, node)
    cluster.workstation.wait_for("claviger operator status --output json | jq --exit-status '.cluster.feature_level == 10'")


def restart(cluster: PlannedCluster, node: int) -> None:
    cluster.hosts[node].run("sudo systemctl restart clavigerd")
    await_sealed(cluster, node)
    open_sealed_nodes(cluster)
    cluster.workstation.run("claviger operator status --wait 120")


def await_sealed(cluster: PlannedCluster, node: int) -> None:
    cluster.workstation.wait_for(f"(claviger operator members || true) | grep -E '^ *{node} .* (sealed|witness)'")


def write_plan(cluster: PlannedCluster, plan: str) -> list[str]:
    """Returns the commands of the remaining steps. People get their new addresses."""
    report = json.loads(cluster.workstation.run(f"cat > plan.toml <<'END'{plan}END\nclaviger plan plan.toml --out acme --output json"))
    cluster.workstation.run("""
        cp acme/operator-olga/config.toml ~/.config/claviger/
        for folder in custodian-*; do cp acme/$folder/config.toml $folder/; done
    """)
    return [command for step in report["steps"] for command in step["commands"]]


def follow_plan(cluster: PlannedCluster, plan: str) -> None:
    """Runs each command that the plan prints. Custodians approve and open whatever waits for them."""
    joined = []
    for command in write_plan(cluster, plan):
        if restarted := re.fullmatch(r"ssh -t \S+\.(\d+) sudo systemctl restart clavigerd", command):
            restart(cluster, int(restarted[1]))
        elif "operator status" in command and joined:
            for node in joined:
                await_sealed(cluster, node)
            if joined != [WITNESS]:
                open_sealed_nodes(cluster)
            cluster.workstation.run(command)
            joined = []
        elif " doctor" in command:
            cluster.workstation.run(f"{command} --skip disks,restarts")
        # The last step deletes the keys that this test still uses.
        elif "tls.key" not in command:
            joined += map(int, re.findall(r"operator join (\d+)", command))
            cluster.run_with_approval(command, if_needed=True)


def cut_off_north(cluster: PlannedCluster, link: LongLink, programs: LibraryUsers, expected: str) -> None:
    """During the cut, the status must say `expected` about a node in the south."""
    programs.await_calls()
    link.is_cut = True
    cluster.workstation.wait_for(f"(claviger operator status --addr {list_addresses(*SOUTH)} || true) | grep -iE '^ *[456] .*{expected}'")
    programs.await_calls()

    link.is_cut = False
    cluster.workstation.wait_for("claviger operator status && ! claviger operator status | grep -i unreachable")
    programs.await_calls()


def sign_mandate(cluster: PlannedCluster, request: str) -> None:
    """`request` is the output of `operator recover`."""
    consent = re.findall(r"each custodian: (.*)", request)[0]
    survivor = cluster.hosts[int(re.findall(r"node (\d+) exits", request)[0])]

    with ThreadPoolExecutor() as pool:
        custodians = [pool.submit(cluster.run_as_custodians, f"{consent} {CUSTODIAN_FILES} --stay", name) for name in CUSTODIANS[:3]]
        survivor.wait_for("systemctl is-failed clavigerd")
        survivor.run("sudo systemctl start clavigerd")
        for custodian in custodians:
            custodian.result()


def take_over(cluster: PlannedCluster) -> None:
    """The steps of deploy/runbooks/region-lost.md."""
    cluster.workstation.wait_for("(claviger operator status || true) | grep 'NO MAJORITY'")
    sign_mandate(cluster, cluster.workstation.run("claviger operator recover"))

    promote = re.findall(r"  next: (.*)", cluster.workstation.attempt("claviger operator status").stdout)[0]
    assert "nodes 4, 5 and 6 vote" in cluster.workstation.run(promote)


def restore(cluster: PlannedCluster, backup: Machine) -> None:
    """The steps of "Restore a backup" in deploy/three-hosts/README.md."""
    lineage = cluster.workstation.run("echo $LINEAGE").strip()
    backup.run(f"sudo claviger-backup fetch latest --to /srv/backups/acme --lineage {lineage} --out claviger.snapshot")
    cluster.workstation.copy_to_home(backup.home / "claviger.snapshot")
    write_plan(cluster, THREE_REGIONS.replace(WEST, format_hosts(RESTORED) + WEST))

    survivor = f"--addr {list_addresses(RESTORED)}"
    cluster.workstation.run(f"sh acme/deploy.sh host-{RESTORED}\nclaviger operator snapshot restore claviger.snapshot {survivor}")
    sign_mandate(cluster, cluster.workstation.run(f"claviger operator recover {survivor}"))
