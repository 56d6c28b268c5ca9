"""KMIP's Re-key."""

import os
from concurrent.futures import ThreadPoolExecutor

from claviger_tests import Node
from claviger_tests.ttlv import exchange, message, raw
from kmip.core import enums
from kmip.core.enums import Operation as Op
from kmip.pie.client import ProxyKmipClient
from kmip_requests import (
    ACTIVATE,
    AES,
    ALL,
    DENIED,
    GET,
    INVALID,
    REPLACED,
    REPLACEMENT,
    SUPERSEDED,
    UNSUPPORTED,
    Ask,
    attribute,
    create,
    locate,
    named,
    new_pair,
    on,
    read,
    read_links,
    register,
    rekey,
)


def offset(seconds: int) -> bytearray:
    return bytearray(raw("offset", 10, seconds.to_bytes(4, "big")))


def test_pykmip_rekeys_and_the_old_key_keeps_its_state_and_material(node: Node, tenant: str, ask: Ask):
    with ProxyKmipClient("127.0.0.1", node.kmip, cert=node.cert, key=node.key, ca=node.ca) as client:
        old = client.create(AES, 192, name="volume")
        client.activate(old)
        before = client.get(old).value
        new = client.rekey(old)

        assert client.get(old).value == before
        assert len(client.get(new).value) == 24 and client.get(new).value != before

    assert ask(locate(named("volume"))).unique_identifier == new
    assert read(ask, old, "Name").all("name_value") == []
    assert [read(ask, uid, "State").attribute_value for uid in (old, new)] == [enums.State.ACTIVE.value] * 2
    assert old in node.audit("--key", f"tenants/{tenant}/objects/{new}", "--operation", "CreateObject")

    # The name now belongs to the new key, and stays when the old key goes.
    assert ask(on(old, Op.REVOKE, revocation_reason=SUPERSEDED), on(old, Op.DESTROY)).reasons == []
    assert ask(locate(named("volume"))).unique_identifier == new


def test_a_chain_of_keys_inherits_attributes_and_links_its_neighbours(ask: Ask):
    first = ask(register(os.urandom(32), named("a"), named("b"), attribute("x-pool", 1), attribute("x-site", "east"))).unique_identifier
    second = rekey(ask, first, template_attribute=dict(attribute=[attribute("x-pool", 2), named("c")]))
    third = ask(locate(named("b")), (Op.REKEY, dict(offset=offset(0))), GET).all("unique_identifier")[-1]

    assert read_links(ask, first) == {REPLACEMENT: second}
    assert read_links(ask, second) == {REPLACED: first, REPLACEMENT: third}
    assert read_links(ask, third) == {REPLACED: second}
    assert read(ask, third, "Name").all("name_value") == ["a", "b", "c"]
    assert [read(ask, third, name).attribute_value for name in ("x-pool", "x-site")] == [2, "east"]
    assert [read(ask, uid, "State").attribute_value for uid in (first, second, third)] == [1, 1, 2]


def test_repeated_and_concurrent_requests_make_one_key(node: Node, ask: Ask):
    old = ask(create(named("once")), ACTIVATE).all("unique_identifier")[0]

    def rekey_on_own_connection(_: int) -> str:
        with node.connect(node.kmip) as connection:
            return exchange(connection, message(on(old, Op.REKEY))).unique_identifier

    with ThreadPoolExecutor(8) as pool:
        (new,) = set(pool.map(rekey_on_own_connection, range(16)))
    assert ask(ALL, minor=3).located_items == 2

    assert ask(on(old, Op.REKEY, template_attribute=dict(attribute=named("more")))).reasons == DENIED

    # A revoked key is never passed off as a new one.
    ask(on(new, Op.REVOKE, revocation_reason=SUPERSEDED))
    assert ask(on(old, Op.REKEY)).reasons == DENIED
    newest = rekey(ask, new)
    assert ask(locate(named("once"), attribute("State", enums.State.ACTIVE))).unique_identifier == newest

    ask(on(new, Op.DESTROY))
    assert rekey(ask, old) not in (old, new, newest)


def test_a_link_that_a_client_has_set_names_no_replacement(ask: Ask):
    other = ask(create()).unique_identifier
    link = attribute("Link", dict(link_type=enums.LinkType.REPLACEMENT_OBJECT_LINK, linked_object_identifier=other))

    assert rekey(ask, ask(create(link)).unique_identifier) != other


def test_a_refused_request_changes_nothing(node: Node, tenant: str, ask: Ask):
    old = ask(create(named("kept"))).unique_identifier
    private, _ = new_pair(ask, named("taken"))
    wrapped = register(os.urandom(40))
    wrapped[1]["symmetric_key"]["key_block"]["key_wrapping_data"] = dict(wrapping_method=enums.WrappingMethod.ENCRYPT)
    template = lambda one: dict(template_attribute=dict(attribute=one))

    for uid, fields, reasons in [
        (old, dict(offset=offset(60)), UNSUPPORTED),
        (old, dict(attributes={}), UNSUPPORTED),
        (old, template(attribute("Cryptographic Length", 128)), INVALID),
        (old, template(named("taken")), INVALID),
        (private, {}, DENIED),
        (ask(wrapped).unique_identifier, {}, DENIED),
        ("absent", {}, ["ITEM_NOT_FOUND"]),
    ]:
        assert ask(on(uid, Op.REKEY, **fields)).reasons == reasons

    keep_going = dict(batch_error_continuation_option=enums.BatchErrorContinuationOption.CONTINUE)
    assert ask(locate(named("kept")), (Op.REKEY, dict(offset=offset(60))), (Op.DESTROY, {}), **keep_going).reasons == [*UNSUPPORTED, "MISSING_DATA"]

    node.admin("tenant", "set", "--tenant", tenant, "--objects", 4)
    assert "quota" in ask(on(old, Op.REKEY)).result_message
    node.allow_objects(f"{tenant}=use,export,destroy")
    assert ask(on(old, Op.REKEY)).reasons == DENIED

    assert ask(locate(named("kept"))).unique_identifier == old
    assert read_links(ask, old) == {}
    assert ask(ALL, minor=3).located_items == 4
