/* Scenarios in which a session, a thread, the library or the process ends while the module is in use. */
#include "host.h"

static pthread_barrier_t step;

static void *sign_and_linger(void *unused) {
    OK(sign(open_signer("ed")));
    pthread_barrier_wait(&step);
    pthread_barrier_wait(&step);
    return unused;
}

/* The thread ends after dlclose, and then runs the destructors of the module's thread-locals. */
SCENARIO(dlclose) {
    pthread_barrier_init(&step, nullptr, 2);
    for (int round = 0; round < 3; round++) {
        load();
        initialize();
        pthread_t thread = spawn(sign_and_linger, nullptr);
        pthread_barrier_wait(&step);
        OK(p11->C_Finalize(nullptr));
        CHECK(!dlclose(library));
        pthread_barrier_wait(&step);
        join(thread);
    }
    Signer signer = start();
    CHECK(!dlclose(library));
    load();
    EXPECT(CKR_CRYPTOKI_ALREADY_INITIALIZED, p11->C_Initialize(nullptr));
    OK(sign(signer));
}

static Signer late_signer;
static int has_destructor;

static void sign_late(void) {
    OK(sign(late_signer));
    sign_with_disabled_key();
    OK(p11->C_CloseSession(late_signer.session));
}

static void finalize_late(void) {
    sign_late();
    OK(p11->C_Finalize(nullptr));
    _exit(0);
}

[[gnu::destructor]] static void destruct(void) {
    if (has_destructor) finalize_late();
}

/* glibc destroys the thread-locals of the exiting thread first, and then runs the handlers, newest first. */
SCENARIO(exit_handler) {
    if (!strcmp(variant, "before_dlopen")) atexit(finalize_late);
    late_signer = start();
    if (!strcmp(variant, "after_dlopen")) atexit(finalize_late);
    has_destructor = !strcmp(variant, "destructor");
    exit(2); /* Only a handler that has run to its end makes it 0. */
}

static void release_and_finalize_late(void) {
    ask_relay("release");
    finalize_late();
}

static void exit_on_signal(int) { exit(2); }

/* The interrupted call still holds the module's connection while the exit handler signs. */
SCENARIO(exit_in_signal_handler) {
    Signer signer = start();
    late_signer = open_signer("ed");
    CHECK(!atexit(release_and_finalize_late) && signal(SIGTERM, exit_on_signal) != SIG_ERR);

    pthread_t thread = spawn_held_signer(&signer);
    CHECK(!pthread_kill(thread, SIGTERM));
    join(thread);
    CHECK(!"the call returned");
}

/* A daemon closes all descriptors after it has forked, and then gets their numbers again. */
SCENARIO(no_descriptor_after_finalize) {
    start();
    OK(p11->C_Finalize(nullptr));

    for (int descriptor = 3; descriptor < DESCRIPTORS_MAX; descriptor++) {
        /* In a build of the whole workspace, tokio has a global socket pair. */
        int domain = 0;
        getsockopt(descriptor, SOL_SOCKET, SO_DOMAIN, &domain, &(socklen_t){sizeof domain});
        CHECK(fcntl(descriptor, F_GETFD) < 0 || domain == AF_UNIX);
    }
}

static void destruct_thread(void *) { sign_late(); }

static void *sign_with_destructor(void *key) {
    late_signer = open_signer("ed");
    OK(sign(late_signer));
    CHECK(!pthread_setspecific(*(pthread_key_t *)key, key));
    return nullptr;
}

SCENARIO(thread_destructor) {
    Signer signer = start();
    pthread_key_t key;
    CHECK(!pthread_key_create(&key, destruct_thread));
    join(spawn(sign_with_destructor, &key));
    EXPECT(CKR_SESSION_HANDLE_INVALID, p11->C_CloseSession(late_signer.session));
    OK(sign(signer));
}

static void finalize(void) {
    is_finalizing = 1;
    OK(p11->C_Finalize(nullptr));
}

SCENARIO(exit_without_finalize) { start(); }

SCENARIO(exit_while_signing) {
    if (!strcmp(variant, "finalize")) atexit(finalize);
    start();
    start_signers();
}

/* The relay holds the answer until these calls return, so a lock that is held over C_Sign makes them hang. */
SCENARIO(close_during_call) {
    Signer signer = start();
    pthread_t thread = spawn_held_signer(&signer);
    OK(p11->C_CloseSession(open_signer("ed").session));
    OK(p11->C_CloseSession(signer.session));
    OK(p11->C_Finalize(nullptr));
    initialize();
    ask_relay("release");
    CK_RV answer = (CK_RV)join(thread);
    CHECK(answer == CKR_OK || answer == CKR_SESSION_CLOSED || answer == CKR_CRYPTOKI_NOT_INITIALIZED);
    OK(sign(open_signer("ed")));
}
