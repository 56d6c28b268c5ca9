"""One voter and one learner under the rule `serve_cut_off`, with a link between them that can be cut."""

from pathlib import Path

from claviger_tests.cluster import Cluster, Member
from claviger_tests.wait import wait_until


class VoterAndLearner(Cluster):
    """Callers reach both nodes during a cut, so the voter can make changes that the learner lacks."""

    def __init__(self, folder: Path):
        super().__init__(folder, opens_itself=True)
        self.voter = Member(self, 1)
        self.learner = Member(self, 2, {"node.location": "far"})
        self.link = [self.voter.put_behind_relay(), self.learner.put_behind_relay()]

    def start_with_rule(self) -> None:
        self.start([self.voter])
        self.learner.join(self.voter)
        self.voter.admin("key", "policy", "--serve-cut-off", "1")

        wait_until("the learner holds a lease", self.has_lease)

    def has_lease(self) -> bool:
        (learner,) = (node for node in self.voter.read_status()["nodes"] if node["node"] == self.learner.number)
        return bool(learner["cut_off_seconds_left"])

    def is_cut_off(self) -> bool:
        return self.learner.read_metric("cut_off") == 1

    def cut_link(self) -> None:
        """The learner first gets all changes. Returns when it has noticed the cut. Does nothing during a cut."""
        if self.is_cut_off():
            return

        self.learner.wait_until_caught_up()
        for relay in self.link:
            relay.set_cut(True)
        wait_until("the learner is cut off", self.is_cut_off)

    def restore_link(self) -> None:
        for relay in self.link:
            relay.set_cut(False)

        self.learner.wait_until_caught_up()
        wait_until("the learner is current", lambda: self.learner.is_serving("claviger.current"))
