/* A scenario for a host that is linked with OpenSSL, whose function names the module's AWS-LC shares. */
#include "host.h"

#include <openssl/err.h>
#include <openssl/evp.h>

SCENARIO(libcrypto) {
    EVP_PKEY *own_key = EVP_PKEY_Q_keygen(nullptr, nullptr, "ED25519");
    CHECK(own_key);
    Signer signer = start();

    CK_BYTE point[34], message[] = "message", signature[64];
    CK_ULONG length = sizeof signature;
    OK(p11->C_GetAttributeValue(signer.session, signer.key, &(CK_ATTRIBUTE){CKA_EC_POINT, point, sizeof point}, 1));
    OK(p11->C_SignInit(signer.session, &eddsa, signer.key));
    OK(p11->C_Sign(signer.session, message, sizeof message, signature, &length));

    EVP_MD_CTX *context = EVP_MD_CTX_new();
    CHECK(EVP_DigestVerifyInit(context, nullptr, nullptr, nullptr, EVP_PKEY_new_raw_public_key(EVP_PKEY_ED25519, nullptr, point + 2, 32)) == 1);
    CHECK(EVP_DigestVerify(context, signature, length, message, sizeof message) == 1);
    CHECK(!ERR_peek_error());
}
