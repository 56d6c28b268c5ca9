"""Transit and Google's API cannot wait for custodians, so their refusals name a command. These tests run that command."""

import re
import time
from collections.abc import Callable

import grpc
import hvac
import pytest
from claviger_tests.manual_node import Cluster
from google.api_core.exceptions import InvalidArgument
from test_aws_approvals import cluster, run_as_custodians
from test_google import SYMMETRIC, Client

pytestmark = pytest.mark.usefixtures("own_network")
KEY = "tenants/transit/keys/orders"


@pytest.fixture
def guarded(cluster: Cluster) -> Cluster:
    cluster.issue_certificate("app")
    cluster.admin("role", "grant", "spiffe://example.org/claviger/service/app", f"{KEY}=manage")
    cluster.admin("approval", "policy", "--approvals=2", *(f"--operation={name}" for name in ("UpdateKey", "EnableKey", "DestroyKeyVersion")))
    return cluster


def connect_to_google(cluster: Cluster, who: str) -> Client:
    tls = grpc.ssl_channel_credentials(*((cluster.folder / name).read_bytes() for name in ("ca.crt", f"{who}.key", f"{who}.crt")))
    channel = grpc.secure_channel(f"localhost:{cluster.grpc}", tls)
    return Client(transport=Client.get_transport_class("grpc")(channel=channel))


def follow_refusal(cluster: Cluster, call: Callable[..., object], **fields: object) -> None:
    with pytest.raises((hvac.exceptions.InvalidRequest, InvalidArgument), match="custodians must approve") as refused:
        call(**fields)
    command = re.search("`claviger (.*?)`", str(refused.value))[1].replace("DAYS", "7").split()

    with pytest.raises(AssertionError, match="approv") as waiting:
        cluster.admin(*command)
    run_as_custodians(cluster, f"approval sign {re.search('[0-9a-f]{32}', str(waiting.value))[0]} --yes")

    cluster.admin(*command)


def test_transit_names_the_commands_that_configure_and_delete_a_key(guarded: Cluster):
    certificate = str(guarded.folder / "app.crt"), str(guarded.folder / "app.key")
    transit = hvac.Client(f"https://localhost:{guarded.transit}", cert=certificate, verify=guarded.ca).secrets.transit
    transit.create_key("orders", derived=True)
    transit.rotate_key("orders")
    transit.rotate_key("orders")

    for settings in (
        dict(min_decryption_version=2, min_encryption_version=3, auto_rotate_period=90000),
        dict(deletion_allowed=True, auto_rotate_period=0),
    ):
        follow_refusal(guarded, transit.update_key_configuration, name="orders", **settings)
        assert dict(settings, derived=True).items() <= transit.read_key("orders")["data"].items()
        transit.update_key_configuration(name="orders", **settings)

    follow_refusal(guarded, transit.delete_key, name="orders")
    with pytest.raises(hvac.exceptions.InvalidPath):
        transit.read_key("orders")


def test_google_names_the_commands_that_change_keys_and_versions(guarded: Cluster):
    client = connect_to_google(guarded, "me")
    ring = "projects/transit/locations/global/keyRings/default"
    name = client.create_crypto_key(parent=ring, crypto_key_id="orders", crypto_key=SYMMETRIC).name
    second = client.create_crypto_key_version(parent=name, crypto_key_version={}).name
    first = f"{name}/cryptoKeyVersions/1"

    def update(**fields: object) -> object:
        follow_refusal(guarded, client.update_crypto_key, crypto_key=dict(fields, name=name), update_mask=dict(paths=list(fields)))
        return client.get_crypto_key(name=name)

    assert update(labels=dict(team="shop")).labels == dict(team="shop")
    assert update(labels={}).labels == {}
    assert update(rotation_period=dict(seconds=30 * 86400)).rotation_period.days == 30
    assert update(next_rotation_time=dict(seconds=int(time.time()) + 7 * 86400)).rotation_period.days == 7

    states = lambda: [version.state.name for version in client.list_crypto_key_versions(parent=name)]
    guarded.admin("key", "disable", KEY, "--version", 1)
    follow_refusal(guarded, client.update_crypto_key_version, crypto_key_version=dict(name=first, state="ENABLED"), update_mask=dict(paths=["state"]))
    assert states() == ["ENABLED", "ENABLED"]

    follow_refusal(guarded, client.destroy_crypto_key_version, name=first)
    assert states() == ["DESTROY_SCHEDULED", "ENABLED"]

    follow_refusal(guarded, client.destroy_crypto_key_version, name=second)
    assert states() == ["DESTROY_SCHEDULED", "DESTROY_SCHEDULED"]
