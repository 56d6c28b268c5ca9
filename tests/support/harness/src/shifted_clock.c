/* Adds CLAVIGER_TEST_CLOCK_SHIFT seconds to the wall clock of the command line (LD_PRELOAD). It has no effect on clavigerd, which
 * reads its clock without the C library. */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

int clock_gettime(clockid_t id, struct timespec *time) {
    int result = syscall(SYS_clock_gettime, id, time);
    const char *shift = getenv("CLAVIGER_TEST_CLOCK_SHIFT");
    if (result == 0 && id == CLOCK_REALTIME && shift) time->tv_sec += atol(shift);
    return result;
}
