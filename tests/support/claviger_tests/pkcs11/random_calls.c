/* A scenario that makes a seeded random sequence of calls. Its variant is SEED,CALLS.
 *
 * A pointer is null or valid. A buffer has exactly the length that the module is told, so that valgrind sees any access beyond it.
 * The exception is an absurd length of an input, which no buffer can have. */
#include "host.h"

#define PICK(...) ({ CK_ULONG choices[] = {__VA_ARGS__}; choices[below(COUNT(choices))]; })

static CK_SESSION_HANDLE sessions[3];
static CK_OBJECT_HANDLE objects[32];
static void *allocations[32];
static size_t allocated;
static int signatures;

static CK_ULONG below(CK_ULONG limit) { return random() % limit; }
static int is_rare(void) { return !below(16); }
static CK_ULONG pick_absurd(void) { return PICK(~0UL, ~0UL - 7, 1UL << 63, (1UL << 63) + 1); }
static CK_ULONG pick_length(void) { return is_rare() ? PICK(0, 65536, 65537) : PICK(1, 7, 8, 20, 32, 32, 48, 51, 64, 65, 255, 512, 512); }
static CK_SLOT_ID pick_slot(void) { return is_rare() ? PICK(2, ~0UL) : below(2); }
static CK_SESSION_HANDLE pick_session(void) { return is_rare() ? PICK(0, below(100), ~0UL) : sessions[below(COUNT(sessions))]; }
static CK_OBJECT_HANDLE pick_object(void) { return is_rare() ? PICK(0, below(100), ~0UL) : objects[below(COUNT(objects))]; }
static CK_ULONG claim(CK_ULONG length) { return is_rare() && below(2) ? pick_absurd() : length; }

/* Returns null, or a copy of `content`, or uninitialized memory. It is freed after the call, so the module must not keep it. */
static void *allocate(const void *content, size_t bytes) {
    if (is_rare()) return nullptr;
    void *memory = allocations[allocated++] = malloc(bytes);
    return content ? memcpy(memory, content, bytes) : memory;
}

static void *allocate_number(CK_ULONG number) { return allocate(&number, sizeof number); }

/* Half of the inputs begin as a DigestInfo for SHA-256, some with one byte changed. */
static CK_BYTE *allocate_input(size_t bytes) {
    static const char prefix[] = "\x30\x31\x30\x0d\x06\x09\x60\x86\x48\x01\x65\x03\x04\x02\x01\x05\x00\x04\x20";
    CK_BYTE *input = allocate(nullptr, bytes);
    if (!input || !bytes) return input;
    memset(input, below(256), bytes);
    if (below(2)) memcpy(input, prefix, bytes < sizeof prefix ? bytes : sizeof prefix);
    if (!below(4)) input[below(bytes)] = below(256);
    return input;
}

static CK_MECHANISM_TYPE pick_mechanism(void) {
    return PICK(CKM_ECDSA, CKM_ECDSA, CKM_ECDSA_SHA384, CKM_EDDSA, CKM_EDDSA, CKM_RSA_PKCS, CKM_RSA_PKCS_PSS, CKM_SHA256_RSA_PKCS,
                CKM_SHA256_RSA_PKCS_PSS, PICK(CKM_SHA1_RSA_PKCS, CKM_AES_GCM, ~0UL));
}

static CK_MECHANISM *allocate_mechanism(void) {
    CK_MECHANISM mechanism = {pick_mechanism(), nullptr, 0};
    CK_RSA_PKCS_PSS_PARAMS pss = {is_rare() ? CKM_SHA_1 : CKM_SHA256, is_rare() ? 0 : CKG_MGF1_SHA256, PICK(32, 32, 222, 0, ~0UL)};
    if (mechanism.mechanism == CKM_RSA_PKCS_PSS || mechanism.mechanism == CKM_SHA256_RSA_PKCS_PSS || is_rare()) {
        CK_ULONG length = is_rare() ? below(sizeof pss) : sizeof pss;
        /* The parameter of CKM_EDDSA holds a pointer, which must be null or valid too. */
        if (mechanism.mechanism == CKM_EDDSA) pss.sLen = 0;
        mechanism.pParameter = allocate(&pss, length);
        mechanism.ulParameterLen = claim(length);
    }
    return allocate(&mechanism, sizeof mechanism);
}

static CK_ATTRIBUTE *allocate_template(CK_ULONG count, int is_search) {
    CK_ATTRIBUTE template[4];
    for (CK_ULONG i = 0; i < count; i++) {
        CK_ATTRIBUTE_TYPE type = PICK(CKA_CLASS, CKA_LABEL, CKA_ID, CKA_VALUE, CKA_SIGN, CKA_KEY_TYPE, CKA_EC_POINT, CKA_EC_PARAMS,
                                      CKA_MODULUS, CKA_SUBJECT, CKA_ALLOWED_MECHANISMS, CKA_WRAP_TEMPLATE, below(0x220), ~0UL);
        CK_ULONG length = pick_length();
        template[i] = (CK_ATTRIBUTE){type, is_search ? allocate_input(length) : allocate(nullptr, length), is_search ? claim(length) : length};
    }
    return allocate(template, count * sizeof *template);
}

static CK_RV count_signature(CK_RV answer, CK_BYTE *signature) {
    signatures += answer == CKR_OK && signature;
    return answer;
}

/* Refills the handles, so that most calls get past the first checks. The handles that it leaves are stale. */
static CK_RV renew_handles(void) {
    CK_SESSION_HANDLE *session = &sessions[below(COUNT(sessions))];
    CK_ULONG slot = below(2), count = 0;
    CK_ATTRIBUTE signs = {CKA_SIGN, &(CK_BBOOL){CK_TRUE}, 1};
    CK_OBJECT_HANDLE found[COUNT(objects)];
    p11->C_Initialize(nullptr);
    p11->C_CloseSession(*session);
    *session = open_session(slot);
    OK(p11->C_FindObjectsInit(*session, &signs, below(4) > 0));
    OK(p11->C_FindObjects(*session, found, COUNT(found), &count));
    for (CK_ULONG i = 0; i < count; i++) objects[below(COUNT(objects))] = found[i];
    return p11->C_FindObjectsFinal(*session);
}

static CK_RV call_rare_function(CK_SESSION_HANDLE session, CK_ULONG length) {
    switch (below(14)) {
    case 0: return p11->C_Initialize(allocate(&(CK_C_INITIALIZE_ARGS){.flags = below(4)}, sizeof(CK_C_INITIALIZE_ARGS)));
    case 1: return p11->C_Finalize(below(2) ? nullptr : allocate_number(0));
    case 2: return p11->C_GetInfo(allocate(nullptr, sizeof(CK_INFO)));
    case 3: return p11->C_GetSlotList(below(3), allocate(nullptr, length % 4 * sizeof(CK_SLOT_ID)), allocate_number(length % 4));
    case 4: return p11->C_GetSlotInfo(pick_slot(), allocate(nullptr, sizeof(CK_SLOT_INFO)));
    case 5: return p11->C_GetTokenInfo(pick_slot(), allocate(nullptr, sizeof(CK_TOKEN_INFO)));
    case 6: return p11->C_GetMechanismList(pick_slot(), allocate(nullptr, length * sizeof(CK_MECHANISM_TYPE)), allocate_number(length));
    case 7: return p11->C_GetMechanismInfo(pick_slot(), pick_mechanism(), allocate(nullptr, sizeof(CK_MECHANISM_INFO)));
    case 8: return p11->C_OpenSession(pick_slot(), below(8), nullptr, nullptr, allocate_number(0));
    case 9: return below(4) ? p11->C_CloseSession(session) : p11->C_CloseAllSessions(pick_slot());
    case 10: return p11->C_GetSessionInfo(session, allocate(nullptr, sizeof(CK_SESSION_INFO)));
    case 11: return p11->C_Login(session, below(4), allocate_input(length), claim(length));
    case 12: return p11->C_Logout(session);
    default: return p11->C_GenerateRandom(session, allocate(nullptr, length), length);
    }
}

static CK_RV call_function(void) {
    CK_SESSION_HANDLE session = pick_session();
    CK_ULONG length = pick_length(), room = pick_length(), count = below(5);
    CK_BYTE *signature = allocate(nullptr, room);
    switch (below(20)) {
    case 0: return renew_handles();
    case 1: return call_rare_function(session, length);
    case 2: return p11->C_FindObjectsInit(session, allocate_template(count, 1), claim(count));
    case 3: return p11->C_FindObjects(session, allocate(nullptr, count * sizeof(CK_OBJECT_HANDLE)), count, allocate_number(0));
    case 4: return p11->C_FindObjectsFinal(session);
    case 5 ... 6: return p11->C_GetAttributeValue(session, pick_object(), allocate_template(count, 0), claim(count));
    case 7 ... 15: return p11->C_SignInit(session, allocate_mechanism(), pick_object());
    case 16: return p11->C_SignUpdate(session, allocate_input(length), claim(length));
    case 17: return count_signature(p11->C_SignFinal(session, signature, allocate_number(room)), signature);
    default:
        return count_signature(p11->C_Sign(session, allocate_input(length), claim(length), signature, allocate_number(room)), signature);
    }
}

SCENARIO(random_calls) {
    unsigned seed, calls;
    CHECK(sscanf(variant, "%u,%u", &seed, &calls) == 2);
    srandom(seed);
    start();
    for (unsigned call = 0; call < calls; call++) {
        CK_RV answer = call_function();
        if (answer == CKR_GENERAL_ERROR || answer == CKR_DEVICE_ERROR) fail(__FILE__, __LINE__, "the module broke at this call", call);
        while (allocated) free(allocations[--allocated]);
    }
    /* A sequence that never gets as far as a signature tests little. */
    CHECK(signatures >= 10);
    p11->C_Finalize(nullptr);
    initialize();
    OK(sign(open_signer("ed")));
    OK(p11->C_Finalize(nullptr));
}
