/* A made-up FIDO2 key for the real ssh-keygen, which loads it through SSH_SK_PROVIDER (OpenSSH's sk-api.h, from 9.1 on).
 * The key handle is the private key itself, and the PIN is 4711. It protects nothing. */
#include <openssl/core_names.h>
#include <openssl/ec.h>
#include <openssl/evp.h>
#include <openssl/sha.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

enum { ECDSA = 0, TOUCH = 1, PIN = 4, FAILED = -1, UNSUPPORTED = -2, WRONG_PIN = -3 };

struct bytes { uint8_t *at; size_t count; };
struct enrolled { uint8_t flags; struct bytes public_key, handle, signature, certificate, authenticator_data; };
struct assertion { uint8_t flags; uint32_t counter; struct bytes r, s; };

static struct bytes room(size_t count) { return (struct bytes){calloc(1, count), count}; }

uint32_t sk_api_version(void) { return 0x000a0000; }

int sk_load_resident_keys(const char *pin, void *options, void *keys, size_t *count) { return UNSUPPORTED; }

int sk_enroll(uint32_t algorithm, const uint8_t *challenge, size_t challenge_count, const char *application, uint8_t flags,
              const char *pin, void *options, struct enrolled **answer) {
    EVP_PKEY *key = algorithm == ECDSA ? EVP_EC_gen("P-256") : EVP_PKEY_Q_keygen(nullptr, nullptr, "ED25519");
    struct enrolled *made = *answer = calloc(1, sizeof *made);
    *made = (struct enrolled){.flags = flags, .public_key = room(65), .signature = room(1)};
    made->handle.count = i2d_PrivateKey(key, &made->handle.at);
    struct bytes *point = &made->public_key;
    return EVP_PKEY_get_octet_string_param(key, OSSL_PKEY_PARAM_PUB_KEY, point->at, point->count, &point->count) ? 0 : FAILED;
}

int sk_sign(uint32_t algorithm, const uint8_t *message, size_t message_count, const char *application, const uint8_t *handle,
            size_t handle_count, uint8_t flags, const char *pin, void *options, struct assertion **answer) {
    if ((flags & PIN) && (pin == nullptr || strcmp(pin, "4711") != 0)) return WRONG_PIN;
    struct assertion *made = *answer = calloc(1, sizeof *made);
    *made = (struct assertion){.flags = flags & (TOUCH | PIN), .counter = 7, .r = room(72)};
    /* Hash of the application, flags, counter, hash of the message. */
    uint8_t data[32 + 1 + 4 + 32] = {[32] = made->flags, [36] = made->counter};
    SHA256((const uint8_t *)application, strlen(application), data);
    SHA256(message, message_count, data + 37);
    EVP_PKEY *key = d2i_AutoPrivateKey(nullptr, &handle, handle_count);
    EVP_MD_CTX *signer = EVP_MD_CTX_new();
    if (!EVP_DigestSignInit(signer, nullptr, algorithm == ECDSA ? EVP_sha256() : nullptr, nullptr, key)) return FAILED;
    if (!EVP_DigestSign(signer, made->r.at, &made->r.count, data, sizeof data)) return FAILED;
    if (algorithm != ECDSA) return 0;
    const uint8_t *der = made->r.at;
    ECDSA_SIG *pair = d2i_ECDSA_SIG(nullptr, &der, made->r.count);
    made->s = room(32);
    made->r.count = BN_bn2bin(ECDSA_SIG_get0_r(pair), made->r.at);
    made->s.count = BN_bn2bin(ECDSA_SIG_get0_s(pair), made->s.at);
    return 0;
}
