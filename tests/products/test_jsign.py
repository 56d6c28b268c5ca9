"""Jsign, with the lines of docs/protocols/jsign.md. osslsigncode checks the signatures."""

import re

import pytest
from claviger_tests import run
from claviger_tests.manual_node import ManualNode
from installed import PRODUCTS

PAGE = "protocols/jsign"


def test_one_rsa_key_signs_with_three_hashes(manual: ManualNode):
    manual.turn_on_tokens()
    manual.shell("openssl req -x509 -newkey rsa:2048 -noenc -subj /CN=CA -keyout signing-ca.key -out signing-ca.crt")
    manual.shell(manual.read_block(PAGE, "Connect", "sh") + manual.read_block(PAGE, "Get a certificate", "sh"))
    (manual.folder / "jsign.jar").symlink_to(PRODUCTS / "jsign/jsign.jar")
    unsigned, program = (PRODUCTS / "distlib/distlib/t64.exe").read_bytes(), manual.folder / "setup.exe"
    verify = lambda: run(PRODUCTS / "osslsigncode/usr/bin/osslsigncode", "verify", "-CAfile", "signing-ca.crt", "-in", program, cwd=manual.folder)
    for bits in (256, 384, 512):
        program.write_bytes(unsigned)
        manual.shell(manual.read_block(PAGE, "Sign", "sh").replace("SHA-256", f"SHA-{bits}"))
        assert re.search(f"Message digest algorithm *: SHA{bits}", verify())
    program.write_bytes(program.read_bytes().replace(b"DOS mode", b"DOS node"))
    with pytest.raises(AssertionError, match="MISMATCH"):
        verify()
