"""The cluster of the page "Three hosts", with every protocol turned on, and a program that may use them all."""

import json
import shlex
from pathlib import Path

from claviger_tests import ip, run
from claviger_tests.hosts.fixtures import Boot
from claviger_tests.hosts.planned_cluster import PLAN, SERVICE, START_BACKUPS, PlannedCluster
from claviger_tests.jwt_issuer import JwtIssuer

APP = f"{SERVICE}/app"
JWT_SUBJECT = "soak"
KEYS = [f"key-{number}" for number in range(20)]
PORTS = dict(grpc=7001, kmip=5696, transit=8200, token_grpc=7004, token_transit=8443, aws=8444)
# The default budget takes weeks to fill, and keeps three days. With this one, files are still long enough to get summaries.
AUDIT_MIB_MAX = 32

# Locked pages are harder to give back, so the nodes must lock their memory as on a real host. A container may forbid the unit's LimitMEMLOCK.
ALLOW_LOCKING = "[Service]\nCapabilityBoundingSet=CAP_IPC_LOCK\nAmbientCapabilities=CAP_IPC_LOCK\n"

SOAK_PLAN = PLAN + f"""
[listen]
google = true

[kmip]
listen = "0.0.0.0:{PORTS["kmip"]}"

[transit]
listen = "0.0.0.0:{PORTS["transit"]}"

[tokens]
grpc = "0.0.0.0:{PORTS["token_grpc"]}"
transit = "0.0.0.0:{PORTS["token_transit"]}"
aws = "0.0.0.0:{PORTS["aws"]}"

[audit]
keep_bytes = "{AUDIT_MIB_MAX}MiB"
keep_days_min = 0
"""


class SoakCluster(PlannedCluster):
    def __init__(self, boot: Boot, package: Path):
        super().__init__(boot, package, SOAK_PLAN)
        for host in self.hosts.values():
            host.write("/etc/systemd/system/clavigerd.service.d/allow-locking.conf", ALLOW_LOCKING)
        self.follow("Start the nodes")
        self.initialize()
        self.follow(START_BACKUPS)

        # The callers run in this process. Only the namespace of the tests sees the mount.
        ip("address add 10.78.0.100/24 dev machines")
        run("mount", "--bind", self.workstation.root / "etc/hosts", "/etc/hosts")

        self.folder = self.workstation.home
        self.ca = self.folder / "acme/operator-olga/ca.crt"
        self.cert = self.folder / "app.crt"
        self.key = self.folder / "app.key"
        self.token_file = self.folder / "access-key"
        self._set_up_program()

    def _set_up_program(self) -> None:
        self.encrypt_invoice()
        self.workstation.run(f"""
            for key in {" ".join(KEYS)}; do claviger key create $key; done
            claviger role grant {APP} '*=encrypt,decrypt,manage' --objects default=create,use
        """)
        self.admin("credential", "create", APP, "--tenant", "default", "-o", self.token_file)

        self.issuer = JwtIssuer(self, "ci")
        self.issuer.subject(JWT_SUBJECT, APP)

    def admin(self, *words: object) -> None:
        """Runs a command that needs the custodians' approval. Files must be in `folder`."""
        self.run_with_approval(shlex.join(["claviger", *(word.name if isinstance(word, Path) else str(word) for word in words)]))

    def count_keys(self) -> int:
        return len(json.loads(self.workstation.run("claviger key list --output json"))["keys"])

    def run_quietly(self, lines: str) -> None:
        done = self.workstation.attempt(lines)
        assert done.returncode == 0, f"{lines}: {done.stdout}{done.stderr}"
