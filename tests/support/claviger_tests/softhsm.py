"""A SoftHSM token in a folder, and what a person with its PIN can do to it."""

import contextlib
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

from claviger_tests.pkcs11.cryptoki import CKA, CKF, CKK, CKO, CKU, HERE, Module, Session, word
from claviger_tests.programs import ENVIRONMENT, TOP, run
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

SOFTHSM = subprocess.check_output([TOP / "tools/testing/softhsm-module"], text=True).strip()
LABEL, PIN = "claviger", "271828"
# The curve's object identifier, in DER.
P256_PARAMETERS = bytes.fromhex("06082a8648ce3d030107")


def template(**attributes: bool | int | bytes) -> tuple[list, int]:
    """The two arguments that pass attributes to a function."""
    words: list = []
    for name, value in attributes.items():
        value = bytes([value]) if isinstance(value, bool) else word(value) if isinstance(value, int) else value
        words += getattr(CKA, name), value, len(value)
    return words, len(attributes)


class SoftHsmModule(Module):
    def __init__(self, token: "Token"):
        self.standard_error, self._log_bytes_read = token.folder / "stderr", 0
        with self.standard_error.open("w") as log:
            command = *token.launcher, Path(sys.executable).resolve(), "-ISB", HERE / "caller.py", token.module
            variables = ENVIRONMENT | token.variables
            self.process = subprocess.Popen(command, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=log)


class Token:
    module = SOFTHSM
    # The words before a program that uses the token.
    launcher: tuple = ()

    def __init__(self, folder: Path, copy_of: "Token | None" = None):
        """A copy stands for a backup, or for the HSM of another region."""
        self.folder, self.objects = folder, folder / "objects"
        self.variables = dict(SOFTHSM2_CONF=str(folder / "softhsm2.conf"))
        self.objects.mkdir(parents=True)
        (folder / "softhsm2.conf").write_text(f"directories.tokendir = {self.objects}\nlog.level = ERROR\n")
        if copy_of:
            shutil.copytree(copy_of.objects, self.objects, dirs_exist_ok=True)
        else:
            run("softhsm2-util", "--init-token", "--free", "--label", LABEL, "--so-pin", "31415926", "--pin", PIN, env=self.variables)

    def is_empty(self) -> bool:
        """A new token has only the file that describes it."""
        return len(list(self.objects.glob("*/*.object"))) == 1

    @contextlib.contextmanager
    def log_in(self) -> Iterator[Session]:
        with SoftHsmModule(self) as module:
            module.require(module.C_Initialize(None))
            # SoftHSM also lists a free slot, after the token's. It adds that slot when it is asked for the count.
            module.require(module.C_GetSlotList(1, None, [0]))
            module.require(module.C_GetSlotList(1, slots := [0, 0], [2]))
            module.require(module.C_OpenSession(slots[0], CKF.SERIAL_SESSION | CKF.RW_SESSION, None, None, handle := [0]))
            session = Session(module, handle[0])
            module.require(session.C_Login(CKU.USER, PIN.encode(), len(PIN)))
            yield session
            module.require(module.C_Finalize(None))

    def list_ids(self) -> list[str]:
        """The ID of each private key and of each public key, in hexadecimal."""
        with self.log_in() as session:
            handles = session.find(CLASS=CKO.PRIVATE_KEY) + session.find(CLASS=CKO.PUBLIC_KEY)
            return sorted(session.read(handle, "ID").hex() for handle in handles)

    def add_key(self, id: str, *, extractable: bool = False, wrappable: bool = False, has_public_object: bool = True) -> ec.EllipticCurvePrivateKey:
        """Adds a P-256 key whose value the test knows."""
        key = ec.generate_private_key(ec.SECP256R1())
        common = dict(ID=bytes.fromhex(id), TOKEN=True, KEY_TYPE=CKK.EC, EC_PARAMS=P256_PARAMETERS)
        value = key.private_numbers().private_value.to_bytes(32)
        point = b"\x04\x41" + key.public_key().public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)
        with self.log_in() as session:
            protection = dict(SENSITIVE=not extractable, EXTRACTABLE=extractable or wrappable)
            private = template(CLASS=CKO.PRIVATE_KEY, VALUE=value, SIGN=True, **protection, **common)
            session.module.require(session.C_CreateObject(*private, [0]))
            if has_public_object:
                session.module.require(session.C_CreateObject(*template(CLASS=CKO.PUBLIC_KEY, EC_POINT=point, **common), [0]))
        return key

    def add_hmac_key(self, id: str, value: bytes, **attributes: bool) -> None:
        protection = dict(TOKEN=True, PRIVATE=True, SENSITIVE=True, EXTRACTABLE=False, **attributes)
        secret = template(CLASS=CKO.SECRET_KEY, KEY_TYPE=CKK.GENERIC_SECRET, ID=bytes.fromhex(id), VALUE=value, SIGN=True, **protection)
        with self.log_in() as session:
            session.module.require(session.C_CreateObject(*secret, [0]))

    def delete_key(self, id: str) -> None:
        with self.log_in() as session:
            handles = session.find(ID=bytes.fromhex(id))
            assert handles
            for handle in handles:
                session.module.require(session.C_DestroyObject(handle))

    def copy_missing_objects(self, source: "Token") -> None:
        """Works while nodes use the token. They read its folder again only after a change through the module."""
        for file in source.objects.glob("*/*.object"):
            if not (target := self.objects / file.relative_to(source.objects)).exists():
                Path(shutil.copy(file, self.folder / "incoming")).replace(target)
        self.add_key("00")
        self.delete_key("00")
