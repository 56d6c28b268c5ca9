"""Converts keys that read.py has opened into the input of `restore` in the Transit engine of OpenBao or Vault.

Restore into a new mount. A snapshot lacks the old server's retired versions and the HMAC keys of its asymmetric keys, so a
restore over the old key would destroy them.
"""

import base64
import json
import os
import sys
from collections.abc import Callable
from datetime import datetime, timezone
from typing import Any

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

Json = dict[str, Any]

# Transit's numbers for its key types, by our algorithm (section 8 of docs/formats.md).
AES_256, ED25519, CHACHA20, AES_128, HMAC = 0, 2, 5, 8, 10
# The one number in which the servers differ. Neither checks it on a restore.
HMAC_TYPES = {"openbao": HMAC, "vault": 11}
CIPHERS = {38 + 3 * row + mode: (cipher, mode) for row, cipher in enumerate([AES_128, AES_256, CHACHA20]) for mode in range(3)}
CURVES = {6: (1, ec.SECP256R1()), 7: (6, ec.SECP384R1()), 36: (7, ec.SECP521R1())}
RSA = {first + size: number for first in (19, 30, 33) for size, number in enumerate([3, 9, 4])}
TYPES = {5: ED25519, 47: HMAC} | RSA | {algorithm: row[0] for algorithm, row in (CIPHERS | CURVES).items()}
DERIVED, CONVERGENT = 1, 2
HKDF_SHA256 = 1
ENABLED, SCHEDULED_FOR_DESTRUCTION = 1, 3
# The algorithm of the key that `claviger key import-transit` adds to a tenant. It protects no stored data.
WRAPPING = 29
# The origins of versions whose secret is in the snapshot.
GENERATED, IMPORTED = 1, 2


class CannotGoBack(SystemExit):
    """Ends the script with its message, unless other keys can still be converted."""


def encode(data: bytes) -> str:
    return base64.b64encode(data).decode()


def warn(key: Json, text: str) -> None:
    print(f"{key['name']}: {text}", file=sys.stderr)


def describe_secret(algorithm: int, secret: bytes) -> Json:
    if algorithm in CIPHERS:
        version = 3 if CIPHERS[algorithm][1] == CONVERGENT else 0
        return {"key": encode(secret[:-32]), "hmac_key": encode(secret[-32:]), "convergent_version": version}
    if TYPES[algorithm] == HMAC:
        return {"key": encode(secret), "hmac_key": encode(secret)}

    # The HMAC keys of asymmetric keys were not imported.
    entry: Json = {"hmac_key": encode(os.urandom(32))}
    if TYPES[algorithm] == ED25519:
        public = ed25519.Ed25519PrivateKey.from_private_bytes(secret).public_key()
        raw = public.public_bytes(serialization.Encoding.Raw, serialization.PublicFormat.Raw)
        return entry | {"key": encode(secret + raw), "public_key": encode(raw)}

    if algorithm in CURVES:
        scalar = int.from_bytes(secret, "big")
        point = ec.derive_private_key(scalar, CURVES[algorithm][1]).public_key()
        pem = point.public_bytes(serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo).decode()
        return entry | {"ec_d": scalar, "ec_x": point.public_numbers().x, "ec_y": point.public_numbers().y, "public_key": pem}

    private = serialization.load_der_private_key(secret, None)
    assert isinstance(private, rsa.RSAPrivateKey)
    numbers = private.private_numbers()
    modulus = {"N": numbers.public_numbers.n, "E": numbers.public_numbers.e}
    return entry | {"rsa_key": modulus | {"D": numbers.d, "Primes": [numbers.p, numbers.q]}}


def read_versions(key: Json, read_secret: Callable[[int, bytes], bytes]) -> dict[int, Json]:
    """Also the version above the primary one: it may have encrypted since the snapshot was made."""
    versions = {}
    for number, material, created_ms in key["versions"]:
        if key["states"][number] != ENABLED:
            warn(key, f"version {number} is left out, because it is not enabled")
            continue

        created = datetime.fromtimestamp(created_ms // 1000, timezone.utc)
        times = {"time": created.isoformat(), "creation_time": created_ms // 1000}
        versions[number] = describe_secret(key["algorithm"], read_secret(number, material)) | times
    return versions


def build_backup(key: Json, read_secret: Callable[[int, bytes], bytes], server: str | None = None) -> str:
    if key["algorithm"] not in TYPES or not set(key["origins"].values()) <= {GENERATED, IMPORTED}:
        raise CannotGoBack(f"{key['name']} has a format that Transit cannot read, or is in an HSM; re-encrypt its data instead")
    if key["state"] != ENABLED:
        raise CannotGoBack(f"{key['name']} is disabled; enable it, and save another snapshot")

    key_type = TYPES[key["algorithm"]]
    if key_type == HMAC and not server:
        raise CannotGoBack(f"{key['name']} is an HMAC key, whose type the servers number differently; add --server openbao or --server vault")
    if key_type != HMAC and key["algorithm"] not in CIPHERS and IMPORTED in key["origins"].values():
        warn(key, "it gets new HMAC keys, so its earlier HMACs verify only in the old mount")

    versions = read_versions(key, read_secret)
    usable = [number for number in versions if number >= key["min_decrypt"]]
    if not usable:
        raise CannotGoBack(f"{key['name']} has no enabled version; enable one, and save another snapshot")

    # The archive is a list without gaps, and each gap that a recovery leaves would add megabytes to it. So it holds only the
    # last run of numbers. Earlier versions still decrypt, because they are in `keys`.
    latest = archive_start = usable[-1]
    while archive_start - 1 in versions:
        archive_start -= 1
    if archive_start > usable[0]:
        warn(key, f"its versions have a gap, so the server changes no setting until min_decryption_version is {archive_start}")

    # The list of a key that was never trimmed starts with an empty version 0.
    min_available = archive_start if archive_start > 1 else 0
    archive = [versions.get(number, {}) for number in range(min_available, latest + 1)]

    min_encryption = int(key["labels"].get("transit-min-encryption-version", 0))
    if min_encryption or min_available:
        min_encryption = min(max(min_encryption, usable[0]), latest)

    mode = CIPHERS.get(key["algorithm"], (None, 0))[1]
    policy = {
        "name": key["key"], "type": HMAC_TYPES[server or ""] if key_type == HMAC else key_type,
        "keys": {number: versions[number] for number in usable},
        "key_size": int(key["labels"].get("transit-key-size", 32)) if key_type == HMAC else 0,
        "derived": mode >= DERIVED, "kdf": HKDF_SHA256 if mode else 0,
        "convergent_encryption": mode == CONVERGENT, "convergent_version": -1 if mode == CONVERGENT else 0,
        "latest_version": latest, "archive_version": latest,
        "min_available_version": min_available, "archive_min_version": min_available,
        "min_decryption_version": usable[0], "min_encryption_version": min_encryption,
        "deletion_allowed": not key["protected"],
    }  # fmt: skip
    return encode(json.dumps({"policy": policy, "archived_keys": {"keys": archive}}).encode())


def print_backups(keys: list[Json], build: Callable[[Json], str]) -> None:
    """Prints a line `KEY BACKUP` for each key. Exits 1 at the end if a key that is still in use cannot go back."""
    left_behind = 0
    for key in sorted(keys, key=lambda key: key["name"]):
        if key["algorithm"] == WRAPPING:
            continue
        if min(key["states"].values()) >= SCHEDULED_FOR_DESTRUCTION:
            warn(key, "it is left out, because it was deleted")
            continue

        try:
            print(key["key"], build(key))
        except CannotGoBack as reason:
            print(reason, file=sys.stderr)
            left_behind += 1

    if left_behind:
        sys.exit(f"{left_behind} of the tenant's keys cannot go back; see the lines above")
