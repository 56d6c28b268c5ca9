"""A planned cluster grows old, on booted hosts with moved clocks."""

import json
import re
from datetime import UTC, datetime

from ageing_cluster import AUDIT_MIB_MAX, AgeingCluster
from ageing_hosts import AgeingHosts
from appointment import PAGE, Effort, People
from claviger_tests import TOP

SMALL_DISK_MIB = 64
# 5,000 items of the load added 2.38 MiB to the audit log.
AUDIT_RECORD_BYTES = 490
# `doctor` warns below 1 GiB of free space.
QUIET_DISK_MIB = 1024 + 256
MISSED_YEAR = 3
CA_STEPS = {7: "trust", 8: "switch", 9: "retire"}
CHANGES = {
    2: (People.replace_administrator, "quinn"),
    4: (People.replace_custodian, "fay"),
    5: (People.replace_host, 4),
    8: (People.replace_host, 5),
    9: (People.replace_administrator, "rosa"),
    10: (People.replace_custodian, "gus"),
    11: (People.replace_host, 6),
}


def list_warnings(notice):
    return set(re.findall(r"^(?:warning|critical) +(\w+):", notice, re.M))


def find_first_expiry(cluster):
    """The last day on which all servers' certificates are valid."""
    printed = cluster.workstation.run("for file in acme/host-*/tls/server.pem; do openssl x509 -in $file -noout -enddate -dateopt iso_8601; done")
    return min(datetime.fromisoformat(end) - datetime.now(UTC) for end in re.findall("=(.*)", printed)).days


def test_left_alone_for_two_years(boot, package, capsys):
    cluster = AgeingCluster(AgeingHosts(boot, package), SMALL_DISK_MIB)
    last_day = find_first_expiry(cluster)
    assert last_day > 2 * 365

    warning_day = last_day - 59
    for day in sorted({*range(30, last_day, 30), warning_day, last_day}):
        warnings = list_warnings(cluster.live_until(day, batches=60))
        due = dict(disks=True, shares=day > 365, certificates=day >= warning_day, credentials=day > 825 - 60)
        assert warnings == {check for check, is_due in due.items() if is_due}, f"day {day}"

    assert cluster.load.encryptions * AUDIT_RECORD_BYTES > 3 * SMALL_DISK_MIB << 20
    cluster.check_no_restarts()

    for host in cluster.hosts.values():
        host.run("sudo systemctl stop clavigerd")
        host.run("sudo sh -c 'claviger audit verify --cert /etc/claviger/tls/peer.pem /var/lib/claviger/files/audit-*'")
    assert "no node can be reached" in cluster.run_daily_doctor()

    for host in cluster.hosts.values():
        host.run(f"sudo mount -o remount,size={QUIET_DISK_MIB}m /var/lib/claviger; sudo systemctl start clavigerd")
    cluster.wait_until_all_decrypt()
    People(cluster).hold_appointment()
    assert cluster.live_until(last_day + 300, batches=1) == ""

    with capsys.disabled():
        print(f"\nLeft alone: {last_day} days, {cluster.load.encryptions} encryptions, certificates reported from day {warning_day}.")


def test_twelve_years_with_the_yearly_page(boot, package, capsys):
    cluster = AgeingCluster(AgeingHosts(boot, package), QUIET_DISK_MIB)
    people = People(cluster)
    promised = int(re.search(r"\*\*(\d+) commands", (TOP / PAGE).read_text())[1])
    first_cas = [(cluster.workstation.home / f"acme/{ca}/ca.crt").read_text() for ca in ("callers", "peers")]
    rows = ["year  commands  hand-overs  besides the routine"]
    total = 0

    for year in range(1, 13):
        warnings = list_warnings(cluster.live_until(year * 365 - 180, batches=20))
        assert warnings == ({"shares"} if year == MISSED_YEAR + 1 else set()), f"year {year}"
        cluster.live_until(year * 365, batches=20)
        if year == MISSED_YEAR:
            rows.append(f"{year:4}  the appointment was missed")
            continue

        if year == min(CA_STEPS):
            assert "--change-ca" in cluster.workstation.run("cp -r acme trial; sh trial/renew.sh 2>&1")

        people.effort = Effort()
        events = [f"CAs: {CA_STEPS[year]}"] if year in CA_STEPS else []
        if year in CHANGES:
            change, newcomer = CHANGES[year]
            change(people, newcomer)
            events.append(change.__name__.replace("replace_", "new "))

        for_changes = people.effort.commands
        renewal = people.hold_appointment(CA_STEPS.get(year))
        assert year in CA_STEPS or "--change-ca" not in renewal
        assert people.effort.commands - for_changes == promised
        assert events or people.effort.commands + people.effort.handovers <= 30

        total += people.effort.commands
        rows.append(f"{year:4}  {people.effort.commands:8}  {people.effort.handovers:10}  {', '.join(events)}")

    cluster.check_no_restarts()
    assert len(json.loads(cluster.workstation.run("claviger credential list --output json"))["credentials"]) == 1
    for host in cluster.hosts.values():
        trusted = host.run("sudo cat /etc/claviger/tls/{callers,peers}-ca.pem")
        assert not any(ca in trusted for ca in first_cas)
        host.wait_for(f"[ $(sudo du -sm /var/lib/claviger/files | cut -f 1) -le {2 * AUDIT_MIB_MAX} ]")

    with capsys.disabled():
        print("", *rows, f"People typed {total} commands in twelve years.", sep="\n")
