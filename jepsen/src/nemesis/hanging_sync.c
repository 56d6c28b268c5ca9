/* Makes every sync of one process hang (LD_PRELOAD) while the file that JEPSEN_HANG_FILE names exists. Each sync that hangs appends
 * a byte to that file, as evidence. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>

static void wait_while_hanging(void) {
    const char *path = getenv("JEPSEN_HANG_FILE");
    int file = open(path, O_WRONLY | O_APPEND | O_CLOEXEC);
    if (file < 0) return;
    if (write(file, "s", 1) != 1) abort();
    close(file);
    while (access(path, F_OK) == 0) usleep(10000);
}

int fsync(int fd) {
    wait_while_hanging();
    return ((int (*)(int))dlsym(RTLD_NEXT, "fsync"))(fd);
}

int fdatasync(int fd) {
    wait_while_hanging();
    return ((int (*)(int))dlsym(RTLD_NEXT, "fdatasync"))(fd);
}
