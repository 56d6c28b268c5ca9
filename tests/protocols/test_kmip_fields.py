"""KMIP obeys each field of a request, or refuses the operation."""

import pytest
from kmip.core import enums
from kmip.core.enums import Operation as Op
from kmip_requests import ACTIVATE, ALL, CBC, GCM, SYMMETRIC, Ask, attribute, create, locate, named, on, register

UNSUPPORTED, INVALID = ["FEATURE_NOT_SUPPORTED"], ["INVALID_FIELD"]
ABSENT = named("absent")["attribute_value"]
VENDOR_FIELD = bytearray.fromhex("54000102 00000004 00000001 00000000")
CONTINUE = dict(batch_error_continuation_option=enums.BatchErrorContinuationOption.CONTINUE)


def test_locate_obeys_conditions_inside_and_beside_a_template(ask: Ask):
    made = {name: ask(create(named(name), attribute("x-use", name))).unique_identifier for name in ("enc", "auth")}

    def search(name: str, *beside: dict) -> list[str]:
        found = ask(locate(*beside, maximum_items=1, template_attribute=dict(attribute=named(name))))
        assert found.reasons == []
        return found.all("unique_identifier")

    assert search("enc") == [made["enc"]]
    assert search("auth") == [made["auth"]]
    assert search("absent") == []
    assert search("enc", attribute("x-use", "enc")) == [made["enc"]]
    assert search("enc", attribute("x-use", "auth")) == []


@pytest.mark.parametrize("conditions, reasons", [
    (dict(template_attribute=dict(attribute=named("absent"))), []),
    (dict(attribute=attribute("ObjectType", SYMMETRIC)), []),
    (dict(storage_status_mask=2), []),
    (dict(attribute=attribute("Application Specific Information", {})), INVALID),
    (dict(attributes=dict(name=ABSENT)), UNSUPPORTED),
    (dict(name=ABSENT), UNSUPPORTED),
    (dict(template_attribute=dict(name=ABSENT)), UNSUPPORTED),
    (dict(template_attribute=dict(template_attribute=dict(attribute=named("absent")))), UNSUPPORTED),
    (dict(attribute=attribute("Object Type", SYMMETRIC) | dict(name=ABSENT)), UNSUPPORTED),
    (dict(attribute=attribute("Digest", dict(digest_value=bytes(32)))), UNSUPPORTED),
    (dict(unique_identifier="absent"), UNSUPPORTED),
    (dict(object_type=enums.ObjectType.CERTIFICATE), UNSUPPORTED),
    (dict(vendor=VENDOR_FIELD), UNSUPPORTED),
    (dict(template_attribute="absent"), INVALID),
    (dict(template_attribute=dict(attribute=[attribute("Object Type", SYMMETRIC)] * 33)), INVALID),
    (dict(attribute=attribute("Name", "absent")), ["MISSING_DATA"]),
    (dict(storage_status_mask=4), INVALID),
])
def test_an_empty_or_refused_search_leaves_nothing_to_destroy(ask: Ask, conditions: dict, reasons: list[str]):
    response = ask(create(), (Op.LOCATE, conditions), (Op.DESTROY, {}), **CONTINUE)

    assert response.reasons == [*reasons, "MISSING_DATA"]
    assert ask(ALL, minor=3).located_items == 1


@pytest.mark.parametrize("operation", [Op.GET, Op.GET_ATTRIBUTES, Op.GET_ATTRIBUTE_LIST, Op.ACTIVATE, Op.DESTROY])
def test_an_operation_that_names_its_object_in_another_way_does_not_use_the_placeholder(ask: Ask, operation: Op):
    assert ask(create(), (operation, dict(attribute=named("another")))).reasons == UNSUPPORTED


def test_a_new_object_loses_no_attribute(ask: Ask):
    for operation, payload in create(), register(bytes(32)):
        for misplaced in (
            dict(attributes=dict(extractable=False)),
            dict(attribute=named("beside")),
            dict(template_attribute=payload["template_attribute"] | dict(extractable=False)),
        ):
            assert ask((operation, payload | misplaced)).reasons == UNSUPPORTED
    assert ask(create(attribute("Cryptographic Length", 128))).reasons == INVALID

    assert ask(ALL, minor=3).located_items == 0


def test_a_change_of_two_attributes_is_not_made_by_half(ask: Ask):
    both = [attribute("x-a", 1), attribute("x-b", 1)]
    uid = ask(create(*both)).unique_identifier

    for change in (
        on(uid, Op.ADD_ATTRIBUTE, attribute=both),
        on(uid, Op.MODIFY_ATTRIBUTE, attribute=both),
        on(uid, Op.DELETE_ATTRIBUTE, attribute_name=["x-a", "x-b"]),
    ):
        assert ask(change).reasons == ["INVALID_MESSAGE"]


def test_a_wrapped_key_is_not_passed_off_as_unwrapped(ask: Ask):
    wrapped = register(bytes(32))
    wrapped[1]["symmetric_key"]["key_block"]["key_wrapping_data"] = dict(wrapping_method=enums.WrappingMethod.ENCRYPT)
    get = lambda how: (Op.GET, dict(key_wrap_type=enums.KeyWrapType[how]))

    assert ask(wrapped, get("NOT_WRAPPED"), minor=4).reasons == UNSUPPORTED
    assert ask(wrapped, get("AS_REGISTERED"), minor=4).reasons == []
    assert ask(create(), get("NOT_WRAPPED"), minor=4).reasons == []


@pytest.mark.parametrize("operation, parameters, fields, reasons", [
    (Op.ENCRYPT, dict(GCM, random_iv=True, iv_length=96, counter_length=32, initial_counter_value=1), {}, []),
    (Op.ENCRYPT, dict(GCM, iv_length=12), {}, []),
    (Op.ENCRYPT, dict(GCM, iv_length=128), {}, INVALID),
    (Op.ENCRYPT, dict(GCM, fixed_field_length=32), {}, INVALID),
    (Op.ENCRYPT, dict(GCM, initial_counter_value=7), {}, INVALID),
    (Op.ENCRYPT, dict(GCM, random_iv=True), dict(iv_counter_nonce=bytes(12)), INVALID),
    (Op.ENCRYPT, dict(GCM, authenticated_encryption_additional_data=b"row"), {}, UNSUPPORTED),
    (Op.DECRYPT, CBC, dict(iv_counter_nonce=bytes(16), authenticated_encryption_tag=bytes(16)), INVALID),
    (Op.MAC, dict(cryptographic_algorithm=enums.CryptographicAlgorithm.HMAC_SHA256, hashing_algorithm=enums.HashingAlgorithm.SHA_512), {}, INVALID),
])
def test_cryptographic_parameters_are_met_or_refused(ask: Ask, operation: Op, parameters: dict, fields: dict, reasons: list[str]):
    use = operation, dict(cryptographic_parameters=parameters, data=bytes(16), **fields)

    assert ask(create(), ACTIVATE, use, minor=4).reasons == reasons
