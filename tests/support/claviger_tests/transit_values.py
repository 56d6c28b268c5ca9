"""Every type of Transit key, and the values that a server makes with them. Another server must accept these values."""

import re

from claviger_tests.encoding import b64
from claviger_tests.openbao import Transit

CARD, CONTEXT, AAD = b64(b"4111111111111111"), b64(b"customer 7"), b64(b"orders.card")
MODES: dict[str, dict] = dict(plain={}, derived=dict(derived=True), convergent=dict(derived=True, convergent_encryption=True))
CIPHERS = {f"{cipher}-{mode}": dict(type=cipher, **MODES[mode]) for cipher in ("aes128-gcm96", "aes256-gcm96", "chacha20-poly1305") for mode in MODES}
MACS = {f"hmac-{size}": dict(type="hmac", key_size=size) for size in (32, 512)}
RSA_SIGNERS, RSA_CIPHERS = ({f"{use}-{bits}": dict(type=f"rsa-{bits}") for bits in (2048, 3072, 4096)} for use in ("sign", "decrypt"))
SIGNERS = {name: dict(type=name) for name in ("ed25519", "ecdsa-p256", "ecdsa-p384", "ecdsa-p521")} | RSA_SIGNERS
KEY_OPTIONS: dict[str, dict] = CIPHERS | MACS | RSA_CIPHERS | SIGNERS | dict(orders={})
HASHES = "sha2-256", "sha2-384", "sha2-512"


def list_versions(name: str) -> list[int]:
    """Most keys also have a trimmed version 1 and a retired version 2. Long RSA keys are too slow for that."""
    return [1] if re.search("3072|4096|orders", name) else [3, 4]


def make_values(server: Transit, name: str, version: int, has_associated_data: bool = True) -> list[tuple[str, dict, dict]]:
    """Everything that the key can make. Each value comes as the path and the request that check it, and the expected answer."""
    values: list[tuple[str, dict, dict]] = []
    context = dict(context=CONTEXT) if KEY_OPTIONS[name].get("derived") else {}
    if name not in MACS and name not in SIGNERS:
        has_aad = has_associated_data and name in CIPHERS and "convergent" not in name
        for fields in [context, context | dict(associated_data=AAD)][: 1 + has_aad]:
            for plaintext in CARD, "":
                ciphertext = server.post(f"encrypt/{name}", plaintext=plaintext, key_version=version, **fields)["ciphertext"]
                assert ciphertext.startswith(f"vault:v{version}:")
                values.append(("decrypt", fields | dict(ciphertext=ciphertext), dict(plaintext=plaintext)))
        data_key = server.post(f"datakey/plaintext/{name}", **context)
        values.append(("decrypt", context | dict(ciphertext=data_key["ciphertext"]), dict(plaintext=data_key["plaintext"])))

    for fields in (dict(input=CARD, algorithm=hash) for hash in HASHES if name in CIPHERS | MACS):
        mac = server.post(f"hmac/{name}", key_version=version, **fields)["hmac"]
        values += [("verify", fields | dict(hmac=mac), dict(valid=True)), ("verify", fields | dict(hmac=mac, input=AAD), dict(valid=False))]

    choices = [dict(signature_algorithm=padding) for padding in ("pss", "pkcs1v15")] if name in RSA_SIGNERS else [{}, dict(marshaling_algorithm="jws")]
    for fields in (dict(input=CARD, hash_algorithm=hash, **choice) for hash in HASHES for choice in choices if name in SIGNERS):
        signature = server.post(f"sign/{name}", key_version=version, **fields)["signature"]
        values.append(("verify", fields | dict(signature=signature), dict(valid=True)))
    return values


def check_values(server: Transit, name: str, values: list[tuple[str, dict, dict]]) -> None:
    assert values
    for path, fields, expected in values:
        assert expected.items() <= server.post(f"{path}/{name}", **fields).items(), (name, fields)
