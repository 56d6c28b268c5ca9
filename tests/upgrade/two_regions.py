"""A cluster in two regions, with its HSMs and its backup program."""

import contextlib
import json
import os
import re
from collections.abc import Iterator
from pathlib import Path
from unittest import mock

from claviger_tests import DOMAIN, ENVIRONMENT, run, running
from claviger_tests.hsm import HsmCluster, HsmMember
from claviger_tests.softhsm import Token

OLD_VERSION = "0.5.0"
AUDITOR = f"spiffe://{DOMAIN}/claviger/operator/backup"
# These checks judge the test's people, certificates and machine.
SKIPPED_CHECKS = "shares,restarts,disks,certificates,clocks,approvals,administrators"


@contextlib.contextmanager
def use_old_programs() -> Iterator[None]:
    """Inside this block, each program that starts is from the last release."""
    folder = os.environ.get("CLAVIGER_TEST_OLD_PROGRAMS")
    assert folder, f"CLAVIGER_TEST_OLD_PROGRAMS must name the folder with the programs of {OLD_VERSION}; run `make test-upgrade`"

    path = f"{folder}:{os.environ['PATH']}"
    with mock.patch.dict(os.environ, PATH=path), mock.patch.dict(ENVIRONMENT, PATH=path):
        for program in "claviger", "clavigerd", "claviger-backup":
            assert f" {OLD_VERSION}" in run(program, "--version")
        yield


class TwoRegions(HsmCluster):
    def __init__(self, folder: Path):
        super().__init__(folder)
        self.backups = folder / "backups"
        self.backups.mkdir()
        self.issue(folder / "backup", "operator", "backup")
        self.backup_program = self.cleanup.enter_context(contextlib.ExitStack())

    @property
    def live_nodes(self) -> list[HsmMember]:
        return [node for node in self.nodes if node.process.poll() is None]

    @property
    def node(self) -> HsmMember:
        """The node that people call."""
        return self.live_nodes[0]

    def start_regions(self, feature_level: int) -> None:
        """Nodes 1 to 3 vote, and share `token`. Nodes 4 and 5 are learners, and share `far_token`."""
        self.feature_level = feature_level
        self.start_with_tokens()
        self.node.admin("role", "set", AUDITOR, "--kind", "auditor")

        self.far_token = Token(self.folder / "far-token", copy_of=self.token)
        self.hsm_backup = Token(self.folder / "hsm-backup", copy_of=self.token)
        for number in 4, 5:
            learner = HsmMember(self, number, self.far_token)
            learner.settings["node.location"] = "far"
            learner.join(self.node)

    def back_up_hsm(self) -> None:
        """Also copies the new objects to the other region."""
        for token in {self.hsm_backup, *(node.token for node in self.live_nodes)} - {self.node.token}:
            token.copy_missing_objects(self.node.token)
        for node in self.live_nodes:
            node.wait_for_missing_versions(0)

    def upgrade(self, node: HsmMember) -> None:
        """The steps of docs/members.md."""
        if node.read_status()["leader"] == node.number:
            node.admin("operator", "transfer-leader")

        node.process.terminate()
        assert node.process.wait(60) == 0
        node.restart()
        node.wait_for_token()

    def restore_on_new_node(self, backup: str, *offer_flags: str) -> HsmMember:
        """The new node's HSM is restored from its backup too."""
        assert not self.live_nodes
        number = len(self.nodes) + 1
        snapshot = self.folder / f"for-node{number}.snapshot"
        run("claviger-backup", "fetch", backup, "--to", self.backups, "--out", snapshot)

        node = HsmMember(self, number, Token(self.folder / f"token{number}", copy_of=self.hsm_backup))
        self.nodes.append(node)
        node.restore(snapshot, self.nodes, offer_flags=offer_flags)
        node.wait_for_missing_versions(0)
        return node

    def variables_for_all_nodes(self, who: str) -> dict[str, str]:
        return self.node.variables(who) | dict(CLAVIGER_ADDR=",".join(node.address for node in self.live_nodes))

    def back_up_once(self) -> None:
        run("claviger-backup", "once", "--to", self.backups, env=self.variables_for_all_nodes("backup"))

    def start_backups(self) -> None:
        command = "claviger-backup", "run", "--to", self.backups, "--keep", "48h", "--keep-daily", "35d", "--old-shares", "7d"
        self.backup_program.enter_context(running(self.folder / "backup.log", lambda: True, *command, env=self.variables_for_all_nodes("backup")))

    def stop_backups(self) -> None:
        self.backup_program.close()

    def check_doctor(self, *problems: str, notes: tuple[str, ...] = ()) -> None:
        """Each pattern in `problems` matches one warning or critical finding, and there is no other. There may be more notes."""
        addresses = self.variables_for_all_nodes("me")["CLAVIGER_ADDR"]
        done = self.node.inspect("doctor", "--skip", SKIPPED_CHECKS, "--addr", addresses, "--output", "json")
        findings = json.loads(done.stdout)["findings"]
        found_notes = [finding["message"] for finding in findings if finding["severity"] == "note"]
        found_problems = [finding["message"] for finding in findings if finding["severity"] != "note"]

        assert len(found_problems) == len(problems), found_problems
        for patterns, messages in (problems, found_problems), (notes, found_notes):
            for pattern in patterns:
                assert any(re.search(pattern, message) for message in messages), (pattern, messages)
        assert done.returncode == (4 if problems else 0), done.stdout
