"""The rows for `keys` and `export`. They run in their order, because some of them change keys."""

from collections.abc import Iterator

from parity import reasons as why
from parity.encryption import ACCEPTED, NOT_500, rows_for_cipher, stored
from parity.imported import CARD, CIPHERS, CONTEXT, KINDS, SIGNERS
from parity.signatures import mac, signature
from parity.table import Row

WRAPPING_KEY = {"data.keys": "The import has added its wrapping key, claviger-import."}
EXPORT_REFUSED = {"200 -> 400": why.NO_EXPORT}


def described(key: str) -> dict[str, str]:
    """How an answer differs that describes this key."""
    places = {"data.algorithm": why.MORE_FIELDS, "data.protection_level": why.MORE_FIELDS}
    if not key.startswith("new-"):
        places["data.exportable"] = why.NO_EXPORT
    if "derived" not in key and "convergent" not in key:
        places["data.convergent_encryption"] = why.MORE_FIELDS

    if "hmac" in key:
        places["data.keys"] = why.MORE_FIELDS
    if "ed25519" in key:
        places["data.supports_derivation"] = why.KEY_TYPES
    if "rsa" in key:
        places["data.supports_signing" if "decrypt" in key else "data.supports_??cryption"] = why.ONE_USE
    if key.startswith("new-") and any(kind in key for kind in SIGNERS):
        places["data.imported_key"] = places["data.soft_deleted"] = why.NOT_IMPORTED
    return places


def rows_for_reading() -> Iterator[Row]:
    for key, options in KINDS.items():
        yield Row(f"keys/{key}", None, described(key), "GET")
        # As a program that creates its key at each start.
        yield Row(f"keys/{key}", dict(options, exportable=True), described(key))
        yield Row(f"keys/{key}/config", {}, described(key))

    for key in "aes-retired", "ed25519-retired":
        yield Row(f"keys/{key}", None, described(key), "GET")
    for path in "keys/absent", "keys/AES", "keys/aes/more":
        yield Row(path, method="GET")
    yield Row(f"keys/aes-derived?context={CONTEXT}", None, described("aes-derived"), "GET")

    for method, path in ("LIST", "keys"), ("LIST", "keys/"), ("GET", "keys?list=true"), ("LIST", "keys?limit=-1"):
        yield Row(path, None, WRAPPING_KEY, method)
    for query in "limit=2", "after=d", "after=d&limit=1", "after=z", "limit=x":
        yield Row(f"keys?{query}", method="LIST")
    yield Row("keys", None, {"405 -> 404": why.NOT_IMPORTED}, "GET")
    for path in "keys/aes/rotate", "keys/aes/config":
        yield Row(path, method="GET")


def rows_for_export() -> Iterator[Row]:
    for key in *SIGNERS, "rsa-decrypt":
        for rest in "", "/1", "/v1", "/latest", "/3", "/0", "/x", "?format=pem", "?format=der", "?format=x":
            yield Row(f"export/public-key/{key}{rest}", method="GET")

    for rest in "", "/1", "/2", "?format=raw":
        yield Row(f"export/public-key/ed25519-retired{rest}", method="GET")
    yield Row("export/public-key/aes", None, NOT_500, "GET")
    yield Row("export/public-key/absent", None, {"404 -> 400": why.NOT_IMPORTED}, "GET")

    for path in "export/encryption-key/aes", "export/hmac-key/aes", "export/signing-key/ed25519":
        yield Row(path, None, EXPORT_REFUSED, "GET")
    yield Row("backup/aes", None, NOT_500, "GET")
    yield Row("hash", dict(input=CARD), {"200 -> 404": why.PATHS})
    yield Row("keys/aes/trim", {}, {"400 -> 404": why.PATHS})
    yield Row("cache-config", None, {"200 -> 404": why.PATHS}, "GET")


def rows_for_existing_keys() -> Iterator[Row]:
    for body in {}, None, dict(type="ed25519"), dict(type="xchacha20-poly1305"), dict(auto_rotate_period="720h"), dict(allow_plaintext_backup=True):
        yield Row("keys/aes", body, described("aes"))
    yield Row("keys/aes-derived", {}, described("aes-derived"), "PUT")
    for body in dict(type="x"), dict(convergent_encryption=True), dict(key_size=32):
        yield Row("keys/aes", body, ACCEPTED)
    yield Row("keys/aes", dict(derived=True), {"200 -> 400": why.AMBIGUOUS})


def rows_for_config() -> Iterator[Row]:
    path = "keys/configured/config"
    changed = described("configured")

    for body in dict(deletion_allowed=True), dict(deletion_allowed="false"), dict(min_decryption_version=0), dict(exportable=False), dict(colour="red"):
        yield Row(path, body, changed)
    for name in "min_decryption_version", "min_encryption_version":
        for wrong in 3, -1, "x":
            yield Row(path, {name: wrong})
    for wrong in dict(deletion_allowed="x"), dict(auto_rotate_period="x"), dict(auto_rotate_period=60):
        yield Row(path, wrong)
    yield Row("keys/absent/config", {})

    for body in dict(min_encryption_version="2"), dict(min_encryption_version=0), dict(min_decryption_version=2, auto_rotate_period=0):
        yield Row(path, body, changed)
        yield Row("encrypt/configured", dict(plaintext=CARD, key_version=1))
    yield Row(path, dict(min_encryption_version=1), ACCEPTED)
    yield Row(path, dict(min_encryption_version=0, min_decryption_version=1), {"200 -> 400": why.ADMINISTRATORS})
    yield Row(path, dict(exportable=True, min_decryption_version=2, min_encryption_version=0), changed)
    yield Row(path, dict(allow_plaintext_backup="true"), changed | {"data.allow_plaintext_backup": why.NO_EXPORT})


def rows_while_shared() -> Iterator[Row]:
    refused = {"200 -> 400": why.SHARED}
    yield Row("keys/split-1", {}, refused)
    yield Row("encrypt/split-2", dict(plaintext=CARD), refused)
    yield Row("keys/split-3", dict(exportable=True), refused)
    yield Row("keys/configured/rotate", {}, refused)
    yield Row("keys/configured/config", dict(auto_rotate_period="720h"), refused)


def rows_for_deletion() -> Iterator[Row]:
    yield Row("keys/deleted", None, {}, "DELETE")
    yield Row("keys/absent", None, {}, "DELETE")
    yield Row("keys/deleted/config", dict(deletion_allowed=True), described("deleted"))
    yield Row("decrypt/deleted", dict(ciphertext=stored("deleted")))
    yield Row("keys/deleted", None, {}, "DELETE")

    yield Row("keys/deleted", method="GET")
    yield Row("decrypt/deleted", dict(ciphertext="vault:v1:" + CARD * 3))
    yield Row("keys/deleted", {}, {"200 -> 400": why.NAME_STAYS})


def rows_for_rotation() -> Iterator[Row]:
    for key in "rotated", "ed25519-rotated":
        yield Row(f"keys/{key}/rotate", None, described(key))
    yield Row("keys/rotated/rotate", dict(colour="red"), described("rotated"), "PUT")
    yield Row("keys/absent/rotate", {})
    yield Row("decrypt/rotated", dict(ciphertext=stored("rotated")))

    for period in "720h", 86400, "30d", 0:
        yield Row("keys/rotated/config", dict(auto_rotate_period=period), described("rotated"))
    yield Row("keys/rotated/config", dict(auto_rotate_period="1h"), {"200 -> 400": why.LIMIT})
    yield Row("keys/ed25519-rotated/config", dict(auto_rotate_period="720h"), {"200 -> 400": why.LIMIT})


def rows_for_new_keys() -> Iterator[Row]:
    for kind, options in (CIPHERS | SIGNERS | dict(hmac=dict(type="hmac", key_size=32))).items():
        key = f"new-{kind}"
        yield Row(f"keys/{key}", options, described(key))
        yield Row(f"keys/{key}/rotate", {}, described(key))

        if kind in CIPHERS:
            yield from rows_for_cipher(key)
        if kind in SIGNERS:
            yield Row(f"sign/{key}", dict(input=CARD, hash_algorithm="sha2-384", signature_algorithm="pkcs1v15"))
            yield Row(f"verify/{key}", dict(input=CARD, signature=signature(key)))
        else:
            yield Row(f"hmac/{key}", dict(input=CARD, algorithm="sha2-384", hash_algorithm="sha2-512"))
            yield Row(f"verify/{key}", dict(input=CARD, hmac=mac(key)))
    yield Row("sign/new-rsa-sign", dict(input=CARD), {"data.signature": why.NOT_IMPORTED})

    for key, fields in {
        "new-upserted": {},
        "new-upserted-chacha": dict(type="chacha20-poly1305"),
        "new-upserted-derived": dict(context=CONTEXT),
        "new-upserted-convergent": dict(context=CONTEXT, convergent_encryption=True),
        "new-upserted-batch": dict(context=CONTEXT, batch_input=[dict(plaintext=CARD)]),
    }.items():
        yield Row(f"encrypt/{key}", dict(fields, plaintext=CARD))
        yield Row(f"keys/{key}", None, described(key), "GET")

    for body in {}, dict(plaintext=CARD, type="ed25519"), dict(plaintext=CARD, type="x"), dict(plaintext=CARD, convergent_encryption=True):
        yield Row("encrypt/new-refused", body)
    for body in dict(type="x"), dict(convergent_encryption=True), dict(key_size=32), dict(type="hmac", key_size=16), dict(auto_rotate_period=60):
        yield Row("keys/new-refused", body)
    yield Row("keys/new-refused", dict(type="ecdsa-p256", derived=True), NOT_500)
    yield Row("keys/new-refused", method="GET")

    for number, body in enumerate([dict(type="xchacha20-poly1305"), dict(type="ed25519", derived=True), dict(type="hmac", key_size=64)]):
        yield Row(f"keys/new-lacking-{number}", body, {"200 -> 400": why.KEY_TYPES})
    yield Row("keys/new-exportable", dict(exportable=True), described("new-exportable") | {"data.exportable": why.NO_EXPORT})
    yield Row("keys/new-" + "x" * 125, {}, {"200 -> 400": why.LIMIT})


ROWS = [*rows_for_reading(), *rows_for_export(), *rows_for_existing_keys(), *rows_for_config(), *rows_while_shared()]
CHANGES = [*rows_for_deletion(), *rows_for_rotation(), *rows_for_new_keys()]
