"""Transit and Google's API cannot wait for custodians, so their refusals name a command. These tests run that command."""

import re
import time
from collections.abc import Callable

import hvac
import pytest
from claviger_tests import APP, Member
from claviger_tests.clients import SYMMETRIC_KEY, connect_google, connect_hvac
from google.api_core.exceptions import InvalidArgument

KEY = "tenants/transit/keys/orders"


@pytest.fixture
def guarded(member: Member) -> Member:
    member.admin("role", "grant", APP, f"{KEY}=manage")
    member.admin("approval", "policy", "--approvals=2", *(f"--operation={name}" for name in ("UpdateKey", "EnableKey", "DestroyKeyVersion")))
    return member


def follow_refusal(node: Member, call: Callable[..., object], **fields: object) -> None:
    with pytest.raises((hvac.exceptions.InvalidRequest, InvalidArgument), match="custodians must approve") as refused:
        call(**fields)
    command = re.search("`claviger (.*?)`", str(refused.value))[1].replace("DAYS", "7").split()
    node.run_with_approval(*command)


def test_transit_names_the_commands_that_configure_and_delete_a_key(guarded: Member):
    transit = connect_hvac(guarded).secrets.transit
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


def test_google_names_the_commands_that_change_keys_and_versions(guarded: Member):
    client = connect_google(guarded.open_channel("me"))
    ring = "projects/transit/locations/global/keyRings/default"
    name = client.create_crypto_key(parent=ring, crypto_key_id="orders", crypto_key=SYMMETRIC_KEY).name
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
