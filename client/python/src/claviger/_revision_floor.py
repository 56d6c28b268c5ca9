"""The revision that reads ask for: the newest one seen, unless only cut-off nodes answer and they lack it."""

from time import monotonic

CURRENT_NODE_WAIT = 1.0  # seconds that current nodes have to answer, after a cut-off node has lacked the revision


class RevisionFloor:
    def __init__(self) -> None:
        self.newest_seen = 0
        self.required = 0  # the program has asked for it, so it is never given up
        self.refused_at: float | None = None

    def observe(self, revision: int) -> None:
        """A new revision restores the floor, because its node lacks nothing that the client has seen."""
        if revision > self.newest_seen:
            self.newest_seen = revision
            self.restore()

    def restore(self) -> None:
        self.refused_at = None

    def min_revision(self) -> int:
        refused_at = self.refused_at
        is_given_up = refused_at is not None and monotonic() - refused_at >= CURRENT_NODE_WAIT
        return self.required if is_given_up else self.newest_seen

    def record_refusal(self) -> None:
        if self.refused_at is None:
            self.refused_at = monotonic()
