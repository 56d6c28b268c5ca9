/* Makes every sync of one process hang (LD_PRELOAD) while the file that CLAVIGER_SYNC_FILE names exists. Each sync that hangs appends
 * a byte to that file, as evidence. If the file begins with a number, each sync goes on after that many milliseconds. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <unistd.h>

static void wait_while_hanging(void) {
    const char *path = getenv("CLAVIGER_SYNC_FILE");
    int file = open(path, O_RDWR | O_APPEND | O_CLOEXEC);
    if (file < 0) return;
    char start[8] = {0};
    if (pread(file, start, sizeof start - 1, 0) < 0 || write(file, "s", 1) != 1) abort();
    close(file);

    int delay_ms = atoi(start);
    if (delay_ms > 0) usleep(delay_ms * 1000);
    while (delay_ms == 0 && access(path, F_OK) == 0) usleep(10000);
}

int fsync(int fd) {
    wait_while_hanging();
    return ((int (*)(int))dlsym(RTLD_NEXT, "fsync"))(fd);
}

int fdatasync(int fd) {
    wait_while_hanging();
    return ((int (*)(int))dlsym(RTLD_NEXT, "fdatasync"))(fd);
}
