"""The keys that the table's rows use: one of each kind that can be imported, and some that rows change."""

from claviger_tests.encoding import b64
from claviger_tests.openbao import Transit

CARD = b64(b"4111111111111111")
CONTEXT = b64(b"customer 7")
AAD = b64(b"orders.card")

DERIVED = dict(derived=True)
CONVERGENT = dict(derived=True, convergent_encryption=True)
CIPHERS = {
    f"{name}{suffix}": dict(type=key_type, **mode)
    for name, key_type in dict(aes="aes256-gcm96", aes128="aes128-gcm96", chacha="chacha20-poly1305").items()
    for suffix, mode in {"": {}, "-derived": DERIVED, "-convergent": CONVERGENT}.items()
}
SIGNERS = {name: dict(type=name) for name in ("ed25519", "ecdsa-p256", "ecdsa-p384", "ecdsa-p521")} | {"rsa-sign": dict(type="rsa-2048")}
KINDS: dict[str, dict] = CIPHERS | SIGNERS | {"hmac": dict(type="hmac", key_size=64), "rsa-decrypt": dict(type="rsa-2048")}

# These have version 1 retired, version 2 only for decryption and verification, and versions 3 and 4 for everything.
RETIRED = {"aes-retired": {}, "ed25519-retired": dict(type="ed25519")}
CHANGED = {"configured": {}, "deleted": {}, "rotated": {}, "ed25519-rotated": dict(type="ed25519")}


def create_keys(source: Transit) -> None:
    for name, options in (KINDS | CHANGED).items():
        source.create(name, 2, **options)

    for name, options in RETIRED.items():
        source.create(name, 4, **options)
        source.post(f"keys/{name}/config", min_decryption_version=2, min_encryption_version=3)


def context_for(key: str) -> dict:
    return dict(context=CONTEXT) if "derived" in key or "convergent" in key else {}
