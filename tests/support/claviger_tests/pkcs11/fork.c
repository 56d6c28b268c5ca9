/* Scenarios in which the host forks. */
#include "host.h"

#include <sched.h>
#include <sys/stat.h>

enum { CHILDREN_MAX = 40 };

/* Does what an nginx worker does. Nothing that the parent opened is valid here. */
static Signer start_child(CK_SESSION_HANDLE inherited) {
    CK_SESSION_INFO info;
    CK_ULONG count;
    EXPECT(CKR_CRYPTOKI_NOT_INITIALIZED, p11->C_GetSlotList(CK_TRUE, nullptr, &count));
    EXPECT(CKR_CRYPTOKI_NOT_INITIALIZED, finish_signing((Signer){inherited, 0}));
    EXPECT(CKR_CRYPTOKI_NOT_INITIALIZED, p11->C_CloseSession(inherited));
    EXPECT(CKR_CRYPTOKI_NOT_INITIALIZED, p11->C_Finalize(nullptr));
    clearenv();
    initialize();
    EXPECT(CKR_SESSION_HANDLE_INVALID, p11->C_GetSessionInfo(inherited, &info));
    Signer signer = open_signer("ed");
    OK(sign(signer));
    return signer;
}

/* As haproxy's worker. Without the right to change its root folder, the child runs in a user namespace. */
SCENARIO(fork_into_chroot) {
    Signer parent = start();
    if (*variant) OK(p11->C_Finalize(nullptr));
    CHECK(!mkdir("empty", 0755) || errno == EEXIST);

    pid_t child = fork_child();
    if (!child) {
        CHECK(!chroot("empty") || (!unshare(CLONE_NEWUSER) && !chroot("empty")));
        CHECK(!chdir("/"));
        start_child(parent.session);
        _exit(0);
    }
    await_child(child);
}

SCENARIO(fork_once) {
    Signer parent = start();
    OK(p11->C_SignInit(parent.session, &eddsa, parent.key));
    pid_t child = fork_child();
    if (!child) {
        CHECK(start_child(parent.session).key == parent.key);
        OK(p11->C_Finalize(nullptr));
        exit(0);
    }
    await_child(child);
    OK(finish_signing(parent));
}

SCENARIO(fork_before_connecting) {
    load();
    initialize();
    CK_SESSION_HANDLE session = open_session(1);
    if (!strcmp(variant, "finalized")) OK(p11->C_Finalize(nullptr));
    pid_t child = fork_child();
    if (!child) {
        start_child(session);
        exit(0);
    }
    await_child(child);
}

/* A daemon forks twice, and the process in the middle never calls the module. */
SCENARIO(fork_twice) {
    Signer parent = start();
    pid_t child = fork_child();
    if (!child) {
        int is_idle = !strcmp(variant, "idle");
        Signer middle = is_idle ? parent : start_child(parent.session);
        pid_t grandchild = fork_child();
        if (!grandchild) {
            start_child(middle.session);
            exit(0);
        }
        await_child(grandchild);
        if (!is_idle) OK(sign(middle));
        exit(0);
    }
    await_child(child);
    OK(sign(parent));
}

SCENARIO(fork_while_signing) {
    Signer parent = start();
    start_signers();
    for (int i = 0; i < atoi(variant); i++) {
        pid_t child = fork_child();
        if (!child) {
            start_child(parent.session);
            exit(0);
        }
        await_child(child);
    }
    stop_signers();
}

SCENARIO(fork_during_call) {
    Signer parent = start();
    pthread_t thread = spawn_held_signer(&parent);
    pid_t child = fork_child();
    if (!child) {
        ask_relay("release");
        start_child(parent.session);
        exit(0);
    }
    await_child(child);
    OK((CK_RV)join(thread));
}

static atomic_bool is_done;

static void *call_first(void *step) {
    if (!strcmp(step, "initialize")) initialize();
    else OK(sign(open_signer("ed")));
    is_done = 1;
    return nullptr;
}

/* The first C_Initialize and the first signature run one-time initializations. A child must not wait for one that its parent began. */
SCENARIO(fork_during_first) {
    pid_t children[CHILDREN_MAX];
    int count = 0, gate[2];
    CHECK(!pipe(gate));
    load();
    if (strcmp(variant, "initialize")) initialize();
    pthread_t thread = spawn(call_first, (void *)variant);
    do {
        if (!(children[count++] = fork_child())) {
            CHECK(!close(gate[1]) && !read(gate[0], &(char){0}, 1));
            initialize();
            OK(sign(open_signer("ed")));
            exit(0);
        }
    } while (!is_done && count < CHILDREN_MAX);
    join(thread);
    CHECK(!close(gate[1]));
    while (count) await_child(children[--count]);
}

static void *keep_initializing(void *unused) {
    while (!is_done) {
        initialize();
        OK(p11->C_Finalize(nullptr));
    }
    return unused;
}

/* The very first C_Initialize belongs to fork_during_first. */
SCENARIO(fork_while_initializing) {
    load();
    initialize();
    OK(p11->C_Finalize(nullptr));
    pthread_t thread = spawn(keep_initializing, nullptr);
    for (int i = 0; i < atoi(variant); i++) {
        pid_t child = fork_child();
        if (!child) {
            initialize();
            OK(sign(open_signer("ed")));
            exit(0);
        }
        await_child(child);
    }
    is_done = 1;
    join(thread);
}

/* Each number that the module had in the parent now belongs to the child. A socket pair also shows a write to an end that a pipe
 * would refuse. The child fails a signature too, because the log file's descriptor is among those numbers. */
static void reuse_descriptors(CK_SESSION_HANDLE inherited, int as_pipes) {
    int pairs[DESCRIPTORS_MAX / 2][2];
    char received[16];
    CHECK(!close_range(3, ~0U, 0));
    for (size_t i = 0; i < COUNT(pairs); i++) {
        CHECK(!(as_pipes ? pipe2(pairs[i], O_NONBLOCK) : socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK, 0, pairs[i])));
        CHECK(write(pairs[i][1], "before", 6) == 6);
    }
    start_child(inherited);
    sign_with_disabled_key();
    OK(p11->C_Finalize(nullptr));
    for (size_t i = 0; i < COUNT(pairs); i++) {
        CHECK(write(pairs[i][1], "after", 5) == 5);
        CHECK(read(pairs[i][0], received, sizeof received) == 11 && !memcmp(received, "beforeafter", 11));
        CHECK(as_pipes || (read(pairs[i][1], received, sizeof received) < 0 && errno == EAGAIN));
    }
}

SCENARIO(fork_and_reuse_descriptors) {
    Signer parent = start();
    sign_with_disabled_key();
    pid_t child = fork_child();
    if (!child) {
        reuse_descriptors(parent.session, !strcmp(variant, "pipes"));
        exit(0);
    }
    await_child(child);
    OK(sign(parent));
}
