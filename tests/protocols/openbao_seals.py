"""The `seal` blocks of OpenBao's page in docs/, for a node on loopback."""

import re

from claviger_tests import TOP, Node

PAGE = (TOP / "docs/protocols/openbao.md").read_text()


def format_seal(seal: str, node: Node, tenant: str, object_id: str) -> str:
    """The seal `transit` uses the tenant's key `unseal`, and the seal `kmip` uses the object."""
    block = re.search(rf'^seal "{seal}" {{.*?^}}', PAGE, re.S | re.M)[0]
    for theirs, ours in {
        "claviger.example.org:8200": f"127.0.0.1:{node.transit}", "claviger.example.org:5696": f"127.0.0.1:{node.kmip}",
        "/etc/openbao/ca.crt": node.ca, "/etc/openbao/openbao.crt": node.cert, "/etc/openbao/openbao.key": node.key,
        '"openbao/"': f'"{tenant}/"', "OBJECT_ID": object_id,
    }.items():
        block = block.replace(theirs, ours)
    return block
