/* A PKCS #11 module over SoftHSM that behaves as another device does, as its maker documents it, or as a faulty one does.
 * CLAVIGER_TEST_DEVICE names the behaviour:
 *   overwrites      uses a nonce of its own for AES-GCM, and writes it over the one that it was given
 *   zeroes          as that, and refuses a nonce that is not all zeroes: AWS CloudHSM
 *   appends         uses a nonce of its own, and appends it to the ciphertext: ProtectServer
 *   none            refuses any nonce, and appends 16 bytes of its own: Luna in FIPS mode
 *   vendor-wrap     has no AES-GCM, and knows AES key wrap with padding by Luna's number alone
 *   standard-wrap   as that, with the number of PKCS #11 v3.0
 *   forgets         uses a nonce of its own, and does not say which
 *   beside          has another slot, whose token cannot be read
 *   hangs           blocks in C_Sign while the file in CLAVIGER_TEST_HANG_FILE exists. Each blocked call appends one byte to it
 *   basic           can neither generate Ed25519 keys nor sign with RSA-PSS
 *   full            has no room for another key pair
 *   extractable     generates extractable private keys, whatever the template says */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

typedef unsigned long num;
typedef unsigned char byte;
struct mechanism { num type; void *parameter; num length; };
struct gcm { byte *iv; num iv_bytes, iv_bits; byte *aad; num aad_bytes, tag_bits; };
struct attribute { num type; void *value; num length; };
struct functions { byte version[2]; void *entry[68]; };

/* Places in CK_FUNCTION_LIST. */
enum { TOKEN_INFO = 6, ENCRYPT_INIT = 29, ENCRYPT = 30, SIGN_INIT = 42, SIGN = 43, GENERATE_KEY_PAIR = 59, WRAP_KEY = 60, UNWRAP_KEY = 61 };
enum { OK = 0, DEVICE_ERROR = 0x30, DEVICE_MEMORY = 0x31, MECHANISM_INVALID = 0x70, MECHANISM_PARAM_INVALID = 0x71 };
#define AES_GCM 0x1087UL
#define RSA_PKCS_PSS 0xDUL
#define EC_EDWARDS_KEY_PAIR_GEN 0x1055UL
#define EXTRACTABLE 0x162UL
#define TOKEN_INITIALIZED 0x400UL
#define SOFTHSM_WRAP 0x210AUL
#define STANDARD_WRAP 0x210BUL
#define LUNA_WRAP 0x80000171UL

static struct functions *real, ours;
static byte nonce[16];
static num nonce_bytes;
static byte *told; /* where the caller's nonce lies */

static int is(const char *device) { return strcmp(getenv("CLAVIGER_TEST_DEVICE"), device) == 0; }
static int wraps(void) { return is("vendor-wrap") || is("standard-wrap"); }
static int keeps_nonce(void) { return is("beside") || is("hangs") || is("basic") || is("full") || is("extractable"); }

static num token_info(num slot, byte *info) {
    num (*next)(num, byte *) = real->entry[TOKEN_INFO];
    num said = next(slot, info), flags;
    memcpy(&flags, info + 96, sizeof flags);
    /* SoftHSM has one more slot than tokens, with a token that is not initialized. */
    return is("beside") && !(flags & TOKEN_INITIALIZED) ? DEVICE_ERROR : said;
}

static num encrypt_init(num session, struct mechanism *mechanism, num key) {
    num (*next)(num, struct mechanism *, num) = real->entry[ENCRYPT_INIT];
    if (mechanism->type != AES_GCM || keeps_nonce()) return next(session, mechanism, key);
    if (wraps()) return MECHANISM_INVALID;
    struct gcm changed = *(struct gcm *)mechanism->parameter;
    struct mechanism by = {AES_GCM, &changed, sizeof changed};
    static const byte zeroes[12];
    if (is("none") ? changed.iv || changed.iv_bytes : changed.iv_bytes != 12) return MECHANISM_PARAM_INVALID;
    if (is("zeroes") && memcmp(changed.iv, zeroes, 12)) return MECHANISM_PARAM_INVALID;
    told = changed.iv;
    nonce_bytes = is("none") ? 16 : 12;
    if (getentropy(nonce, nonce_bytes)) abort();
    changed.iv = nonce;
    changed.iv_bytes = nonce_bytes;
    changed.iv_bits = 8 * nonce_bytes;
    return next(session, &by, key);
}

static num encrypt(num session, byte *data, num bytes, byte *out, num *out_bytes) {
    num (*next)(num, byte *, num, byte *, num *) = real->entry[ENCRYPT];
    num said = next(session, data, bytes, out, out_bytes);
    if (said != OK) return said;
    if (out && (is("overwrites") || is("zeroes"))) memcpy(told, nonce, nonce_bytes);
    if (is("appends") || is("none")) {
        if (out) memcpy(out + *out_bytes, nonce, nonce_bytes);
        *out_bytes += nonce_bytes;
    }
    return OK;
}

/* The mechanism as SoftHSM numbers it, or nothing where this device does not know it. */
static struct mechanism *known(struct mechanism *mechanism) {
    static struct mechanism by = {SOFTHSM_WRAP, NULL, 0};
    return wraps() && mechanism->type == (is("vendor-wrap") ? LUNA_WRAP : STANDARD_WRAP) ? &by : NULL;
}

static num wrap_key(num session, struct mechanism *mechanism, num by, num key, byte *out, num *out_bytes) {
    num (*next)(num, struct mechanism *, num, num, byte *, num *) = real->entry[WRAP_KEY];
    struct mechanism *own = known(mechanism);
    return own ? next(session, own, by, key, out, out_bytes) : MECHANISM_INVALID;
}

static num unwrap_key(num session, struct mechanism *mechanism, num by, byte *data, num bytes, void *as, num count, num *key) {
    num (*next)(num, struct mechanism *, num, byte *, num, void *, num, num *) = real->entry[UNWRAP_KEY];
    struct mechanism *own = known(mechanism);
    return own ? next(session, own, by, data, bytes, as, count, key) : MECHANISM_INVALID;
}

static num sign_init(num session, struct mechanism *mechanism, num key) {
    num (*next)(num, struct mechanism *, num) = real->entry[SIGN_INIT];
    return is("basic") && mechanism->type == RSA_PKCS_PSS ? MECHANISM_INVALID : next(session, mechanism, key);
}

static num sign(num session, byte *data, num bytes, byte *out, num *out_bytes) {
    num (*next)(num, byte *, num, byte *, num *) = real->entry[SIGN];
    const char *path = is("hangs") ? getenv("CLAVIGER_TEST_HANG_FILE") : NULL;
    int file = path ? open(path, O_WRONLY | O_APPEND | O_CLOEXEC) : -1;
    if (file >= 0) {
        if (write(file, ".", 1) != 1) abort();
        /* The call returns even if a new file has taken the place of the deleted one. */
        for (struct stat status; fstat(file, &status) == 0 && status.st_nlink > 0;) usleep(20000);
        close(file);
    }
    return next(session, data, bytes, out, out_bytes);
}

static num generate_key_pair(num session, struct mechanism *mechanism, struct attribute *public, num public_count,
                             struct attribute *private, num private_count, num *public_key, num *private_key) {
    num (*next)(num, struct mechanism *, struct attribute *, num, struct attribute *, num, num *, num *) = real->entry[GENERATE_KEY_PAIR];
    if (is("full")) return DEVICE_MEMORY;
    if (is("basic") && mechanism->type == EC_EDWARDS_KEY_PAIR_GEN) return MECHANISM_INVALID;
    static byte yes = 1;
    struct attribute changed[private_count + 1];
    for (num i = 0; i < private_count; i++) {
        changed[i] = private[i];
        if (is("extractable") && private[i].type == EXTRACTABLE) changed[i].value = &yes;
    }
    return next(session, mechanism, public, public_count, changed, private_count, public_key, private_key);
}

num C_GetFunctionList(struct functions **list) {
    void *softhsm = dlopen(getenv("CLAVIGER_TEST_SOFTHSM"), RTLD_NOW | RTLD_LOCAL);
    num (*get)(struct functions **) = softhsm ? dlsym(softhsm, "C_GetFunctionList") : NULL;
    if (!get || get(&real) != OK) abort();
    ours = *real;
    ours.entry[TOKEN_INFO] = token_info;
    ours.entry[ENCRYPT_INIT] = encrypt_init;
    ours.entry[ENCRYPT] = encrypt;
    ours.entry[SIGN_INIT] = sign_init;
    ours.entry[SIGN] = sign;
    ours.entry[GENERATE_KEY_PAIR] = generate_key_pair;
    ours.entry[WRAP_KEY] = wrap_key;
    ours.entry[UNWRAP_KEY] = unwrap_key;
    *list = &ours;
    return OK;
}
