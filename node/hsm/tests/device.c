/* A PKCS #11 module over SoftHSM that behaves as another device does, as its maker documents it, or as a faulty one does.
 * CLAVIGER_TEST_DEVICE names the behaviour:
 *   overwrites      uses a nonce of its own for AES-GCM, and writes it over the one that it was given
 *   zeroes          as that, and refuses a nonce that is not all zeroes: AWS CloudHSM
 *   appends         uses a nonce of its own, and appends it to the ciphertext: ProtectServer
 *   none            refuses any nonce, and appends 16 bytes of its own: Luna in FIPS mode
 *   vendor-wrap     has no AES-GCM, and knows AES key wrap with padding by Luna's number alone
 *   standard-wrap   as that, with the number of PKCS #11 v3.0
 *   forgets         uses a nonce of its own, and does not say which; has no RSA
 *   no-aes          has neither AES-GCM nor key wrap, and only RSA keys of 2,048 bits: a TPM
 *   beside          has another slot, whose token cannot be read
 *   hangs           blocks in C_Sign while the file in CLAVIGER_TEST_HANG_FILE exists. Each blocked call appends one byte to it
 *   basic           can neither generate Ed25519 keys nor sign with RSA-PSS, and refuses CKA_COPYABLE for a secret key
 *   full            has no room for another key pair
 *   extractable     generates extractable private keys, whatever the template says
 *   shared          obeys the files in the folder CLAVIGER_TEST_DEVICE_FOLDER, which all processes share:
 *                     sign-ms, generate-ms  that work takes so long, and the device does one thing at a time
 *                     sessions              a process may have so many
 *                     down, unreadable      operations and logins fail; or the token's description does
 *                     locked                logins fail, although the token's flags do not say so
 *                     resets                once this number rises, a process signs only after it has initialized the module again
 *                   It appends a byte to `signatures` and `logins` for each of them. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <sys/stat.h>
#include <unistd.h>

typedef unsigned long num;
typedef unsigned char byte;
struct mechanism { num type; void *parameter; num length; };
struct gcm { byte *iv; num iv_bytes, iv_bits; byte *aad; num aad_bytes, tag_bits; };
struct attribute { num type; void *value; num length; };
struct functions { byte version[2]; void *entry[68]; };

/* Places in CK_FUNCTION_LIST. */
enum { INITIALIZE = 0, TOKEN_INFO = 6, OPEN_SESSION = 12, CLOSE_SESSION = 13, LOGIN = 18, ENCRYPT_INIT = 29, ENCRYPT = 30, DECRYPT_INIT = 33 };
enum { SIGN_INIT = 42, SIGN = 43, GENERATE_KEY = 58, GENERATE_KEY_PAIR = 59, WRAP_KEY = 60, UNWRAP_KEY = 61 };
enum { OK = 0, DEVICE_ERROR = 0x30, DEVICE_MEMORY = 0x31, MECHANISM_INVALID = 0x70, MECHANISM_PARAM_INVALID = 0x71 };
enum { ATTRIBUTE_TYPE_INVALID = 0x12, KEY_SIZE_RANGE = 0x62, PIN_LOCKED = 0xA4, SESSION_COUNT = 0xB1 };
#define RSA_KEY_PAIR_GEN 0x0UL
#define MODULUS_BITS 0x121UL
#define AES_GCM 0x1087UL
#define RSA_PKCS_PSS 0xDUL
#define EC_EDWARDS_KEY_PAIR_GEN 0x1055UL
#define EXTRACTABLE 0x162UL
#define COPYABLE 0x171UL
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
static int keeps_nonce(void) { return is("beside") || is("hangs") || is("basic") || is("full") || is("extractable") || is("shared"); }

static int open_shared(const char *name, int flags) {
    char path[4096];
    if (!is("shared")) return -1;
    snprintf(path, sizeof path, "%s/%s", getenv("CLAVIGER_TEST_DEVICE_FOLDER"), name);
    return open(path, flags | O_CLOEXEC, 0600);
}

/* The number in a shared file: 0 if the file is empty, and -1 if there is none. */
static long read_shared(const char *name) {
    char text[32] = "";
    int file = open_shared(name, O_RDONLY);
    if (file < 0) return -1;
    if (read(file, text, sizeof text - 1) < 0 || close(file)) abort();
    return atol(text);
}

static void count(const char *name) {
    int file = open_shared(name, O_WRONLY | O_APPEND | O_CREAT);
    if (file >= 0 && (write(file, ".", 1) != 1 || close(file))) abort();
}

/* Waits until no other work runs, and then takes this long. */
static void work(long ms) {
    int file = open_shared("busy", O_RDWR | O_CREAT);
    if (file < 0) return;
    while (flock(file, LOCK_EX)) continue;
    if (ms > 0) usleep(ms * 1000);
    close(file);
}

static _Atomic long sessions, known_resets;

static num initialize(void *arguments) {
    num (*next)(void *) = real->entry[INITIALIZE];
    num said = next(arguments);
    if (said == OK) known_resets = read_shared("resets");
    return said;
}

static num open_session(num slot, num flags, void *application, void *notify, num *session) {
    num (*next)(num, num, void *, void *, num *) = real->entry[OPEN_SESSION];
    long most = read_shared("sessions");
    num said = ++sessions > most && most >= 0 ? SESSION_COUNT : next(slot, flags, application, notify, session);
    if (said != OK) sessions--;
    return said;
}

static num close_session(num session) {
    num (*next)(num) = real->entry[CLOSE_SESSION];
    sessions--;
    return next(session);
}

static num login(num session, num user, byte *pin, num pin_bytes) {
    num (*next)(num, num, byte *, num) = real->entry[LOGIN];
    count("logins");
    if (read_shared("down") >= 0) return DEVICE_ERROR;
    return read_shared("locked") >= 0 ? PIN_LOCKED : next(session, user, pin, pin_bytes);
}

static num decrypt_init(num session, struct mechanism *mechanism, num key) {
    num (*next)(num, struct mechanism *, num) = real->entry[DECRYPT_INIT];
    work(0);
    return read_shared("down") >= 0 ? DEVICE_ERROR : next(session, mechanism, key);
}

static num token_info(num slot, byte *info) {
    num (*next)(num, byte *) = real->entry[TOKEN_INFO];
    num said = next(slot, info), flags;
    memcpy(&flags, info + 96, sizeof flags);
    if (read_shared("unreadable") >= 0) return DEVICE_ERROR;
    /* SoftHSM has one more slot than tokens, with a token that is not initialized. */
    return is("beside") && !(flags & TOKEN_INITIALIZED) ? DEVICE_ERROR : said;
}

static num encrypt_init(num session, struct mechanism *mechanism, num key) {
    num (*next)(num, struct mechanism *, num) = real->entry[ENCRYPT_INIT];
    if (mechanism->type != AES_GCM || keeps_nonce()) return next(session, mechanism, key);
    if (wraps() || is("no-aes")) return MECHANISM_INVALID;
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
    static struct mechanism by = {SOFTHSM_WRAP, nullptr, 0};
    return wraps() && mechanism->type == (is("vendor-wrap") ? LUNA_WRAP : STANDARD_WRAP) ? &by : nullptr;
}

static num wrap_key(num session, struct mechanism *mechanism, num by, num key, byte *out, num *out_bytes) {
    num (*next)(num, struct mechanism *, num, num, byte *, num *) = real->entry[WRAP_KEY];
    struct mechanism *own = known(mechanism);
    return own ? next(session, own, by, key, out, out_bytes) : MECHANISM_INVALID;
}

static num unwrap_key(num session, struct mechanism *mechanism, num by, byte *data, num bytes, void *as, num as_count, num *key) {
    num (*next)(num, struct mechanism *, num, byte *, num, void *, num, num *) = real->entry[UNWRAP_KEY];
    struct mechanism *own = known(mechanism);
    return own ? next(session, own, by, data, bytes, as, as_count, key) : MECHANISM_INVALID;
}

static num sign_init(num session, struct mechanism *mechanism, num key) {
    num (*next)(num, struct mechanism *, num) = real->entry[SIGN_INIT];
    if (read_shared("resets") > known_resets) return DEVICE_ERROR;
    return is("basic") && mechanism->type == RSA_PKCS_PSS ? MECHANISM_INVALID : next(session, mechanism, key);
}

static num sign(num session, byte *data, num bytes, byte *out, num *out_bytes) {
    num (*next)(num, byte *, num, byte *, num *) = real->entry[SIGN];
    const char *path = is("hangs") ? getenv("CLAVIGER_TEST_HANG_FILE") : nullptr;
    int file = path ? open(path, O_WRONLY | O_APPEND | O_CLOEXEC) : -1;
    if (file >= 0) {
        if (write(file, ".", 1) != 1) abort();
        /* The call returns even if a new file has taken the place of the deleted one. */
        for (struct stat status; fstat(file, &status) == 0 && status.st_nlink > 0;) usleep(20000);
        close(file);
    }
    if (out) {
        count("signatures");
        work(read_shared("sign-ms"));
    }
    return next(session, data, bytes, out, out_bytes);
}

static num generate_key(num session, struct mechanism *mechanism, struct attribute *attributes, num count, num *key) {
    num (*next)(num, struct mechanism *, struct attribute *, num, num *) = real->entry[GENERATE_KEY];
    for (num i = 0; i < count; i++) {
        if (is("basic") && attributes[i].type == COPYABLE) return ATTRIBUTE_TYPE_INVALID;
    }
    return next(session, mechanism, attributes, count, key);
}

static num generate_key_pair(num session, struct mechanism *mechanism, struct attribute *public, num public_count,
                             struct attribute *private, num private_count, num *public_key, num *private_key) {
    num (*next)(num, struct mechanism *, struct attribute *, num, struct attribute *, num, num *, num *) = real->entry[GENERATE_KEY_PAIR];
    if (is("full")) return DEVICE_MEMORY;
    if (is("basic") && mechanism->type == EC_EDWARDS_KEY_PAIR_GEN) return MECHANISM_INVALID;
    if (is("forgets") && mechanism->type == RSA_KEY_PAIR_GEN) return MECHANISM_INVALID;
    for (num i = 0; i < public_count; i++) {
        if (is("no-aes") && public[i].type == MODULUS_BITS && *(num *)public[i].value != 2048) return KEY_SIZE_RANGE;
    }
    work(read_shared("generate-ms"));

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
    num (*get)(struct functions **) = softhsm ? dlsym(softhsm, "C_GetFunctionList") : nullptr;
    if (!get || get(&real) != OK) abort();
    ours = *real;
    ours.entry[INITIALIZE] = initialize;
    ours.entry[TOKEN_INFO] = token_info;
    ours.entry[OPEN_SESSION] = open_session;
    ours.entry[CLOSE_SESSION] = close_session;
    ours.entry[LOGIN] = login;
    ours.entry[DECRYPT_INIT] = decrypt_init;
    ours.entry[ENCRYPT_INIT] = encrypt_init;
    ours.entry[ENCRYPT] = encrypt;
    ours.entry[SIGN_INIT] = sign_init;
    ours.entry[SIGN] = sign;
    ours.entry[GENERATE_KEY] = generate_key;
    ours.entry[GENERATE_KEY_PAIR] = generate_key_pair;
    ours.entry[WRAP_KEY] = wrap_key;
    ours.entry[UNWRAP_KEY] = unwrap_key;
    *list = &ours;
    return OK;
}
