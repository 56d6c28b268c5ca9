"""Checks that hold for every kind of token."""

import re
import sys

from claviger_tests.cluster import CUSTODIANS
from claviger_tests.hsm import HsmMember
from claviger_tests.names import new_key_name
from claviger_tests.programs import TOP, run

# Decrypts with the independent reader of docs/formats.md, as if the snapshot held the secret in software.
READ_IN_SOFTWARE = """
import sys, read
secret, sys.argv[1:] = bytes.fromhex(sys.argv[1]), sys.argv[2:]
material = read.Keys.material
read.Keys.material = lambda *arguments: (secret, material(*arguments)[1])
read.HSM_ORIGINS.clear()
read.main()
"""


def check_same_bytes_as_software(node: HsmMember, id: str, secret: bytes) -> None:
    """The token holds `secret` under `id`."""
    folder = node.cluster.folder
    name = node.attach(new_key_name(), id, algorithm="aes_256_gcm")["key"]["name"]
    node.manage_key("confirm-backup", name, "--version", 1)
    node.admin("operator", "snapshot", "save", "--out", snapshot := folder / f"{id}.snapshot")
    shares = [word for one in CUSTODIANS[:2] for word in ("--share", f"{folder}/shares/{one}.share", f"{folder}/{one}.custodian")]

    for kind, text in ("message", "short"), ("stream", "long" * 50_000):
        (plain := folder / f"{id}.{kind}").write_text(text)
        node.run_as_app("encrypt", "--key", name, "--context", "a=b", plain, "--out", f"{plain}.clav")

        reader = sys.executable, "-Bc", READ_IN_SOFTWARE, secret.hex(), snapshot, *shares
        assert run(*reader, "--context", "a=b", "--decrypt", f"{plain}.clav", cwd=TOP / "docs/vectors") == text


def check_node_opens_itself(node: HsmMember) -> None:
    node.admin("operator", "slot", "add")
    node.kill()
    node.start()
    node.wait_until_serving()
    assert "its HSM has opened the node" in node.log.read_text()


def read_findings(output: str) -> dict[str, str]:
    return dict(re.findall(r"^# hsm: (.*?)  +((?:works|FAILS)  .*)", output, re.M))
