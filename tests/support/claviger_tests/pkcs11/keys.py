"""Creates keys for the tests of the module, and verifies their signatures with OpenSSL."""


from claviger_tests.names import APP, DATA, new_tenant_name
from claviger_tests.node import Node
from claviger_tests.pkcs11.cryptoki import Session, mechanism
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, utils
from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes
from cryptography.hazmat.primitives.serialization import load_pem_public_key


class Tenant:
    """A new tenant. The program `app` gets the right `sign` to its keys, and loses all other rights."""

    def __init__(self, node: Node, **algorithms: str):
        """Creates a key for each name in `algorithms`."""
        self.node, self.name = node, new_tenant_name()
        self.allow("*=sign")
        for name, algorithm in algorithms.items():
            self.key("create", name, "--algorithm", algorithm)

    def allow(self, grant: str) -> None:
        self.node.admin("role", "set", APP, "--grant", f"tenants/{self.name}/keys/{grant}")

    def key(self, *words: object) -> dict:
        return self.node.admin("key", *words, "--tenant", self.name)

    def get_public_key(self, name: str, *flags: object) -> PublicKeyTypes:
        return load_pem_public_key(self.key("public", name, *flags)["pem"].encode())


def verify_ecdsa(public_key: PublicKeyTypes, signature: bytes, hash: hashes.HashAlgorithm) -> None:
    """PKCS #11 gives r and s side by side, each as long as the curve's order."""
    assert isinstance(public_key, ec.EllipticCurvePublicKey)
    half = (public_key.key_size + 7) // 8
    assert len(signature) == 2 * half
    public_key.verify(utils.encode_dss_signature(int.from_bytes(signature[:half]), int.from_bytes(signature[half:])), DATA, ec.ECDSA(hash))


def check_signature(session: Session, key: int, public_key: PublicKeyTypes) -> None:
    """Signs with an ECDSA key, and verifies."""
    verify_ecdsa(public_key, session.sign(key, mechanism("ECDSA_SHA256"), DATA), hashes.SHA256())
