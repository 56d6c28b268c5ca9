"""What the Python suites share. ../README.md lists the modules."""

from claviger_tests.cluster import CUSTODIANS, SLOW_ELECTIONS, Cluster, Member
from claviger_tests.development_node import DevelopmentNode
from claviger_tests.encoding import b64, base64url, encode_field
from claviger_tests.manual import read_block, read_blocks, read_section, read_tagged_blocks
from claviger_tests.names import APP, DATA, DOMAIN, KEYS, P256, new_key_name, new_tenant_name
from claviger_tests.network import free_address, free_port, ip, is_listening, port_of
from claviger_tests.node import Node, read_reason, refusal
from claviger_tests.programs import ENVIRONMENT, TOP, run, running, showing_log, try_run, write_private
from claviger_tests.relay import Relay, cut
from claviger_tests.skips import needs, needs_isolation, skip
from claviger_tests.wait import WAIT_SECONDS, wait_until

__all__ = [
    "APP", "CUSTODIANS", "Cluster", "DATA", "DOMAIN", "DevelopmentNode", "ENVIRONMENT", "KEYS", "Member", "Node", "P256", "Relay", "SLOW_ELECTIONS",
    "TOP", "WAIT_SECONDS", "b64", "base64url", "cut", "encode_field", "free_address", "free_port", "ip", "is_listening", "needs", "needs_isolation",
    "new_key_name", "new_tenant_name", "port_of", "read_block", "read_blocks", "read_reason", "read_section", "read_tagged_blocks", "refusal", "run",
    "running", "showing_log", "skip", "try_run", "wait_until", "write_private",
]
