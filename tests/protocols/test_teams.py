"""A team's pod and its administrator at Transit, KMIP and Google's API: their own tenant works, and another is refused."""

import shutil
from collections.abc import Callable, Iterator

import hvac
import pytest
from claviger_tests import APP, DevelopmentNode, Node, b64, run
from claviger_tests.clients import SYMMETRIC_KEY, connect_google, connect_hvac
from google.api_core.exceptions import PermissionDenied
from kmip.core.enums import CryptographicAlgorithm, ResultReason
from kmip.pie.client import ProxyKmipClient
from kmip.pie.exceptions import KmipOperationFailure

TINA = "spiffe://dev.claviger/claviger/operator/tina"
NAMESPACE = "spiffe://example.org/ns/shop/*"
API = "spiffe://example.org/ns/shop/sa/api"
REWRAP = "spiffe://example.org/ns/jobs/sa/rewrap"
TEXT = b64(b"an order")
# Of the other tenant: a key that exists, and one that does not.
FOREIGN_KEYS = ("orders-eu", "orders-absent")


def as_tina(node: Node, *words: str) -> str:
    return run("claviger", *words, env=node.variables("tina") | {"CLAVIGER_TENANT": "shop"})


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[DevelopmentNode]:
    """Tina administers `shop`. The development node's program has all rights in `bank`, whose key has the name of hers."""
    one = DevelopmentNode(tmp_path_factory.mktemp("teams"))
    with one.started():
        one.admin("key", "create", "tenants/bank/keys/orders-eu")
    for authority, callers in dict(people=dict(tina=TINA), mesh=dict(api=API, rewrap=REWRAP)).items():
        run("claviger", "cert", "create-ca", "--out", authority, "--algorithm", "p256", cwd=one.tls)
        for who, uri in callers.items():
            run("claviger", "cert", "issue", "--ca", authority, "--out", who, "--uri", uri, cwd=one.tls)
            shutil.copy(one.tls / f"{who}.crt", one.tls / f"{who}.pem")
    one.trust(one.tls / "people/ca.crt")
    one.configure({"listen.google": True, "transit.listen": f"127.0.0.1:{one.transit}", 'tls.workloads."example.org"': "tls/mesh/ca.crt"})
    with one.started():
        one.admin("role", "set", APP, "--grant", "tenants/bank/keys/*=encrypt,decrypt", "--objects", "bank=create,export")
        one.admin("role", "grant", TINA, "--tenant", "shop", "*=administer")
        as_tina(one, "key", "create", "orders-eu")
        as_tina(one, "key", "create", "payroll")
        as_tina(one, "role", "grant", NAMESPACE, "orders-*=encrypt,decrypt")
        as_tina(one, "role", "grant", API, "--objects", "shop=create,export,destroy")
        as_tina(one, "role", "grant", REWRAP, "orders-*=reencrypt")
        yield one


def kmip_of(node: Node, who: str, **more: str) -> ProxyKmipClient:
    cert, key = node.certificate(who)
    return ProxyKmipClient("127.0.0.1", node.kmip, cert=cert, key=key, ca=node.ca, **more)


def ring_of(tenant: str) -> str:
    return f"projects/{tenant}/locations/global/keyRings/default"


def assert_all_raise(error: type[Exception], *calls: Callable[[], object]) -> None:
    for call in calls:
        with pytest.raises(error):
            call()


def kmip_reason(call: Callable[[], object]) -> ResultReason:
    with pytest.raises(KmipOperationFailure) as failed:
        call()
    return failed.value.reason


def test_transit_serves_a_team_its_own_tenant(node: Node):
    api, rewrap, tina = (connect_hvac(node, who).secrets.transit for who in ("api", "rewrap", "tina"))
    shop = dict(mount_point="shop")
    tina.create_key("orders-us", **shop)
    old = api.encrypt_data("orders-us", TEXT, **shop)["data"]["ciphertext"]
    tina.rotate_key("orders-us", **shop)
    new = rewrap.rewrap_data("orders-us", old, **shop)["data"]["ciphertext"]
    assert new.startswith("vault:v2:") and api.decrypt_data("orders-us", new, **shop)["data"]["plaintext"] == TEXT
    assert set(tina.list_keys(**shop)["data"]["keys"]) - set(api.list_keys(**shop)["data"]["keys"]) == {"payroll"}
    assert_all_raise(
        hvac.exceptions.Forbidden,
        lambda: api.encrypt_data("payroll", TEXT, **shop),
        lambda: rewrap.decrypt_data("orders-us", new, **shop),
        lambda: tina.decrypt_data("orders-us", new, **shop),
    )


@pytest.mark.parametrize("who", ("api", "tina"))
def test_transit_refuses_another_tenant(node: Node, who: str):
    vault, bank = connect_hvac(node, who), dict(mount_point="bank")
    theirs = connect_hvac(node, "app").secrets.transit.encrypt_data("orders-eu", TEXT, **bank)["data"]["ciphertext"]
    transit = vault.secrets.transit
    for key in FOREIGN_KEYS:
        assert_all_raise(
            hvac.exceptions.Forbidden,
            lambda: transit.encrypt_data(key, TEXT, **bank),
            lambda: transit.decrypt_data(key, theirs, **bank),
            lambda: transit.rewrap_data(key, theirs, **bank),
            lambda: transit.generate_data_key(key, "plaintext", **bank),
            lambda: transit.read_key(key, **bank),
            lambda: transit.create_key(key, **bank),
            lambda: transit.rotate_key(key, **bank),
            lambda: transit.update_key_configuration(key, deletion_allowed=True, **bank),
            lambda: transit.delete_key(key, **bank),
            lambda: transit.list_keys(**bank),
        )
    assert list(vault.sys.list_mounted_secrets_engines()["data"]) == ["shop/"]


def test_google_serves_a_team_its_own_tenant(node: Node):
    api, tina = connect_google(node.open_channel("api")), connect_google(node.open_channel("tina"))
    name = tina.create_crypto_key(parent=ring_of("shop"), crypto_key_id="orders-asia", crypto_key=SYMMETRIC_KEY).name
    made = api.encrypt(name=name, plaintext=b"an order")
    set_state = lambda state: tina.update_crypto_key_version(
        crypto_key_version=dict(name=made.name, state=state), update_mask=dict(paths=["state"])
    )
    assert [set_state(state).state.name for state in ("DISABLED", "ENABLED")] == ["DISABLED", "ENABLED"]
    assert api.decrypt(name=name, ciphertext=made.ciphertext).plaintext == b"an order"
    payroll = f"{ring_of('shop')}/cryptoKeys/payroll"
    seen_by = lambda client: {key.name for key in client.list_crypto_keys(parent=ring_of("shop"))}
    assert seen_by(tina) - seen_by(api) == {payroll}
    assert_all_raise(
        PermissionDenied,
        lambda: api.encrypt(name=payroll, plaintext=b"a salary"),
        lambda: tina.decrypt(name=name, ciphertext=made.ciphertext),
    )


@pytest.mark.parametrize("who", ("api", "tina"))
def test_google_refuses_another_tenant(node: Node, who: str):
    client, ring = connect_google(node.open_channel(who)), ring_of("bank")
    theirs = connect_google(node.open_channel()).encrypt(name=f"{ring}/cryptoKeys/orders-eu", plaintext=b"an order").ciphertext
    for key in FOREIGN_KEYS:
        name = f"{ring}/cryptoKeys/{key}"
        assert_all_raise(
            PermissionDenied,
            lambda: client.encrypt(name=name, plaintext=b"an order"),
            lambda: client.decrypt(name=name, ciphertext=theirs),
            lambda: client.get_crypto_key(name=name),
            lambda: client.create_crypto_key(parent=ring, crypto_key_id=key, crypto_key=SYMMETRIC_KEY),
            lambda: client.create_crypto_key_version(parent=name, crypto_key_version={}),
            lambda: client.destroy_crypto_key_version(name=f"{name}/cryptoKeyVersions/1"),
            lambda: client.restore_crypto_key_version(name=f"{name}/cryptoKeyVersions/1"),
            lambda: client.list_crypto_key_versions(parent=name),
            lambda: client.list_crypto_keys(parent=ring),
        )


def test_kmip_serves_a_team_its_own_tenant_and_refuses_another(node: Node):
    with kmip_of(node, "app") as bank, kmip_of(node, "api") as api:
        theirs, ours = (client.create(CryptographicAlgorithm.AES, 256, name="database") for client in (bank, api))
        assert len(api.get(ours).value) == 32 and api.locate() == [ours]
        listed = as_tina(node, "object", "list")
        assert ours in listed and theirs not in listed
        # A client works in its own tenant, where the other's object does not exist.
        for call in (api.get, api.get_attributes, api.destroy):
            assert kmip_reason(lambda: call(theirs)) == ResultReason.ITEM_NOT_FOUND
        for who in ("api", "tina"):
            with kmip_of(node, who, username="bank", password="any") as client:
                for call in (client.locate, lambda: client.get(theirs), lambda: client.destroy(theirs)):
                    assert kmip_reason(call) == ResultReason.PERMISSION_DENIED
        with kmip_of(node, "tina") as tina:
            assert kmip_reason(lambda: tina.get(ours)) == ResultReason.PERMISSION_DENIED
        assert len(bank.get(theirs).value) == 32


def test_a_revoked_pattern_ends_on_the_open_connections_of_every_protocol(node: Node):
    pattern, rights = "spiffe://example.org/ns/jobs/*", ("payroll=encrypt", "--objects", "shop=create")
    transit, google = connect_hvac(node, "rewrap").secrets.transit, connect_google(node.open_channel("rewrap"))
    with kmip_of(node, "rewrap") as kmip:
        calls = {
            hvac.exceptions.Forbidden: lambda: transit.encrypt_data("payroll", TEXT, mount_point="shop"),
            PermissionDenied: lambda: google.encrypt(name=f"{ring_of('shop')}/cryptoKeys/payroll", plaintext=b"a salary"),
            KmipOperationFailure: kmip.locate,
        }
        # Only the cluster's administrator can give a pattern its first right to objects.
        node.admin("role", "grant", pattern, *rights, "--tenant", "shop")
        for call in calls.values():
            call()
        as_tina(node, "role", "revoke", pattern, *rights)
        for error, call in calls.items():
            assert_all_raise(error, call)
