"""One client for each protocol that can create a key, and the calls that do so."""

import os
from collections.abc import Callable

from claviger_tests import APP, Node, run
from claviger_tests.aws import AwsCaller
from claviger_tests.clients import SYMMETRIC_KEY, connect_google, connect_hvac
from claviger_tests.ttlv import exchange, message
from kmip_requests import create, create_pair, register


class Clients:
    """One unmodified client for each protocol. The tenant has the AES key `shop.k`, which rotates every 30 days."""

    def __init__(self, node: Node, tenant: str, who: str = "app"):
        self.node, self.tenant, self.who = node, tenant, who
        self.transit = connect_hvac(node, who).secrets.transit
        self.kms = AwsCaller(node, tenant, f"{APP}-{tenant}", grants="*=manage").kms
        self.google = connect_google(node.open_channel(who))
        self.ring = f"projects/{tenant}/locations/global/keyRings/shop"
        self.admin("key", "create", "shop.k", "--rotate-every", 30)

    def admin(self, *words: object) -> dict:
        return self.node.admin(*words, "--tenant", self.tenant)

    def create_wrapping_key(self) -> None:
        self.admin("key", "create", "wrap", "--algorithm", "rsa_oaep_4096_sha256_aes_256")

    def import_key(self, name: str) -> dict:
        (secret := self.node.folder / f"{self.tenant}.key").write_bytes(os.urandom(32))
        return self.admin("key", "import", name, secret, "--algorithm", "aes_256_gcm", "--wrapping-key", "wrap")

    def create_in_transit(self, **fields: object) -> None:
        self.transit.create_key("new", mount_point=self.tenant, **fields)

    def configure_in_transit(self, **fields: object) -> None:
        self.transit.update_key_configuration("shop.k", mount_point=self.tenant, **fields)

    def encrypt_with_missing_key(self) -> None:
        self.transit.encrypt_data("new", plaintext="dGV4dA==", mount_point=self.tenant)

    def create_in_google(self, **fields: object) -> None:
        self.google.create_crypto_key(parent=self.ring, crypto_key_id="new", crypto_key=SYMMETRIC_KEY | fields)

    def update_in_google(self, *paths: str, **fields: object) -> None:
        self.google.update_crypto_key(crypto_key=dict(fields, name=f"{self.ring}/cryptoKeys/k"), update_mask=dict(paths=[*paths, *fields]))

    def kmip(self, operation: tuple) -> str:
        with self.node.connect(self.node.kmip, self.who) as connection:
            response = exchange(connection, message(operation))
        assert not response.all("result_message"), response.all("result_message")
        return "".join(response.all("unique_identifier"))


Attempt = Callable[[Clients], object]
NEW_KEY: dict[str, Attempt] = {
    "grpc": lambda c: c.admin("key", "create", "new"),
    "grpc with options": lambda c: c.admin("key", "create", "new", "--description", "text"),
    "grpc import": lambda c: c.import_key("new"),
    "grpc object": lambda c: run("claviger", "object", "create", "new", "--tenant", c.tenant, env=c.node.variables(c.who)),
    "transit": lambda c: c.create_in_transit(),
    "transit encrypt": lambda c: c.encrypt_with_missing_key(),
    "aws": lambda c: c.kms.create_key(),
    "google": lambda c: c.create_in_google(),
    "kmip create": lambda c: c.kmip(create()),
    "kmip register": lambda c: c.kmip(register(os.urandom(32))),
    "kmip key pair": lambda c: c.kmip(create_pair()),
}
