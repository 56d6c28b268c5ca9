"""When the client gives up the revision that it has seen, and when it asks for it again."""

from time import monotonic

from claviger._revision_floor import CURRENT_NODE_WAIT, RevisionFloor


def test_only_the_required_revision_remains_after_a_refusal_until_a_new_revision_arrives() -> None:
    floor = RevisionFloor()
    floor.required = 3
    floor.observe(7)
    floor.record_refusal()
    assert floor.min_revision() == 7

    floor.refused_at = monotonic() - CURRENT_NODE_WAIT
    floor.observe(5)
    assert floor.min_revision() == 3

    floor.observe(8)
    assert floor.min_revision() == 8
