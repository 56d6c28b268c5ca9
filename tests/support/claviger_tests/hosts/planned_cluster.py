"""The machines and people of deploy/three-hosts/README.md. All people share the workstation, each with their own folder."""

import re
from pathlib import Path

from claviger_tests.hosts.fixtures import Boot
from claviger_tests.manual import read_blocks, read_section, read_tagged_blocks

PAGE = "deploy/three-hosts/README.md"
PLAN = read_section(PAGE, "Write the plan", "toml")
START_BACKUPS = "Configure the cluster, and start the backups"
CUSTODIANS = "ada", "ben", "cleo", "dan", "eve"
SERVICE = "spiffe://example.org/claviger/service"


def address(node: int) -> str:
    return f"claviger-{node}.example.org:7001"


class PlannedCluster:
    def __init__(self, boot: Boot, package: Path, plan: str):
        """Follows the page up to the step that starts the nodes."""
        self.workstation, self.backup = boot("workstation"), boot("backup")
        self.hosts = {n: boot(f"claviger-{n}") for n in (1, 2, 3)}
        self.mailbox = self.backup.write("/var/spool/mailbox", "")
        self.mailbox.chmod(0o666)
        self.backup.write("/usr/local/bin/mail", "#!/bin/sh\ncat >> /var/spool/mailbox\n").chmod(0o755)

        self.workstation.copy_to_home(package)
        self.workstation.run(f"command -v claviger || sudo dpkg -i claviger_*.deb\ncat > plan.toml <<'END'\n{plan}\nEND")
        self.follow("Write the plan")
        self.workstation.run("cp -r acme/custodian-* .")
        self.run_as_custodians(read_section(PAGE, "Collect the custodians' public files"), *CUSTODIANS)
        self.workstation.run("cp custodian-*/*.custodian.pub acme/public-files/")

    def follow(self, heading: str) -> str:
        return self.workstation.run(read_section(PAGE, heading))

    def run_as_custodians(self, lines: str, *names: str) -> str:
        return "".join(self.workstation.run(f"(cd custodian-{name}; export NAME={name} CLAVIGER_CONFIG=config.toml\n{lines}\n)") for name in names)

    def run_block(self, role: str, lines: str) -> str:
        """Runs a runbook's block as the person whom its tag names."""
        if role.startswith("custodian "):
            return self.run_as_custodians(lines, role.split()[1])
        return self.workstation.run(lines)

    def initialize(self) -> None:
        """Also opens the cluster."""
        lineage = re.findall(r"lineage\W+([0-9a-f]{64})", self.follow("Initialize the cluster"))[0]
        self.workstation.run(f"export LINEAGE={lineage}")
        self.run_as_custodians("mv ../acme/shares/$NAME.share .", *CUSTODIANS)
        offer, rehearse = read_blocks(PAGE, "Open the cluster")
        self.run_as_custodians(offer, *CUSTODIANS[:3])
        self.run_as_custodians(rehearse, *CUSTODIANS[3:])
        self.workstation.run("mkdir -p ~/.config/claviger; cp acme/operator-olga/* ~/.config/claviger/")

    def open_by_runbook(self) -> None:
        for role, lines in read_tagged_blocks("deploy/runbooks/restarted.md"):
            self.run_block(role, lines)

    def run_with_approval(self, lines: str, if_needed: bool = False) -> None:
        first = self.workstation.attempt(lines)
        if if_needed and first.returncode == 0:
            return

        requests = self.workstation.run("claviger approval list --output json | jq -r '.requests[] | select(.wanted > 0) | .request'").split()
        assert first.returncode != 0 and requests, first
        for request in requests:
            self.run_as_custodians(f"claviger approval sign {request} --yes --private-file $NAME.custodian", *CUSTODIANS[:3])
        self.workstation.run(lines)

    def run_daily_doctor(self) -> str:
        """Starts the unit of the daily timer, and returns the mail that it has sent."""
        self.mailbox.write_text("")
        unit = self.backup.run("systemctl --quiet is-active claviger-doctor.timer; systemctl show --value --property Unit claviger-doctor.timer")
        self.backup.attempt(f"sudo systemctl reset-failed; sudo systemctl start {unit}")

        print(mail := self.mailbox.read_text())
        return mail

    def issue_certificate(self, service: str) -> None:
        self.workstation.run(f"claviger cert issue --ca acme/callers --out {service} --uri {SERVICE}/{service}")

    def encrypt_invoice(self) -> None:
        self.issue_certificate("app")
        self.workstation.run(f"""
            claviger key create invoices
            claviger role grant {SERVICE}/app invoices=encrypt,decrypt
            echo paper | CLAVIGER_CERT=app.crt CLAVIGER_KEY_FILE=app.key claviger encrypt --key invoices -o invoice.clav
        """)

    def check_decrypts(self, node: int) -> None:
        self.workstation.wait_for(f"claviger operator status --ready --addr {address(node)}")
        decrypt = f"CLAVIGER_CERT=app.crt CLAVIGER_KEY_FILE=app.key claviger decrypt --addr {address(node)} --key invoices invoice.clav"
        assert self.workstation.run(decrypt) == "paper\n"
