"""An issuer of JWTs that a node trusts."""

import json
import os
import time
from typing import Any

from claviger_tests.encoding import base64url
from claviger_tests.names import APP
from claviger_tests.node import Node
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding, rsa, utils


class JwtIssuer:
    """An issuer that the node knows, with one key and the audience `claviger`. `flags` go to `claviger issuer set`."""

    def __init__(self, node: Node, name: str, *flags: object, algorithm: str = "ES256", iss: str | None = None):
        """`iss`: by default a URL with the name; empty for none."""
        self.node, self.name, self.algorithm = node, name, algorithm
        self.iss = f"https://{name}.example.org" if iss is None else iss
        self.key: Any
        self.keys_file = node.folder / f"{name}.jwks.json"
        self.replace_key()
        flags = *flags, *(("--iss", self.iss) if self.iss else ())
        node.admin("issuer", "set", name, "--audience", "claviger", "--keys", self.keys_file, *flags)

    def replace_key(self) -> None:
        """Signs with a new key from now on, and writes it to `keys_file`. The node does not know it yet."""
        if self.algorithm == "RS256":
            self.key = rsa.generate_private_key(65537, 2048)
            jwk = dict(kty="RSA", n=base64url(self.key.public_key().public_numbers().n.to_bytes(256)), e="AQAB")
        elif self.algorithm == "ES256":
            self.key = ec.generate_private_key(ec.SECP256R1())
            point = self.key.public_key().public_numbers()
            jwk = dict(kty="EC", crv="P-256", x=base64url(point.x.to_bytes(32)), y=base64url(point.y.to_bytes(32)))
        else:
            self.key = ed25519.Ed25519PrivateKey.generate()
            jwk = dict(kty="OKP", crv="Ed25519", x=base64url(self.key.public_key().public_bytes_raw()))
        self.jwk = jwk | dict(kid=os.urandom(8).hex(), use="sig")
        self.keys_file.write_text(json.dumps(dict(keys=[self.jwk])))

    def subject(self, value: str, identity: str = APP, *flags: object) -> dict:
        return self.node.admin("credential", "create", identity, "--issuer", self.name, "--subject", value, *flags)

    def sign(self, header: dict[str, object] | None = None, **claims: object) -> str:
        """A JWT that lives for ten minutes. None leaves a member out."""
        now = int(time.time())
        header = dict(alg=self.algorithm, kid=self.jwk["kid"], typ="JWT") | (header or {})
        claims = dict(iss=self.iss or None, aud="claviger", iat=now, exp=now + 600) | claims
        parts = ({name: value for name, value in part.items() if value is not None} for part in (header, claims))
        message = ".".join(base64url(json.dumps(part).encode()) for part in parts).encode()
        if self.algorithm == "RS256":
            signature = self.key.sign(message, padding.PKCS1v15(), hashes.SHA256())
        elif self.algorithm == "ES256":
            numbers = utils.decode_dss_signature(self.key.sign(message, ec.ECDSA(hashes.SHA256())))
            signature = b"".join(number.to_bytes(32) for number in numbers)
        else:
            signature = self.key.sign(message)
        return f"{message.decode()}.{base64url(signature)}"
