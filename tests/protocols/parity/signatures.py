"""The rows for `sign`, `hmac` and `verify`."""

import hashlib
from collections.abc import Iterator

from claviger_tests.encoding import b64
from parity import reasons as why
from parity.encryption import ACCEPTED, MEBIBYTE, NOT_500, with_prefix
from parity.imported import AAD, CARD, CIPHERS, CONTEXT, SIGNERS
from parity.table import Row, Stored

HASHES = "sha2-256", "sha2-384", "sha2-512"
OTHER_HASHES = "sha1", "sha2-224", "sha3-256"
NO_SUCH_HASH = {"200 -> 400": why.HASHES}


def mac(key: str, edit=str, **fields: object) -> Stored:
    return Stored(f"hmac/{key}", edit, **dict(input=CARD) | fields)


def signature(key: str, edit=str, **fields: object) -> Stored:
    return Stored(f"sign/{key}", edit, **dict(input=CARD) | fields)


def digest(name: str) -> str:
    return b64(hashlib.new(name, b"text").digest())


def rows_for_mac_key(key: str) -> Iterator[Row]:
    for fields in {}, dict(key_version=1), dict(key_version=3), dict(context=CONTEXT), dict(algorithm="sha2-384"), dict(hash_algorithm="sha2-512"):
        yield Row(f"hmac/{key}", dict(fields, input=CARD))
    yield Row(f"hmac/{key}", dict(batch_input=[dict(input=CARD, reference="a"), dict(input="!", reference="b"), {}]))

    for text in CARD, AAD:
        yield Row(f"verify/{key}", dict(input=text, hmac=mac(key, key_version=1)))
    yield Row(f"sign/{key}", dict(input=CARD))
    yield Row(f"verify/{key}", dict(input=CARD, signature=mac(key)))


def rows_for_mac_options() -> Iterator[Row]:
    for name in HASHES:
        made = dict(input=CARD, hmac=mac("hmac", algorithm=name))
        yield Row(f"hmac/hmac/{name}", dict(input=CARD, algorithm="sha2-384", hash_algorithm="sha2-512"))
        yield Row("hmac/hmac", dict(input=CARD, algorithm=name, hash_algorithm="sha2-384"))
        yield Row(f"verify/hmac/{name}", dict(made, algorithm="sha2-384"))
        yield Row("verify/hmac", made)
        yield Row("verify/hmac", dict(made, algorithm=name))
        yield Row("verify/hmac", dict(made, hash_algorithm=name))

    # What `hmac` answers to a request with only `hash_algorithm`.
    yield Row("verify/hmac", dict(input=CARD, hmac=mac("hmac"), hash_algorithm="sha2-512"), {"data.valid": why.OLD_HASH})
    for name in OTHER_HASHES:
        yield Row("hmac/hmac", dict(input=CARD, algorithm=name), NO_SUCH_HASH)
        yield Row("hmac/hmac", dict(input=CARD, hash_algorithm=name))
    for name in "md5", "SHA2-256", 256:
        yield Row("hmac/hmac", dict(input=CARD, algorithm=name))
        yield Row("hmac/hmac", dict(batch_input=[dict(input=CARD)], algorithm=name))
        yield Row("verify/hmac", dict(input=CARD, hmac=mac("hmac"), algorithm=name))
    yield Row("hmac/hmac", dict(input=CARD, algorithm=""), ACCEPTED)

    for fields in dict(prehashed=True), dict(marshaling_algorithm="jws"), dict(signature_algorithm="x"), dict(colour="red"), dict(key_version=1):
        yield Row("hmac/hmac", dict(fields, input=CARD))
        yield Row("verify/hmac", dict(fields, input=CARD, hmac=mac("hmac")))
    for key in SIGNERS:
        yield Row(f"hmac/{key}", dict(input=CARD), {"200 -> 400": why.ONE_USE})


def rows_for_signing_key(key: str) -> Iterator[Row]:
    choices = [{}, dict(marshaling_algorithm="jws"), dict(signature_algorithm="pkcs1v15"), dict(salt_length="hash"), dict(context=CONTEXT)]
    choices += [dict(hash_algorithm=name) for name in HASHES] + [dict(algorithm="sha2-512"), dict(key_version=1)]
    choices += [dict(prehashed=True, input=digest("sha256")), dict(prehashed="true", input=digest("sha512"), hash_algorithm="sha2-512")]
    for fields in choices:
        request = dict(input=CARD) | fields
        yield Row(f"sign/{key}", request)
        yield Row(f"verify/{key}", dict(request, signature=signature(key, **fields)))

    signed = dict(input=CARD, signature=signature(key))
    yield Row(f"sign/{key}/sha2-384", dict(input=CARD, hash_algorithm="sha2-512"))
    yield Row(f"verify/{key}/sha2-384", signed)
    yield Row(f"verify/{key}", dict(signed, input=AAD))
    yield Row(f"verify/{key}", dict(signed, signature=signature(key, with_prefix("vault:v1:"))))
    yield Row(f"verify/{key}", dict(signed, signature="vault:v1:AAAA"), {"400 -> 200": why.INVALID} if "ecdsa" in key else {})
    yield Row(f"sign/{key}", dict(input=CARD, prehashed=True), NOT_500 if "rsa" in key else {})
    yield Row(f"sign/{key}", dict(input=CARD, key_version=3), NOT_500)

    is_ed25519 = key == "ed25519"
    for name in OTHER_HASHES:
        yield Row(f"sign/{key}", dict(input=CARD, hash_algorithm=name), {} if is_ed25519 else NO_SUCH_HASH)
    yield Row(f"sign/{key}", dict(input=digest("sha1"), prehashed=True, hash_algorithm="sha1"), NO_SUCH_HASH if "rsa" in key else {})
    yield Row(f"sign/{key}", dict(input=CARD, hash_algorithm="md5"), ACCEPTED if is_ed25519 else {})

    yield Row(f"sign/{key}", dict(batch_input=[dict(input=CARD, reference="a"), dict(input="!", reference="b"), {}]))
    yield Row(f"verify/{key}", dict(batch_input=[signed, dict(signed, input=AAD), dict(signed, signature="x", reference="c"), dict(signed, input="!")]))


def rows_for_signing_options() -> Iterator[Row]:
    for salt in "auto", "AUTO", "hash", 0, -1, 32, "32", 222, "x", -2:
        yield Row("sign/rsa-sign", dict(input=CARD, salt_length=salt))
        for made in "auto", "hash":
            yield Row("verify/rsa-sign", dict(input=CARD, signature=signature("rsa-sign", salt_length=made), salt_length=salt))
    yield Row("sign/rsa-sign", dict(input=CARD, salt_length=20), {"200 -> 400": why.SALTS})
    yield Row("verify/rsa-sign", dict(input=CARD, signature=signature("rsa-sign", salt_length=20)), {"data.valid": why.SALTS})
    yield Row("sign/rsa-sign", dict(input=CARD, salt_length=223), NOT_500)
    yield Row("sign/ecdsa-p256", dict(input=CARD, salt_length="x"), ACCEPTED)

    yield Row("sign/rsa-sign", dict(input=CARD, signature_algorithm=""))
    yield Row("sign/rsa-sign", dict(input=CARD, signature_algorithm="x"), NOT_500)
    yield Row("sign/rsa-sign", dict(batch_input=[dict(input=CARD)], signature_algorithm="x"), {"200 -> 400": why.WHOLE_KEY})
    yield Row("sign/rsa-sign", dict(input=CARD, hash_algorithm="none", prehashed=True, signature_algorithm="pkcs1v15"), NO_SUCH_HASH)
    yield Row("verify/rsa-sign", dict(input=CARD, signature=signature("rsa-sign", signature_algorithm="pkcs1v15")))
    yield Row("sign/rsa-decrypt", dict(input=CARD), {"200 -> 400": why.ONE_USE})

    for fields in dict(marshaling_algorithm="x"), dict(prehashed="x"), dict(signature_algorithm="x"), dict(colour="red"), dict(name="other"):
        yield Row("sign/ecdsa-p256", dict(fields, input=CARD))
    yield Row("sign/ecdsa-p256", dict(input=CARD, marshaling_algorithm=""), ACCEPTED)
    yield Row("sign/ecdsa-p256", dict(input=CARD, context="!"), ACCEPTED)


def rows_for_inputs() -> Iterator[Row]:
    for route, key, name, make in ("hmac", "aes", "hmac", mac), ("sign", "ed25519", "signature", signature):
        path = f"{route}/{key}"
        good = dict(input=CARD)
        made = dict(good, **{name: make(key)})

        for text in "", None, "!", "aGk=\n", "-_-_", 1234, ["aGk="], MEBIBYTE:
            yield Row(path, dict(input=text))
        yield Row(path, {})
        yield Row(path, dict(input="aGk"), ACCEPTED)
        yield Row(path, dict(input=b64(bytes((1 << 20) + 1))), {"200 -> 400": why.LIMIT})
        yield Row(f"{route}/absent", good)
        yield Row(f"{route}/absent", dict(batch_input=[good]))
        yield Row(f"{path}/sha2-256/more", good, {"400 -> 404": why.PATHS})
        for method in "PUT", "GET", "DELETE":
            yield Row(path, good if method == "PUT" else None, method=method)

        for version in -1, 0, 1, 2, "3", 4, 5, "x":
            is_usable = version in (0, "3", 4, "x")
            yield Row(f"{path}-retired", dict(good, key_version=version), {} if is_usable or route == "hmac" else NOT_500)
            if version != -1:
                yield Row(f"{path}-retired", dict(batch_input=[good], key_version=version))

        yield Row(path, dict(batch_input=[]))
        yield Row(path, dict(batch_input=[dict(input="!")]))
        yield Row(path, dict(batch_input=[dict(good, key_version="1", algorithm="sha2-512", context=CONTEXT)], input="!", context=CONTEXT))
        yield Row(path, dict(batch_input=[dict(input=b64(b"%d" % n)) for n in range(300)]))
        yield Row(path, dict(batch_input=[good] * 600), {"400 -> 200": why.LONG_BATCHES})
        yield Row(path, dict(batch_input=[good, dict(input="!")], partial_failure_response_code=207), {"200 -> 207": why.LENIENT})
        yield Row(path, dict(batch_input=[dict(good, reference=7), dict(input=1234), dict(input=None)]))
        yield Row(path, dict(batch_input=[None, good]))
        yield Row(path, dict(batch_input=[good, dict(input=[1])]), {"500 -> 200": why.ONLY_THAT_ITEM})
        yield Row(path, dict(batch_input="x"), NOT_500)

        path = f"verify/{key}"
        for prefix in "vault:v02:", "vault:v3:", "vault:v0:", "vault:v:", "Vault:v2:", "":
            yield Row(path, dict(good, **{name: make(key, with_prefix(prefix))}))
        for text in "", None, "vault:v2", "vault:v2:", "vault:v2:!", 1234:
            yield Row(path, dict(good, **{name: text}))
        yield Row(path, {name: make(key, input="")})
        yield Row(path, dict(good, **{name: make(key, lambda text: text.rstrip("="))}), ACCEPTED)
        yield Row(f"{path}-retired", dict(good, **{name: make(key, key_version=1)}))
        yield Row("verify/absent", made)
        yield Row(path, dict(batch_input=[made] * 150))
        yield Row(path, dict(batch_input=[made, {name: make(key)}, dict(good, **{name: make(key, with_prefix("vault:v3:"))})]))
        yield Row(path, dict(batch_input=[made, good]), {"400 -> 200": why.ONLY_THAT_ITEM})

    yield Row("verify/aes", dict(input=CARD))
    yield Row("verify/aes", dict(batch_input=[dict(input=AAD, hmac=mac("aes"))]), {"data.batch_results.0.valid": why.MORE_FIELDS})
    yield Row("verify/aes", dict(input=CARD, hmac=mac("aes"), signature=""), ACCEPTED)
    yield Row("verify/ed25519", dict(input=CARD, hmac=mac("aes"), signature=signature("ed25519")), {"200 -> 400": why.AMBIGUOUS})


ROWS = [
    *(row for key in [*CIPHERS, "hmac"] for row in rows_for_mac_key(key)),
    *rows_for_mac_options(),
    *(row for key in SIGNERS for row in rows_for_signing_key(key)),
    *rows_for_signing_options(),
    *rows_for_inputs(),
]
