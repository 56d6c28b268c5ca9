/* Scenarios about what the module takes from its host: stack, threads, signal settings, descriptors and connections. */
#include "host.h"

#include <sys/resource.h>

static void *use_module(void *unused) {
    start();
    sign_with_disabled_key();
    OK(p11->C_Finalize(nullptr));
    return unused;
}

SCENARIO(small_stack) {
    pthread_attr_t attributes;
    pthread_t thread;
    CHECK(!pthread_attr_init(&attributes) && !pthread_attr_setstacksize(&attributes, 32 * 1024));
    CHECK(!pthread_create(&thread, &attributes, use_module, nullptr));
    join(thread);
}

/* jemalloc exports this function. It would crash on memory that the module has from the C library. */
void sdallocx(void *memory, size_t size, int flags) {
    CHECK(!memory && !size && !flags);
}

/* As pkcs11-provider loads a module into haproxy or BIND. */
SCENARIO(own_allocator) {
    load_flags = RTLD_DEEPBIND;
    use_module(nullptr);
}

/* Returns a hexadecimal field of /proc/self/status. */
static unsigned long read_status(const char *field) {
    char text[8192] = "";
    int file = open("/proc/self/status", O_RDONLY);
    CHECK(read(file, text, sizeof text - 1) > 0 && !close(file) && strstr(text, field));
    return strtoul(strstr(text, field) + strlen(field), nullptr, 16);
}

SCENARIO(process_state) {
    const char *fields[] = {"Threads:", "SigBlk:", "SigIgn:", "SigCgt:", "SigPnd:"};
    unsigned long before[COUNT(fields)];
    for (size_t i = 0; i < COUNT(fields); i++) before[i] = read_status(fields[i]);
    CHECK(!close_range(3, ~0U, 0));

    start();
    sign_with_disabled_key();

    for (size_t i = 0; i < COUNT(fields); i++) EXPECT(before[i], read_status(fields[i]));
    /* A program that the host starts must not inherit a connection. */
    for (int descriptor = 3; descriptor < DESCRIPTORS_MAX; descriptor++) CHECK(fcntl(descriptor, F_GETFD) != 0);
    stack_t signal_stack;
    CHECK(!sigaltstack(nullptr, &signal_stack) && signal_stack.ss_flags == SS_DISABLE);
    int cancellation;
    CHECK(!pthread_setcancelstate(PTHREAD_CANCEL_ENABLE, &cancellation) && cancellation == PTHREAD_CANCEL_ENABLE);
}

SCENARIO(many_initializations) {
    load();
    for (int round = 0; round < DESCRIPTORS_MAX; round++) {
        initialize();
        OK(sign(open_signer("ed")));
        OK(p11->C_Finalize(nullptr));
    }
    CHECK(dup(STDIN_FILENO) < DESCRIPTORS_MAX / 2);
}

/* Each round allows one more descriptor, so each step that needs one fails once. The module must recover. */
SCENARIO(few_descriptors) {
    struct rlimit usual;
    CHECK(!getrlimit(RLIMIT_NOFILE, &usual));
    load();
    initialize();
    CK_SESSION_HANDLE session = open_session(1);
    CK_RV result = CKR_DEVICE_ERROR;
    for (rlim_t limit = 3; limit < DESCRIPTORS_MAX && result == CKR_DEVICE_ERROR; limit++) {
        CHECK(!setrlimit(RLIMIT_NOFILE, &(struct rlimit){limit, usual.rlim_max}));
        result = p11->C_FindObjectsInit(session, nullptr, 0);
        CHECK(limit > 3 || result == CKR_DEVICE_ERROR);
    }
    OK(result);
}

static void *sign_often(void *unused) {
    Signer signer = open_signer("ed");
    for (int i = 0; i < 10; i++) OK(sign(signer));
    OK(p11->C_CloseSession(signer.session));
    return unused;
}

/* The threads race for the first connection and the first list. */
SCENARIO(many_threads) {
    pthread_t threads[atoi(variant)];
    load();
    initialize();
    for (size_t i = 0; i < COUNT(threads); i++) threads[i] = spawn(sign_often, nullptr);
    for (size_t i = 0; i < COUNT(threads); i++) join(threads[i]);
}

/* A name lookup starts a thread, which must end by itself. */
SCENARIO(lookup_thread_ends) {
    Signer signer = start();
    while (read_status("Threads:") > 1) sched_yield();
    OK(sign(signer));
}

/* p11-kit makes these calls in programs that will never sign. */
SCENARIO(list_tokens) {
    CK_SLOT_ID slots[2];
    CK_ULONG count = COUNT(slots), mechanisms;
    load();
    initialize();
    OK(p11->C_GetInfo(&(CK_INFO){0}));
    OK(p11->C_GetSlotList(CK_TRUE, slots, &count));
    EXPECT(strtoul(variant, nullptr, 10), count);
    for (CK_ULONG i = 0; i < count; i++) {
        OK(p11->C_GetSlotInfo(slots[i], &(CK_SLOT_INFO){0}));
        OK(p11->C_GetTokenInfo(slots[i], &(CK_TOKEN_INFO){0}));
        OK(p11->C_GetMechanismList(slots[i], nullptr, &mechanisms));
    }
    for (int descriptor = 3; descriptor < DESCRIPTORS_MAX; descriptor++) {
        int family = AF_UNIX;
        getsockopt(descriptor, SOL_SOCKET, SO_DOMAIN, &family, &(socklen_t){sizeof family});
        CHECK(family == AF_UNIX);
    }
    EXPECT(1, read_status("Threads:"));
    OK(p11->C_Finalize(nullptr));
}
