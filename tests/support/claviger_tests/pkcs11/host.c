/* A C program that loads the module and runs one scenario: host MODULE SCENARIO [VARIANT]. */
#include "host.h"

#include <semaphore.h>
#include <sys/prctl.h>

enum { MESSAGES = 16, SIGNATURE_BYTES = 64, CHILD_SECONDS_MAX = 25 };

void *library;
int load_flags;
CK_FUNCTION_LIST *p11;
CK_MECHANISM eddsa = {CKM_EDDSA, nullptr, 0};
atomic_bool is_finalizing;

static const char *module_path;
/* Ed25519 is deterministic, so the test verifies these beforehand. Message n is the single byte n. */
static CK_BYTE signatures[MESSAGES][SIGNATURE_BYTES];

/* Writes to standard output, because some scenarios break standard error. */
void fail(const char *file, int line, const char *what, unsigned long code) {
    dprintf(STDOUT_FILENO, "failed: %s:%d: %s (0x%lx)\n", file, line, what, code);
    _exit(1);
}

void ask_relay(const char *method) {
    char done;
    CHECK(dprintf(STDOUT_FILENO, "relay %s\n", method) > 0);
    CHECK(TEMP_FAILURE_RETRY(read(STDIN_FILENO, &done, 1)) == 1);
}

void load(void) {
    CHECK(library = dlopen(module_path, RTLD_NOW | load_flags));
    CK_C_GetFunctionList get_function_list = dlsym(library, "C_GetFunctionList");
    CHECK(get_function_list);
    OK(get_function_list(&p11));
}

void initialize(void) {
    CK_C_INITIALIZE_ARGS arguments = {.flags = CKF_OS_LOCKING_OK};
    OK(p11->C_Initialize(&arguments));
}

CK_SESSION_HANDLE open_session(CK_SLOT_ID slot) {
    CK_SESSION_HANDLE session;
    OK(p11->C_OpenSession(slot, CKF_SERIAL_SESSION, nullptr, nullptr, &session));
    return session;
}

CK_OBJECT_HANDLE find_object(CK_SESSION_HANDLE session, CK_OBJECT_CLASS class, const char *label) {
    CK_ATTRIBUTE template[] = {{CKA_CLASS, &class, sizeof class}, {CKA_LABEL, (void *)label, strlen(label)}};
    CK_OBJECT_HANDLE object;
    CK_ULONG count;
    OK(p11->C_FindObjectsInit(session, template, COUNT(template)));
    OK(p11->C_FindObjects(session, &object, 1, &count));
    OK(p11->C_FindObjectsFinal(session));
    CHECK(count == 1);
    return object;
}

Signer open_signer(const char *label) {
    CK_SESSION_HANDLE session = open_session(1);
    return (Signer){session, find_object(session, CKO_PRIVATE_KEY, label)};
}

Signer start(void) {
    load();
    initialize();
    Signer signer = open_signer("ed");
    OK(sign(signer));
    return signer;
}

/* Concurrent calls sign different messages, so that an answer that reaches the wrong thread is noticed. */
CK_RV finish_signing(Signer signer) {
    static atomic_uint calls;
    CK_BYTE message = calls++ % MESSAGES, signature[SIGNATURE_BYTES];
    CK_ULONG length = sizeof signature;
    CK_RV answer = p11->C_Sign(signer.session, &message, 1, signature, &length);
    CHECK(answer != CKR_OK || (length == sizeof signature && !memcmp(signature, signatures[message], length)));
    return answer;
}

CK_RV sign(Signer signer) {
    CK_RV answer = p11->C_SignInit(signer.session, &eddsa, signer.key);
    return answer == CKR_OK ? finish_signing(signer) : answer;
}

void sign_with_disabled_key(void) {
    Signer signer = open_signer("disabled");
    EXPECT(CKR_FUNCTION_REJECTED, sign(signer));
    OK(p11->C_CloseSession(signer.session));
}

pthread_t spawn(void *(*function)(void *), void *argument) {
    pthread_t thread;
    CHECK(!pthread_create(&thread, nullptr, function, argument));
    return thread;
}

void *join(pthread_t thread) {
    void *result;
    CHECK(!pthread_join(thread, &result));
    return result;
}

static void *sign_once(void *signer) {
    CK_RV answer = sign(*(Signer *)signer);
    pthread_testcancel();
    return (void *)answer;
}

pthread_t spawn_held_signer(Signer *signer) {
    ask_relay("hold");
    pthread_t thread = spawn(sign_once, signer);
    ask_relay("await_held_answer");
    return thread;
}

static pthread_t signers[SIGNERS];
static sem_t has_signed;
static atomic_bool is_stopping;

static void *keep_signing(void *unused) {
    Signer signer = open_signer("ed");
    OK(sign(signer));
    sem_post(&has_signed);
    while (!is_stopping) {
        CK_RV answer = p11->C_CloseSession(signer.session);
        if (answer == CKR_OK) answer = p11->C_OpenSession(1, CKF_SERIAL_SESSION, nullptr, nullptr, &signer.session);
        if (answer == CKR_OK) answer = p11->C_FindObjectsInit(signer.session, nullptr, 0);
        if (answer == CKR_OK) answer = p11->C_FindObjectsFinal(signer.session);
        if (answer == CKR_OK) answer = sign(signer);
        CHECK(answer != CKR_GENERAL_ERROR);
        if (!is_finalizing) OK(answer);
    }
    return unused;
}

void start_signers(void) {
    sem_init(&has_signed, 0, 0);
    for (int i = 0; i < SIGNERS; i++) signers[i] = spawn(keep_signing, nullptr);
    for (int i = 0; i < SIGNERS; i++) TEMP_FAILURE_RETRY(sem_wait(&has_signed));
}

void stop_signers(void) {
    is_stopping = 1;
    for (int i = 0; i < SIGNERS; i++) join(signers[i]);
}

pid_t fork_child(void) {
    pid_t child = fork();
    CHECK(child >= 0);
    if (!child) {
        prctl(PR_SET_PDEATHSIG, SIGKILL);
        alarm(CHILD_SECONDS_MAX);
    }
    return child;
}

/* The status 0xe is SIGALRM: the child hung. */
void await_child(pid_t child) {
    int status;
    CHECK(waitpid(child, &status, 0) == child);
    EXPECT(0, (CK_RV)status);
}

int main(int count, char **arguments) {
    CHECK(count >= 3);
    module_path = arguments[1];
    FILE *file = fopen("signatures", "r");
    CHECK(file && fread(signatures, sizeof signatures, 1, file) == 1 && !fclose(file));
    CHECK(signal(SIGPIPE, SIG_DFL) != SIG_ERR);

    char name[100];
    snprintf(name, sizeof name, "scenario_%s", arguments[2]);
    void (*scenario)(const char *) = dlsym(RTLD_DEFAULT, name);
    CHECK(scenario);
    scenario(count > 3 ? arguments[3] : "");
    return 0;
}
