/* What the scenarios of the host program share. A scenario passes if the program exits 0. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <p11-kit/pkcs11.h>
#include <pthread.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <sys/wait.h>
#include <unistd.h>

#define COUNT(array) (sizeof(array) / sizeof *(array))
#define CHECK(condition) ((condition) ? (void)0 : fail(__FILE__, __LINE__, #condition, errno))
#define EXPECT(expected, call) \
    do { \
        CK_RV actual = (call); \
        if (actual != (expected)) fail(__FILE__, __LINE__, #call " is not " #expected, actual); \
    } while (0)
#define OK(call) EXPECT(CKR_OK, call)
/* main finds a scenario by its name. `variant` is the next argument of the program, such as a number of forks, or "". */
#define SCENARIO(name) void scenario_##name(__attribute__((unused)) const char *variant)

enum { DESCRIPTORS_MAX = 64, SIGNERS = 4 };

/* A session and a private key in the token claviger-ed25519. */
typedef struct {
    CK_SESSION_HANDLE session;
    CK_OBJECT_HANDLE key;
} Signer;

extern void *library;
/* More flags for dlopen. */
extern int load_flags;
extern CK_FUNCTION_LIST *p11;
extern CK_MECHANISM eddsa;

_Noreturn void fail(const char *file, int line, const char *what, unsigned long code);
/* Calls a method of the test's Relay, and waits until it returns. */
void ask_relay(const char *method);

void load(void);
void initialize(void);
CK_SESSION_HANDLE open_session(CK_SLOT_ID slot);
CK_OBJECT_HANDLE find_object(CK_SESSION_HANDLE session, CK_OBJECT_CLASS class, const char *label);
Signer open_signer(const char *label);
/* Loads and initializes the module, and signs once. */
Signer start(void);
/* C_Sign alone, and with C_SignInit. Both fail the scenario if the module answers CKR_OK with a wrong signature. */
CK_RV finish_signing(Signer signer);
CK_RV sign(Signer signer);
/* Makes the module write a log line. */
void sign_with_disabled_key(void);

pthread_t spawn(void *(*function)(void *), void *argument);
void *join(pthread_t thread);
/* Returns a thread that is inside C_Sign, until the relay releases the answer. The thread's result is the CK_RV. */
pthread_t spawn_held_signer(Signer *signer);
/* Threads that open sessions, search and sign without a pause. They have all signed when start_signers returns. */
void start_signers(void);
void stop_signers(void);
/* Once this is set, those threads accept errors. */
extern atomic_bool is_finalizing;

/* As fork, but the child dies if it hangs, or if its parent dies. */
pid_t fork_child(void);
void await_child(pid_t child);
