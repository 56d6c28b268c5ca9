"""The operations and attributes that KMIP tests send. An operation is a pair of its code and its payload."""

import ssl
import time
from collections.abc import Callable

from claviger_tests.ttlv import Response, exchange, message
from kmip.core import enums
from kmip.core.enums import HashingAlgorithm as Hash
from kmip.core.enums import Operation as Op

Ask = Callable[..., Response]
AES, SYMMETRIC = enums.CryptographicAlgorithm.AES, enums.ObjectType.SYMMETRIC_KEY
GCM = dict(block_cipher_mode=enums.BlockCipherMode.GCM)
CBC = dict(block_cipher_mode=enums.BlockCipherMode.CBC, padding_method=enums.PaddingMethod.PKCS5)
SUPERSEDED = dict(revocation_reason_code=enums.RevocationReasonCode.SUPERSEDED)
ACTIVATE, GET, ALL = (Op.ACTIVATE, {}), (Op.GET, {}), (Op.LOCATE, {})
RSA = enums.CryptographicAlgorithm.RSA
PUBLIC, PRIVATE = enums.ObjectType.PUBLIC_KEY, enums.ObjectType.PRIVATE_KEY
DENIED, INVALID, UNSUPPORTED = ["PERMISSION_DENIED"], ["INVALID_FIELD"], ["FEATURE_NOT_SUPPORTED"]
REPLACEMENT, REPLACED = enums.LinkType.REPLACEMENT_OBJECT_LINK.value, enums.LinkType.REPLACED_OBJECT_LINK.value
LOCATE = message(ALL)


def ask_over(connection: ssl.SSLSocket) -> Ask:
    return lambda *operations, **header: exchange(connection, message(*operations, **header))


def attribute(name: str, value: object) -> dict:
    return dict(attribute_name=name, attribute_value=value)


def named(name: str) -> dict:
    return attribute("Name", dict(name_value=name, name_type=enums.NameType.UNINTERPRETED_TEXT_STRING))


def create(*attributes: dict, bits: int = 256) -> tuple:
    usual = [attribute("Cryptographic Algorithm", AES), attribute("Cryptographic Length", bits)]
    return Op.CREATE, dict(object_type=SYMMETRIC, template_attribute=dict(attribute=[*usual, *attributes]))


def register(key: bytes, *attributes: dict) -> tuple:
    block = dict(
        key_format_type=enums.KeyFormatType.RAW, key_value=dict(key_material=key),
        cryptographic_algorithm=AES, cryptographic_length=8 * len(key),
    )
    template = dict(attribute=list(attributes))
    return Op.REGISTER, dict(object_type=SYMMETRIC, template_attribute=template, symmetric_key=dict(key_block=block))


def locate(*attributes: dict, **fields: object) -> tuple:
    return Op.LOCATE, dict(**fields, attribute=list(attributes))


def on(uid: str, operation: Op, **fields: object) -> tuple:
    return operation, dict(unique_identifier=uid, **fields)


def active() -> dict:
    return attribute("Activation Date", time.time())


def oaep(hash: Hash = Hash.SHA_256, **fields: object) -> dict:
    return dict(padding_method=enums.PaddingMethod.OAEP, hashing_algorithm=hash) | fields


def create_pair(*common: dict, private: tuple = (), public: tuple = (), bits: int = 2048, algorithm: object = RSA) -> tuple:
    usual = [attribute("Cryptographic Algorithm", algorithm), attribute("Cryptographic Length", bits)]
    return Op.CREATE_KEY_PAIR, dict(
        common_template_attribute=dict(attribute=[*usual, *common]),
        private_key_template_attribute=dict(attribute=list(private)),
        public_key_template_attribute=dict(attribute=list(public)),
    )


def new_pair(ask: Ask, *common: dict, **options: object) -> tuple[str, str]:
    made = ask(create_pair(*common, **options))
    return made.private_key_unique_identifier, made.public_key_unique_identifier


def read(ask: Ask, uid: str, name: str):
    return ask(on(uid, Op.GET_ATTRIBUTES, attribute_name=name), minor=4)


def rekey(ask: Ask, uid: str, **fields: object) -> str:
    return ask(on(uid, Op.REKEY, **fields)).unique_identifier


def read_links(ask: Ask, uid: str) -> dict[int, str]:
    links = read(ask, uid, "Link")
    return dict(zip(links.all("link_type"), links.all("linked_object_identifier"), strict=True))
