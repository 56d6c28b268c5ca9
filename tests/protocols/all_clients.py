"""One client for each protocol, all at the same node."""

import os
import ssl
from collections.abc import Callable

import hvac
from botocore.exceptions import ClientError
from claviger_tests import DATA, KEYS, Member, b64
from claviger_tests.aws import connect_aws
from claviger_tests.clients import connect_google, connect_hvac
from claviger_tests.ttlv import Response, exchange, message
from google.api_core.exceptions import GoogleAPICallError
from google.cloud import kms
from kmip.core import enums
from kmip.core.enums import Operation as Op
from kmip_requests import ACTIVATE, CBC, attribute, create, on

ENCODED = b64(DATA)
# A node that does not serve closes its KMIP connections.
REFUSALS = hvac.exceptions.VaultError, ClientError, GoogleAPICallError, AssertionError, ConnectionError, ssl.SSLEOFError
GRANTS = "--grant", f"{KEYS}/*=encrypt,decrypt,sign,verify,manage", "--objects", "default=create,use,export,destroy"


class Clients:
    """The program `app` at one node. No client retries."""

    def __init__(self, node: Member, access_key: dict):
        self.node = node
        self.transit = connect_hvac(node).secrets.transit
        self.aws = connect_aws("kms", node, access_key)

    def connect_kmip(self) -> ssl.SSLSocket:
        self.kmip_connection = self.node.connect(self.node.kmip)
        return self.kmip_connection

    def kmip(self, *operations: tuple) -> Response:
        """Sends a user name that is no tenant's, as many appliances must."""
        credential = dict(credential_type=enums.CredentialType.USERNAME_AND_PASSWORD, credential_value=dict(username="appliance"))
        response = exchange(self.kmip_connection, message(*operations, minor=4, authentication=dict(credential=credential)))
        assert not response.reasons, response
        return response

    def create_object(self) -> str:
        return self.kmip(create(attribute("Cryptographic Parameters", CBC)), ACTIVATE).all("unique_identifier")[0]

    def encrypt(self, key: str, **fields: object) -> dict:
        return self.transit.encrypt_data(key, ENCODED, mount_point="default", **fields)["data"]

    def encrypt_with_google(self, key: str) -> kms.EncryptResponse:
        google = connect_google(self.node.channel)
        return google.encrypt(name=f"projects/default/locations/global/keyRings/default/cryptoKeys/{key}", plaintext=DATA, retry=None)

    def list_uses(self, key: str, uid: str) -> dict[str, Callable[[], object]]:
        """One call for each way to encrypt."""
        return dict(
            transit=lambda: self.encrypt(key),
            batch=lambda: self.encrypt(key, batch_input=[dict(plaintext=ENCODED)] * 2),
            aws=lambda: self.aws.encrypt(KeyId=key, Plaintext=DATA),
            alias=lambda: self.aws.generate_data_key(KeyId=f"alias/to-{key}", KeySpec="AES_256"),
            google=lambda: self.encrypt_with_google(key),
            kmip=lambda: self.kmip(on(uid, Op.ENCRYPT, data=DATA)),
        )

    def create_key(self) -> str:
        """The key also gets the alias `to-NAME`."""
        key = "k" + os.urandom(4).hex()
        self.node.manage_key("create", f"{KEYS}/{key}")
        self.aws.create_alias(AliasName=f"alias/to-{key}", TargetKeyId=key)
        return key
