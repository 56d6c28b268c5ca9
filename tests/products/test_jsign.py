"""Jsign, with the lines of docs/protocols/jsign.md. osslsigncode checks the signatures."""

import re

import pytest
from claviger_tests.manual_node import PRODUCTS, Cluster, cluster
from claviger_tests.node import run

PAGE = "protocols/jsign"


def test_one_rsa_key_signs_with_three_hashes(cluster: Cluster):
    cluster.turn_on_tokens()
    cluster.shell("openssl req -x509 -newkey rsa:2048 -noenc -subj /CN=CA -keyout signing-ca.key -out signing-ca.crt")
    cluster.shell(cluster.read_block(PAGE, "Connect", "sh") + cluster.read_block(PAGE, "Get a certificate", "sh"))
    (cluster.folder / "jsign.jar").symlink_to(PRODUCTS / "jsign/jsign.jar")
    unsigned, program = (PRODUCTS / "distlib/distlib/t64.exe").read_bytes(), cluster.folder / "setup.exe"
    verify = lambda: run(PRODUCTS / "osslsigncode/usr/bin/osslsigncode", "verify", "-CAfile", "signing-ca.crt", "-in", program, cwd=cluster.folder)
    for bits in (256, 384, 512):
        program.write_bytes(unsigned)
        cluster.shell(cluster.read_block(PAGE, "Sign", "sh").replace("SHA-256", f"SHA-{bits}"))
        assert re.search(f"Message digest algorithm *: SHA{bits}", verify())
    program.write_bytes(program.read_bytes().replace(b"DOS mode", b"DOS node"))
    with pytest.raises(AssertionError, match="MISMATCH"):
        verify()
