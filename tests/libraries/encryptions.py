"""Finds out which nodes have answered a client."""

import re

from claviger_tests import Member
from claviger_tests.drivers import Driver


def count_encryptions(node: Member) -> int:
    """Successful calls of Encrypt since the node started."""
    counters = {series: count for series, count in node.read_metrics().items() if series.startswith("requests_total{")}
    return sum(int(count) for series, count in counters.items() if '"ok"' in series and re.search(r'[/"]Encrypt"', series))


def find_busiest_node(nodes: list[Member], client: Driver, key: str) -> Member:
    """The node that answers most of some calls. On a busy machine a second node may get one too."""
    before = {node: count_encryptions(node) for node in nodes}
    for _ in range(10):
        client.call("encrypt", name=key, plaintext=b"text")
    return max(nodes, key=lambda node: count_encryptions(node) - before[node])
