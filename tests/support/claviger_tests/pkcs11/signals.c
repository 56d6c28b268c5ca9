/* Scenarios with SIGPIPE, other signals, and thread cancellation. */
#include "host.h"

#include <sys/time.h>

/* The variant says how the relay ends its connections. */
SCENARIO(broken_connections) {
    Signer signer = start();
    for (int round = 0; round < 3; round++) {
        ask_relay(variant);
        OK(sign(signer));
        pthread_t thread = spawn_held_signer(&signer);
        ask_relay(variant);
        OK((CK_RV)join(thread));
    }
    ask_relay(variant);
    OK(p11->C_Finalize(nullptr));
}

SCENARIO(broken_standard_error) {
    int ends[2];
    CHECK(!pipe2(ends, O_NONBLOCK) && dup2(ends[1], STDERR_FILENO) >= 0);
    if (!strcmp(variant, "closed_pipe")) close(ends[0]);
    if (!strncmp(variant, "full_", 5)) while (write(STDERR_FILENO, "full", 4) > 0) continue;
    if (!strcmp(variant, "full_pipe")) CHECK(!fcntl(STDERR_FILENO, F_SETFL, 0));
    if (!strcmp(variant, "closed")) close(STDERR_FILENO);
    if (!strcmp(variant, "all_closed")) close_range(0, ~0U, 0);
    int flags = fcntl(STDERR_FILENO, F_GETFL);

    Signer signer = start();
    sign_with_disabled_key();
    OK(sign(signer));

    sigset_t blocked;
    CHECK(!pthread_sigmask(SIG_BLOCK, nullptr, &blocked) && !sigismember(&blocked, SIGPIPE));
    CHECK(flags < 0 || fcntl(STDERR_FILENO, F_GETFL) == flags);
}

/* The next connection gets descriptor 2, to which the module writes its log. */
SCENARIO(connection_as_standard_error) {
    Signer signer = start();
    CHECK(!close(STDERR_FILENO));
    ask_relay("reset");
    OK(sign(signer));
    sign_with_disabled_key();
    OK(sign(signer));
}

static atomic_int handled;

static void count_signal(int) { handled++; }

/* Without SA_RESTART, each signal makes a waiting system call fail with EINTR. */
SCENARIO(interrupted_calls) {
    CHECK(!sigaction(SIGALRM, &(struct sigaction){.sa_handler = count_signal}, nullptr));
    CHECK(!setitimer(ITIMER_REAL, &(struct itimerval){{0, 200}, {0, 200}}, nullptr));
    Signer signer = start();
    for (int i = 0; i < 50; i++) OK(sign(signer));
    CHECK(!setitimer(ITIMER_REAL, &(struct itimerval){0}, nullptr) && handled);

    pthread_t thread = spawn_held_signer(&signer);
    for (int i = 0; i < 20; i++) {
        int before = handled;
        CHECK(!pthread_kill(thread, SIGALRM));
        while (handled == before) sched_yield();
    }
    ask_relay("release");
    OK((CK_RV)join(thread));
}

/* glibc cancels a thread by unwinding its stack, which must not pass through the module. The request must not get lost either. */
SCENARIO(cancelled_thread) {
    Signer signer = start(), cancelled = open_signer("ed");
    pthread_t thread = spawn_held_signer(&cancelled);
    CHECK(!pthread_cancel(thread));
    ask_relay("release");
    CHECK(join(thread) == PTHREAD_CANCELED);
    OK(sign(signer));
    OK(p11->C_CloseSession(cancelled.session));
}

/* With a request pending, the module's first open, connect or write would cancel the thread. */
static void *start_with_pending_cancellation(void *has_finished) {
    CHECK(!pthread_cancel(pthread_self()));
    initialize();
    OK(sign(open_signer("ed")));
    sign_with_disabled_key();
    OK(p11->C_Finalize(nullptr));
    *(int *)has_finished = 1;
    pthread_testcancel();
    return nullptr;
}

SCENARIO(pending_cancellation) {
    int has_finished = 0;
    load();
    CHECK(join(spawn(start_with_pending_cancellation, &has_finished)) == PTHREAD_CANCELED && has_finished);
}
