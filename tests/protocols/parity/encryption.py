"""The rows for `encrypt`, `decrypt`, `rewrap`, `datakey` and `random`."""

import base64
from collections.abc import Iterator

from claviger_tests.encoding import b64
from parity import reasons as why
from parity.imported import AAD, CARD, CIPHERS, CONTEXT, context_for
from parity.table import Row, Stored

ACCEPTED = {"400 -> 200": why.LENIENT}
NOT_500 = {"500 -> 400": why.CALLERS_FAULT}
BY_ITEM = dict.fromkeys(["errors", "data", "auth", "lease_*", "renewable", "wrap_info"], why.ONLY_THAT_ITEM)
NONCE = b64(bytes(12))
MEBIBYTE = b64(bytes(range(256)) * 4096)


def stored(key: str, edit=str, **fields: object) -> Stored:
    """By version 1, unless `fields` name another."""
    return Stored(f"encrypt/{key}", edit, **dict(plaintext=CARD, key_version=1) | context_for(key) | fields)


def with_prefix(prefix: str):
    return lambda ciphertext: prefix + ciphertext.split(":")[2]


def rows_for_cipher(key: str) -> Iterator[Row]:
    context = context_for(key)
    plain = dict(context, plaintext=CARD)
    sealed = dict(context, ciphertext=stored(key))
    damaged = dict(context, ciphertext=stored(key, lambda text: text[:9] + text[13:17] + text[13:]))

    for route, body in ("encrypt", plain), ("decrypt", sealed), ("rewrap", sealed), ("datakey/plaintext", context), ("datakey/wrapped", context):
        path = f"{route}/{key}"
        yield Row(path, body)
        yield Row(path, dict(body, key_version=1))
        yield Row(path, dict(body, key_version=3))
        yield Row(path, dict(body, context=AAD))
        yield Row(path, dict(body, context=""))
        yield Row(path, dict(body, nonce=NONCE))

    yield Row(f"encrypt/{key}", dict(plain, plaintext=""))
    yield Row(f"encrypt/{key}", dict(batch_input=[dict(plain, reference="a"), dict(plain, key_version=1)]))
    yield Row(f"encrypt/{key}", dict(batch_input=[plain, dict(plain, plaintext="!", reference="b")]))

    is_rsa = "rsa" in key
    items = [sealed, dict(damaged, reference="b"), dict(sealed, key_version=1)]
    yield Row(f"rewrap/{key}", dict(batch_input=items), {"500 -> 200": why.ONLY_THAT_ITEM} if is_rsa else {})
    yield Row(f"decrypt/{key}", dict(batch_input=items), NOT_500 if is_rsa else {})
    yield Row(f"decrypt/{key}", damaged, NOT_500 if is_rsa else {})


def rows_for_associated_data(key: str) -> Iterator[Row]:
    context = context_for(key)
    refused = {"200 -> 400": why.FORGERIES} if "convergent" in key else {}
    bound = dict(context, ciphertext=stored(key, associated_data=AAD))

    yield Row(f"encrypt/{key}", dict(context, plaintext=CARD, associated_data=AAD), refused)
    yield Row(f"datakey/plaintext/{key}", dict(context, associated_data=AAD), refused)
    for associated_data in AAD, CONTEXT, "":
        yield Row(f"decrypt/{key}", dict(bound, associated_data=associated_data))
    yield Row(f"rewrap/{key}", bound)


def rows_for_values() -> Iterator[Row]:
    """Each field with values that are empty, of another type, or in another kind of base64."""
    wrapped_lines = base64.encodebytes(bytes(100)).decode()
    texts = "", "!", "aGl=", "aGk=\n", "aGk=\r\n", wrapped_lines, " aGk=", "aG k=", "-_-_", "====", "aGk==", "é", None, 1234, 12, True, 1.5, ["aGk="], {"a": 1}
    for text in texts:
        yield Row("encrypt/aes", dict(plaintext=text))
        yield Row("encrypt/aes-convergent", dict(plaintext=CARD, context=text))
    for text in "", None, 1234, ["aGk="]:
        yield Row("encrypt/aes", dict(plaintext=CARD, associated_data=text))
    for text in "aGk", "aGk=aGk=":
        yield Row("encrypt/aes", dict(plaintext=text), ACCEPTED)
        yield Row("encrypt/aes-derived", dict(plaintext=CARD, context=text), ACCEPTED)
    yield Row("encrypt/aes", dict(plaintext=CARD, context="!"), ACCEPTED)
    yield Row("encrypt/aes", dict(plaintext=CARD, associated_data="!"), NOT_500)
    yield Row("decrypt/aes-derived", dict(ciphertext=stored("aes-derived", context=1234), context=1234))

    for version in 0, 2, "1", "", None, False, -1, "x", 1.5, 2**40, [1]:
        yield Row("encrypt/aes", dict(plaintext=CARD, key_version=version))
    yield Row("encrypt/aes", dict(plaintext=CARD, key_version=True), {"200 -> 400": why.JSON_ONLY})
    yield Row("decrypt/aes", dict(ciphertext=stored("aes"), key_version="x"))

    for bits in 128, 256, 512, "512", None, "", 0, 192, -1, "x":
        yield Row("datakey/plaintext/aes", dict(bits=bits), ACCEPTED if bits in (None, "") else {})

    ignored = dict(colour="red"), dict(name="other"), dict(type="ed25519"), dict(convergent_encryption=True), dict(reference="a")
    for fields in *ignored, dict(nonce="!"), dict(padding_scheme="pkcs1v15"), dict(partial_failure_response_code=207), dict(batch_input=None):
        yield Row("encrypt/aes", dict(fields, plaintext=CARD))
        yield Row("decrypt/aes", dict(fields, ciphertext=stored("aes")))
        yield Row("rewrap/aes", dict(fields, ciphertext=stored("aes")))
        yield Row("datakey/wrapped/aes", fields)


def rows_for_ciphertexts() -> Iterator[Row]:
    for route in "decrypt", "rewrap":
        for prefix in "vault:v0:", "vault:v01:", "vault:v+1:", "vault:v2:", "vault:v3:", "vault:v-1:", "vault:v:", "vault:1:", "Vault:v1:", " vault:v1:", "":
            yield Row(f"{route}/aes", dict(ciphertext=stored("aes", with_prefix(prefix))))
        for text in "", None, 1234, "vault:v1", "vault:v1:", "vault:v1:!", "vault:v1:AAAA", f"vault:v1:{NONCE}", ["a"]:
            yield Row(f"{route}/aes", dict(ciphertext=text))

        yield Row(f"{route}/aes", dict(ciphertext=stored("aes", lambda text: text + "\n")))
        yield Row(f"{route}/aes", dict(ciphertext=stored("aes", lambda text: text.rstrip("="))), ACCEPTED)
        yield Row(f"{route}/aes", dict(ciphertext=stored("chacha")))
        yield Row(f"{route}/aes-retired", dict(ciphertext=stored("aes")))
        yield Row(f"{route}/aes-retired", dict(ciphertext=stored("aes-retired", key_version=3)))

    for version in range(6):
        yield Row("encrypt/aes-retired", dict(plaintext=CARD, key_version=version))
        yield Row("datakey/wrapped/aes-retired", dict(key_version=version))
        yield Row("rewrap/aes-retired", dict(ciphertext=stored("aes-retired", key_version=3), key_version=version))

    yield Row("rewrap/aes", dict(ciphertext=stored("aes", associated_data=AAD), associated_data=AAD), ACCEPTED)
    yield Row("rewrap/aes", dict(ciphertext=stored("aes"), associated_data=AAD), {"200 -> 400": why.AMBIGUOUS})


def rows_for_batches() -> Iterator[Row]:
    for route, good in ("encrypt", dict(plaintext=CARD)), ("decrypt", dict(ciphertext=stored("aes"))), ("rewrap", dict(ciphertext=stored("aes"))):
        path = f"{route}/aes"
        [name] = good
        bad = {name: "!", "reference": "bad"}

        yield Row(path, dict(batch_input=[]))
        yield Row(path, dict(batch_input=[bad, bad]))
        yield Row(path, dict(batch_input=[good, {name: ""}]))
        yield Row(path, dict(batch_input=[good, dict(good, key_version=9)]))
        yield Row(path, dict(batch_input=[dict(good, nonce=NONCE, colour="red", reference=None, context=None)]))
        yield Row(path, dict(batch_input=[bad], partial_failure_response_code=207))
        for beside in dict(context=CONTEXT), dict(associated_data=AAD), dict(key_version=1), dict(nonce=NONCE), {name: "!"}:
            yield Row(path, dict(beside, batch_input=[good]))

        for code in 200, "207", 400, 599, 0, 600, None:
            is_honored = route == "rewrap" and code not in (200, 0, 600, None)
            yield Row(path, dict(batch_input=[good, bad], partial_failure_response_code=code), {f"200 -> {code}": why.LENIENT} if is_honored else {})

        for malformed in "x", {}, [1], [good, "x"], [dict(good, reference=[1])]:
            yield Row(path, dict(batch_input=malformed), NOT_500)
        alone = {f"500 -> {200 if route == 'rewrap' else 400}": why.ONLY_THAT_ITEM}
        yield Row(path, dict(batch_input=[good, {name: True}]), alone)
        for item in {}, dict(good, reference=1):
            yield Row(path, dict(batch_input=[good, item]), {} if route == "rewrap" else NOT_500)
        yield Row(path, dict(batch_input=[good, dict(good, key_version="x")]), {"500 -> 200": why.LENIENT} if route == "decrypt" else alone)
        yield Row(path, dict(batch_input=[good, dict(good, context=CONTEXT)]), ACCEPTED)

    derived = dict(plaintext=CARD, context=CONTEXT)
    yield Row("encrypt/aes-derived", dict(context=CONTEXT, batch_input=[dict(plaintext=CARD)]))
    yield Row("encrypt/aes-derived", dict(batch_input=[derived, dict(plaintext=CARD)]), BY_ITEM)
    yield Row("rewrap/aes-derived", dict(batch_input=[dict(ciphertext=stored("aes-derived", context=1234), context=1234)]))
    yield Row("encrypt/aes-convergent", dict(key_version=1, batch_input=[derived]))
    yield Row("encrypt/aes", dict(batch_input=[dict(plaintext=CARD, key_version="1")]), {"500 -> 200": why.LENIENT})


def rows_for_sizes() -> Iterator[Row]:
    for key in "aes", "chacha-convergent":
        context = context_for(key)
        longest = dict(context, ciphertext=stored(key, plaintext=MEBIBYTE))
        yield Row(f"encrypt/{key}", dict(context, plaintext=MEBIBYTE))
        yield Row(f"decrypt/{key}", longest)
        yield Row(f"rewrap/{key}", longest)

    too_long = b64(bytes((1 << 20) + 200))
    yield Row("decrypt/aes", dict(batch_input=[dict(ciphertext=stored("aes", plaintext=MEBIBYTE))] * 2))
    yield Row("encrypt/aes", dict(plaintext=too_long), {"200 -> 400": why.LIMIT})
    yield Row("decrypt/aes", dict(ciphertext=stored("aes", plaintext=too_long)), {"200 -> 400": why.LIMIT})
    yield Row("encrypt/aes", dict(plaintext=MEBIBYTE * 3), {"400 -> 413": why.LIMIT})
    yield Row("encrypt/aes-derived", dict(plaintext=CARD, context=b64(bytes(7000))), {"200 -> 400": why.LIMIT})

    yield Row("encrypt/aes-convergent", dict(batch_input=[dict(plaintext=b64(b"%d" % n), context=CONTEXT) for n in range(220)]))
    yield Row("decrypt/aes", dict(batch_input=[dict(ciphertext=stored("aes"))] * 1100), {"400 -> 200": why.LONG_BATCHES})


def rows_for_other_keys() -> Iterator[Row]:
    rsa = dict(ciphertext=stored("rsa-decrypt"))
    for route, body in ("encrypt", dict(plaintext=CARD)), ("decrypt", rsa), ("rewrap", rsa), ("datakey/plaintext", {}):
        yield Row(f"{route}/rsa-decrypt", dict(body, padding_scheme="oaep"))
        yield Row(f"{route}/rsa-decrypt", dict(body, padding_scheme="pkcs1v15"), {"200 -> 400": why.PADDING})
        yield Row(f"{route}/rsa-decrypt", dict(body, associated_data=AAD), {"200 -> 400": why.AMBIGUOUS} if route == "rewrap" else {})
        for key in "ed25519", "ecdsa-p256", "hmac":
            yield Row(f"{route}/{key}", body)
        if route != "encrypt":
            yield Row(f"{route}/absent", body)

    yield Row("encrypt/rsa-decrypt", dict(padding_scheme="pkcs1v15", batch_input=[dict(plaintext=CARD)]), {"200 -> 400": why.PADDING})
    yield Row("rewrap/rsa-decrypt", dict(rsa, encrypt_padding_scheme="pkcs1v15"), {"200 -> 400": why.PADDING})
    yield Row("encrypt/rsa-decrypt", dict(plaintext=b64(bytes(191))), NOT_500)
    yield Row("encrypt/rsa-sign", dict(plaintext=CARD), {"200 -> 400": why.ONE_USE})
    yield Row("rewrap/ed25519", dict(batch_input=[rsa]), {"200 -> 400": why.WHOLE_KEY})
    yield Row("rewrap/absent", dict(batch_input=[rsa]), dict.fromkeys(BY_ITEM.keys() - {"errors"}, why.NOT_IMPORTED))


def rows_for_http() -> Iterator[Row]:
    plain = dict(plaintext=CARD)
    for path in "encrypt/aes", "decrypt/aes", "rewrap/aes", "datakey/wrapped/aes", "random":
        for method in "PUT", "GET", "DELETE", "LIST", "PATCH":
            yield Row(path, {} if method in ("PUT", "PATCH") else None, method=method, headers={"Content-Type": "application/merge-patch+json"})

    for body in b"", b"null", b"[]", b"{", b'"text"', b"plaintext=aGk=", b'{"plaintext": "", "plaintext": "aGk="}', b'{"Plaintext": "aGk="}':
        yield Row("encrypt/aes", body)
    yield Row("encrypt/aes", b"plaintext=aGk%3D", {"200 -> 400": why.JSON_ONLY}, headers={"Content-Type": "application/x-www-form-urlencoded"})
    yield Row("encrypt/aes", plain, headers={"Content-Type": "application/x-www-form-urlencoded"})
    yield Row("encrypt/aes", plain, headers={"X-Vault-Token": "wrong"})
    yield Row("encrypt/aes", plain, headers={"X-Vault-Token": None})
    yield Row("encrypt/aes", plain, {"200 -> 400": why.PATHS}, headers={"X-Vault-Wrap-TTL": "60"})
    yield Row("encrypt/aes?key_version=1", plain)
    yield Row("encrypt/aes/more", plain)
    yield Row("encrypt", plain)
    yield Row("datakey/other/aes", {}, {"400 -> 404": why.NOT_IMPORTED})


def rows_for_random() -> Iterator[Row]:
    for path in "", "/16", "/platform", "/all/16", "/seal", "/seal/16", "/other", "/other/16", "/0", "/131072", "/131073", "/platform/x":
        yield Row(f"random{path}", {})
    for body in dict(bytes=16), dict(bytes="16"), dict(bytes=0), dict(bytes=-1), dict(bytes="x"), dict(source="seal"), dict(source="other"):
        yield Row("random", body)
    for text in "hex", "base64", "HEX", 1:
        yield Row("random/16", dict(format=text, bytes=20))


ROWS = [
    *(row for key in [*CIPHERS, "rsa-decrypt"] for row in rows_for_cipher(key)),
    *(row for key in CIPHERS for row in rows_for_associated_data(key)),
    *rows_for_values(),
    *rows_for_ciphertexts(),
    *rows_for_batches(),
    *rows_for_sizes(),
    *rows_for_other_keys(),
    *rows_for_http(),
    *rows_for_random(),
]
