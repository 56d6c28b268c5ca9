"""Makes objects in a token, and tries to read them."""

import os
import subprocess

from claviger_tests import ENVIRONMENT, P256, new_key_name, wait_until
from claviger_tests.hsm import HsmMember
from claviger_tests.pkcs11.cryptoki import CKA, CKK, CKO, Session, mechanism
from claviger_tests.softhsm import template


def new_id() -> str:
    return os.urandom(5).hex()


def try_to_read(session: Session, id: str, secret: str, kind: int = CKO.PRIVATE_KEY) -> list[str]:
    """Returns the ways in which the token gives out a key. `secret` names the attribute with its value."""
    (key,) = session.find(CLASS=kind, ID=bytes.fromhex(id))
    wrapping = template(CLASS=CKO.SECRET_KEY, KEY_TYPE=CKK.AES, VALUE=bytes(32), WRAP=True)
    session.module.require(session.C_CreateObject(*wrapping, wrapper := [0]))
    answers = {
        "read": session.C_GetAttributeValue(key, [getattr(CKA, secret), bytearray(1024), 1024], 1),
        "wrap": session.C_WrapKey(mechanism("AES_KEY_WRAP_PAD"), wrapper[0], key, bytearray(4096), [4096]),
    }
    for change in dict(SENSITIVE=False), dict(EXTRACTABLE=True):
        answers[f"copy with {change}"] = session.C_CopyObject(key, *template(TOKEN=False, **change), [0])
        answers[f"set {change}"] = session.C_SetAttributeValue(key, *template(**change))
    return [way for way, answer in answers.items() if answer == "OK"]


def start_creation(node: HsmMember) -> subprocess.Popen:
    """Returns once the HSM generates the key."""
    command = "claviger", "key", "create", new_key_name(), "--algorithm", P256, "--protection", "hsm"
    caller = node.cluster.cleanup.enter_context(subprocess.Popen(command, env=ENVIRONMENT | node.variables("me")))
    node.cluster.cleanup.callback(caller.kill)

    wait_until("the generation begins", lambda: "generates a key" in node.log.read_text())
    return caller
