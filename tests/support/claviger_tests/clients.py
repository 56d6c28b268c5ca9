"""Vault's and Google's clients, set up for a node."""

import grpc
import hvac
from claviger_tests.node import Node
from google.cloud.kms import KeyManagementServiceClient

# A key of Google's API.
SYMMETRIC_KEY = dict(purpose="ENCRYPT_DECRYPT")


def connect_hvac(node: Node, who: str = "app") -> hvac.Client:
    return hvac.Client(node.url, token="ignored", cert=node.certificate(who), verify=node.ca)


def connect_google(channel: grpc.Channel) -> KeyManagementServiceClient:
    assert isinstance(channel, grpc.Channel), "without a channel, the client would look for credentials and call Google"
    return KeyManagementServiceClient(transport=KeyManagementServiceClient.get_transport_class("grpc")(channel=channel))


def vault_variables(node: Node) -> dict[str, str]:
    """For `bao`, and for other programs that contain Vault's client."""
    return dict(
        HOME=str(node.folder), VAULT_ADDR=node.url,
        VAULT_CACERT=node.ca, VAULT_CLIENT_CERT=node.cert, VAULT_CLIENT_KEY=node.key,
    )
