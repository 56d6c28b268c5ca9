"""The people who follow the yearly page. They type only its commands, and count them."""

import re
import shlex
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from subprocess import CompletedProcess

from ageing_cluster import DECRYPT, AgeingCluster
from claviger_tests import read_tagged_blocks, wait_until
from claviger_tests.hosts.planned_cluster import CUSTODIANS

PAGE = "deploy/runbooks/yearly-appointment.md"
THRESHOLD = 3


def read_commands(heading: str) -> list[tuple[str, str]]:
    """Each command line under a heading, with the tag that says who types it."""
    return [(who, line) for who, lines in read_tagged_blocks(PAGE, heading) for line in lines.replace("\\\n", "").splitlines()]


@dataclass
class Effort:
    # For all people together, with every repetition. `a && b` counts twice.
    commands: int = 0
    # One person sends files to one person or program.
    handovers: int = 0


class People:
    def __init__(self, cluster: AgeingCluster):
        self.cluster = cluster
        self.desk = cluster.workstation
        self.administrators = ["olga", "piet"]
        self.custodians = list(CUSTODIANS)
        self.effort = Effort()

    def _type(self, who: str, line: str) -> str:
        """Types the line at a terminal, and answers its question with yes."""
        names = dict(
            administrator=self.administrators[:1],
            colleagues=self.administrators[1:],
            custodians=self.custodians,
            threshold=self.custodians[:THRESHOLD],
            newcomer=self.custodians[-1:],
        )
        self.effort.commands += len(names[who]) * len(re.split(r"&&|[;|]", line))

        # An offer runs until the node is open, so the custodians type it at the same time.
        stays = "custodian offer" in line and "--no-stay" not in line
        with ThreadPoolExecutor(max_workers=len(names[who]) if stays else 1) as terminals:
            attempts = list(terminals.map(lambda name: self._attempt(who, name, line), names[who]))

        for name, done in zip(names[who], attempts, strict=True):
            print(f"{name}$ {line}\n{done.stdout}")

            if done.returncode != 0 and who == "administrator" and "approval sign" in done.stdout:
                self._type(*read_commands("Replace the access keys")[1])
                return self._type(who, line)
            assert done.returncode == 0, f"{name}$ {line}\n{done.stdout}{done.stderr}"
        return done.stdout

    def _attempt(self, who: str, name: str, line: str) -> CompletedProcess[str]:
        answer = "yes\n" if re.search("approval sign|operator replace|custodian consent", line) else ""
        places = dict(administrator="true", colleagues=f"export CLAVIGER_CONFIG=operator-{name}/config.toml")
        enter = places.get(who, f"cd custodian-{name}; HOME=$PWD")

        return self.desk.attempt(f"({enter}; NAME={name} timeout 120 script -qec {shlex.quote(line)} /dev/null < <(printf {answer!r}))")

    def _follow(self, commands: list[tuple[str, str]]) -> str:
        return "".join(self._type(who, line) for who, line in commands)

    def _hand_over(self, copy: str) -> None:
        self.effort.handovers += 1
        self.desk.run(copy)

    def _send_changed_files(self) -> None:
        people = [f"operator-{name}" for name in self.administrators[1:]] + [f"custodian-{name}" for name in self.custodians]
        files = "tls.crt", "ca.crt", "config.toml"
        home = self.desk.home

        for owner in [*people, "service-app"]:
            if any((home / "acme" / owner / file).read_bytes() != (home / owner / file).read_bytes() for file in files):
                self._hand_over(f"cp acme/{owner}/{{{','.join(files)}}} {owner}/")

    def hold_appointment(self, ca_step: str | None = None) -> str:
        """Returns the output of the renewal."""
        renewal = read_commands("Renew the certificates")
        if ca_step:
            self.desk.run(f"export STEP={ca_step}")
            renewal[:1] = read_commands("The CAs grow old")

        with self.cluster.load.running(list(self.cluster.hosts)):
            output = self._follow(renewal)
            # The program works both before and after it gets its new files.
            self.desk.run(DECRYPT)
            self._send_changed_files()
            self.desk.run(DECRYPT)

            self._replace_access_keys()
            self._follow(read_commands("Prove the shares"))
            self._rehearse_restore()
            self._follow(read_commands("Finish"))
        return output

    def _replace_access_keys(self) -> None:
        self._type(*read_commands("Replace the access keys")[0])

        (file,) = (self.desk.home / "new-keys").iterdir()
        self.cluster.load.token = file.read_text().strip()
        self.effort.handovers += 1

    def _rehearse_restore(self) -> None:
        (_, script), consent, offer = read_commands("Rehearse a restore")
        self.effort.commands += 1
        self.desk.run(f": > rehearsal; (set +e; {script}; echo exit status $?) >> rehearsal 2>&1 < /dev/null &")

        self.desk.run("export MANDATE=" + self._wait_for_rehearsal(r"--mandate (\w+)\n")[1])
        self._type(*consent)
        self._wait_for_rehearsal("custodian offer")
        self._type(*offer)

        self._wait_for_rehearsal(r"decrypts your file.*\nexit status 0")
        assert self.cluster.spare.attempt("pgrep clavigerd || ls -d /var/tmp/claviger-*").stdout == ""

    def _wait_for_rehearsal(self, pattern: str) -> re.Match[str]:
        output = self.desk.home / "rehearsal"
        wait_until(f"the rehearsal prints {pattern}", lambda: re.search(f"{pattern}|exit status", output.read_text()))

        found = re.search(pattern, output.read_text())
        assert found, output.read_text()
        return found

    def _edit_plan(self, old: object, new: object, expression: str = 's/\\"$OLD\\"/\\"$NEW\\"/') -> None:
        # Starting the editor is a command too.
        self.effort.commands += 1
        self.desk.run(f'export OLD={old} NEW={new}; sed -i "{expression}" plan.toml')

    def replace_administrator(self, new: str) -> None:
        """The first administrator leaves, and the second takes over the workstation."""
        old = self.administrators.pop(0)
        self._hand_over(f"cp operator-{self.administrators[0]}/* ~/.config/claviger/")
        self._edit_plan(old, new)
        self._follow(read_commands("An administrator changes"))

        self.administrators.append(new)
        self._hand_over(f"cp -r acme/operator-{new} .; rm acme/operator-{new}/tls.key")

    def replace_custodian(self, new: str) -> None:
        plan, keygen, remove, rekey, prove, agree, verify = read_commands("A custodian changes")
        self._edit_plan(self.custodians.pop(0), new)
        self._type(*plan)

        self.custodians.append(new)
        self._hand_over(f"cp -r acme/custodian-{new} .; rm acme/custodian-{new}/tls.key")
        self._type(*keygen)
        self._hand_over(f"cp custodian-{new}/*.pub acme/public-files/")

        self.desk.run("export RESHARING=" + re.search(r"--resharing (\w{16,})", self._follow([remove, rekey]))[1])
        for name in self.custodians:
            self._hand_over(f"cp shares-with-{new}/{name}.share custodian-{name}/new.share")
        self._follow([prove, agree])

        self.desk.wait_for("(claviger doctor --output json || true) | jq -e '.checks[] | select(.check == \"backups\").status == \"ok\"'")
        self._type(*verify)

    def replace_host(self, new: int) -> None:
        hosts = self.cluster.hosts
        old = min(hosts)
        hosts[new] = self.cluster.ageing.boot(f"claviger-{new}")
        self.cluster.prepare_host(new)

        *replacement, offer, configure = read_commands("A host changes")
        self._edit_plan(old, new, "/^$OLD = /s/$OLD/$NEW/g")
        self._follow(replacement)
        hosts.pop(old).destroy()

        self._send_changed_files()
        self._follow([offer, configure])
