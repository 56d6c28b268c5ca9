#!/usr/bin/env python3
"""Makes the known answers with which a node tests the algorithms of users' keys before it opens.

They come from OpenSSL 3.5 or later, through `cryptography` 48 or later; a node uses aws-lc and RustCrypto. OpenSSL has no X-Wing:
that answer comes from make.py, which checks itself against the draft's vector. Each run draws new keys.

    python3 -B docs/vectors/known_answers.py > node/core/src/selftest/known_answers.txt
"""

import os

from cryptography.hazmat.backends.openssl.backend import backend
from cryptography.hazmat.primitives import hashes, hmac, keywrap
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, mldsa, mlkem, padding, rsa, x25519
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM, ChaCha20Poly1305
from cryptography.hazmat.primitives.padding import PKCS7
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from make import check_xwing, hkdf_expand, mac, sha256, xwing_encapsulate, xwing_public

# Three AES blocks, so that CBC chains.
MESSAGE = b"Each algorithm must give its known answer first."
SHA256, SHA384, SHA512 = hashes.SHA256(), hashes.SHA384(), hashes.SHA512()
# A SubjectPublicKeyInfo with the OID 1.3.6.1.4.1.62253.25722, up to the key.
XWING_SPKI = bytes.fromhex("308204d4300d060b2b0601040183e62d81c87a038204c100")

HEAD = f"""\
# Made by docs/vectors/known_answers.py with {backend.openssl_version_text()}; X-Wing by docs/vectors/make.py. These keys protect nothing.
# A line has a name and four fields in hexadecimal: secret (as section 8 of docs/formats.md stores it), parameter, input, output.
#
#                   parameter                                  input                  output
# HMAC              SHA-256 of nothing                         message                MAC
# signatures        SHA-256 of the SubjectPublicKeyInfo        message                signature
# RSA-OAEP          the same                                   ciphertext             plaintext
# key agreement     the same                                   encapsulation          shared secret
# wrapping key      the same                                   wrapped key            one-time key 32, the key
# raw AES           IV; for GCM also the associated data       plaintext              ciphertext
# Transit ciphers   nonce, which is also the context           plaintext              ciphertext, MAC 32
#
# To save time, all RSA keys but the wrapping key have 2048 bits, also where the name says 4096."""


def spki(key):
    return key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


def stored(key):
    if isinstance(key, rsa.RSAPrivateKey):
        return key.private_bytes(Encoding.DER, PrivateFormat.PKCS8, NoEncryption())
    if isinstance(key, ec.EllipticCurvePrivateKey):
        return key.private_numbers().private_value.to_bytes((key.key_size + 7) // 8, "big")
    return key.private_bytes_raw()


def answer(name, key, given, result):
    return name, stored(key), sha256(spki(key)), given, result


def oaep(hash):
    return padding.OAEP(padding.MGF1(hash), hash, None)


def macs():
    for hash in SHA256, SHA384, SHA512:
        key = os.urandom(hash.digest_size)
        state = hmac.HMAC(key, hash)
        state.update(MESSAGE)
        yield f"HMAC_{hash.name.upper()}", key, sha256(), MESSAGE, state.finalize()


def signatures():
    signed = lambda name, key, *how: answer(name, key, MESSAGE, key.sign(MESSAGE, *how))
    yield signed("EC_SIGN_ED25519", ed25519.Ed25519PrivateKey.generate())
    yield signed("EC_SIGN_P256_SHA256", ec.generate_private_key(ec.SECP256R1()), ec.ECDSA(SHA256))
    yield signed("EC_SIGN_P384_SHA384", ec.generate_private_key(ec.SECP384R1()), ec.ECDSA(SHA384))
    yield signed("EC_SIGN_P521_SHA512", ec.generate_private_key(ec.SECP521R1()), ec.ECDSA(SHA512))
    yield signed("EC_SIGN_SECP256K1_SHA256", ec.generate_private_key(ec.SECP256K1()), ec.ECDSA(SHA256))
    for number in 44, 65, 87:
        yield signed(f"PQ_SIGN_ML_DSA_{number}", getattr(mldsa, f"MLDSA{number}PrivateKey").generate())
    key = rsa.generate_private_key(65537, 2048)
    for name, hash in ("2048_SHA256", SHA256), ("4096_SHA512", SHA512):
        yield signed(f"RSA_SIGN_PSS_{name}", key, padding.PSS(padding.MGF1(hash), hash.digest_size), hash)
        yield signed(f"RSA_SIGN_PKCS1_{name}", key, padding.PKCS1v15(), hash)


def decryptions():
    key = rsa.generate_private_key(65537, 2048)
    for name, hash in ("2048_SHA256", SHA256), ("4096_SHA512", SHA512):
        yield answer(f"RSA_DECRYPT_OAEP_{name}", key, key.public_key().encrypt(MESSAGE, oaep(hash)), MESSAGE)
    # 45 bytes, so that AES-KWP pads.
    key, one_time, inner = rsa.generate_private_key(65537, 4096), os.urandom(32), os.urandom(45)
    wrapped = key.public_key().encrypt(one_time, oaep(SHA256)) + keywrap.aes_key_wrap_with_padding(one_time, inner)
    yield answer("RSA_OAEP_4096_SHA256_AES_256", key, wrapped, one_time + inner)


def agreements():
    for number in 768, 1024:
        key = getattr(mlkem, f"MLKEM{number}PrivateKey").generate()
        shared, encapsulation = key.public_key().encapsulate()
        yield answer(f"ML_KEM_{number}", key, encapsulation, shared)
    draft = check_xwing()
    public = xwing_public(draft["seed"])
    yield "KEM_XWING", draft["seed"], sha256(XWING_SPKI, public), *xwing_encapsulate(public, draft["randomness"])
    key, other = x25519.X25519PrivateKey.generate(), x25519.X25519PrivateKey.generate().public_key()
    yield answer("ECDH_X25519", key, other.public_bytes_raw(), key.exchange(other))
    for curve in ec.SECP256R1(), ec.SECP384R1():
        key, other = ec.generate_private_key(curve), ec.generate_private_key(curve).public_key()
        point = other.public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)
        yield answer(f"ECDH_P{curve.key_size}", key, point, key.exchange(ec.ECDH(), other))


def raw_modes():
    for bits in 128, 192, 256:
        key, iv, padder = os.urandom(bits // 8), os.urandom(16), PKCS7(128).padder()
        cbc = lambda blocks: Cipher(algorithms.AES(key), modes.CBC(iv)).encryptor().update(blocks)
        short, nonce = MESSAGE[:45], iv[:12]
        yield f"RAW_AES_{bits}_GCM", key, nonce, short, AESGCM(key).encrypt(nonce, short, nonce)
        yield f"RAW_AES_{bits}_CBC_PKCS7", key, iv, short, cbc(padder.update(short) + padder.finalize())
        yield f"RAW_AES_{bits}_CBC", key, iv, MESSAGE, cbc(MESSAGE)


def transit_keys():
    for name, cipher, size in ("AES_128_GCM", AESGCM, 16), ("AES_256_GCM", AESGCM, 32), ("CHACHA20_POLY1305", ChaCha20Poly1305, 32):
        for mode in "", "_DERIVED", "_CONVERGENT":
            key, hmac_key, context = os.urandom(size), os.urandom(32), os.urandom(12)
            derived = hkdf_expand(mac(bytes(32), key), context, size + 32)
            nonce = mac(derived[size:], MESSAGE)[:12] if mode == "_CONVERGENT" else context
            ciphertext = nonce + cipher(derived[:size] if mode else key).encrypt(nonce, MESSAGE, None)
            yield f"TRANSIT_{name}{mode}", key + hmac_key, context, MESSAGE, ciphertext + mac(hmac_key, MESSAGE)
    key = os.urandom(200)
    yield "TRANSIT_HMAC", key, sha256(), MESSAGE, mac(key, MESSAGE)


if __name__ == "__main__":
    assert backend.openssl_version_text().startswith("OpenSSL "), "the answers must not come from a library that a node uses"
    print(HEAD)
    for name, *fields in *macs(), *signatures(), *decryptions(), *agreements(), *raw_modes(), *transit_keys():
        print(name, *(field.hex() for field in fields))
