"""The cluster of the page "Three hosts", with nodes that open themselves, small disks, and two programs that use it."""

import re
import time

from ageing_hosts import DAY_SECONDS, AgeingHosts
from claviger_tests import ip, read_section, wait_until
from claviger_tests.hosts.planned_cluster import PAGE, PLAN, SERVICE, START_BACKUPS, PlannedCluster, address
from load import PORT, Load

AUDIT_MIB_MAX = 4
AGEING_PLAN = PLAN.replace('open_by = "custodians"', 'open_by = "program"\nservices = ["app"]') + f"""
[hsm]
program = ["cat", "slot.key"]

[tokens]
transit = "0.0.0.0:{PORT}"

[audit]
keep_bytes = {AUDIT_MIB_MAX << 20}
"""
AS_APP = "--config service-app/config.toml --key invoices"
DECRYPT = f"claviger decrypt {AS_APP} invoice.clav"


class AgeingCluster(PlannedCluster):
    def __init__(self, ageing: AgeingHosts, disk_mib: int):
        super().__init__(ageing.boot, ageing.package, AGEING_PLAN)
        self.ageing = ageing
        self.disk_mib = disk_mib
        self.spare = ageing.boot("spare")
        ip("address add 10.78.0.100/24 dev machines")

        for node in self.hosts:
            self.prepare_host(node)
        self.follow("Start the nodes")
        self.initialize()
        self.run_with_approval(read_section(PAGE, START_BACKUPS))
        self.load = self._start_programs()

    def prepare_host(self, node: int) -> None:
        self.hosts[node].run(f"""
            sudo mount --mkdir -t tmpfs -o size={self.disk_mib}m,mode=700 disk /var/lib/claviger
            openssl rand 32 | sudo install -o claviger -m 600 /dev/stdin /etc/claviger/slot.key
            echo CLAVIGERD_AUDIT_CONTEXT=associated_data | sudo install -m 600 /dev/stdin /etc/claviger/node.env
        """)

    def _start_programs(self) -> Load:
        self.workstation.run(f"""
            cp -r acme/service-app acme/operator-* .
            {read_section(PAGE, "Lock the directory away")}
            claviger key create invoices --rotate-every 90
            claviger role grant {SERVICE}/app invoices=encrypt,decrypt
            claviger role grant {SERVICE}/shop invoices=encrypt
            echo paper | claviger encrypt {AS_APP} -o invoice.clav
        """)
        self.run_with_approval(f"app={SERVICE}/shop\n" + read_section("docs/tokens.md", "Create an access key"))
        return Load((self.workstation.home / "app.key").read_text().strip())

    def live_until(self, day: int, batches: int) -> str:
        """Checks that the cluster serves and backs up on that day. Returns what the daily `doctor` has sent."""
        print(f"=== day {day}")
        earliest = time.time() + day * DAY_SECONDS - 60
        self._jump_to(day)
        wait_until(f"a backup on day {day}", lambda: self._read_backup_time() > earliest)

        for node in self.hosts:
            self.load.encrypt(node, batches, items=100)
        return self.run_daily_doctor()

    def _jump_to(self, day: int) -> None:
        # A jump lets every timeout expire, so the nodes must connect again. The hourly rotation may fail meanwhile, and needs another hour.
        for hour in range(0, 12, 2):
            self.ageing.move_to(day + hour / 24)
            self.wait_until_all_decrypt()
            if "its primary version is" not in self.workstation.attempt("claviger doctor").stdout:
                return

    def wait_until_all_decrypt(self) -> None:
        for node in self.hosts:
            self.workstation.wait_for(f"{DECRYPT} --addr {address(node)} | grep -x paper")

    def _read_backup_time(self) -> float:
        metrics = (self.backup.root / "var/lib/claviger-backup/claviger.prom").read_text()
        return float(re.search(r"^claviger_backup_last_success_timestamp_seconds\S* (\S+)", metrics, re.M)[1])

    def check_no_restarts(self) -> None:
        for host in self.hosts.values():
            assert host.run("systemctl show --value --property NRestarts clavigerd") == "0\n"
