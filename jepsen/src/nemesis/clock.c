/* Shifts the wall clock of one process, or all of its clocks (LD_PRELOAD, x86-64). The machine's clocks stay right.
 *
 * clavigerd calls the vDSO without the C library, so replacing clock_gettime would not reach it. This library overwrites
 * the start of that function in the process's own copy of the vDSO with a jump. */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#ifndef __x86_64__
#error "the clock nemeses need x86-64"
#endif

/* The file in JEPSEN_CLOCK_FILE, shared with clock.rs. */
static volatile struct {
    int64_t offset_seconds;
    uint64_t shifted_reads;
    /* Added to every clock except those of CPU time. */
    int64_t skipped_seconds;
} *shared;

static int read_shifted_clock(clockid_t id, struct timespec *time) {
    if (syscall(SYS_clock_gettime, id, time) != 0) return -errno;
    if (id >= 0 && id != CLOCK_PROCESS_CPUTIME_ID && id != CLOCK_THREAD_CPUTIME_ID) time->tv_sec += shared->skipped_seconds;
    int64_t offset = shared->offset_seconds;
    if (offset != 0 && (id == CLOCK_REALTIME || id == CLOCK_REALTIME_COARSE)) {
        time->tv_sec += offset;
        shared->shifted_reads++;
    }
    return 0;
}

static void require(int condition, const char *step) {
    if (condition) return;
    fprintf(stderr, "the library for wrong clocks cannot %s\n", step);
    _exit(1);
}

[[gnu::constructor]] static void redirect_vdso(void) {
    const char *path = getenv("JEPSEN_CLOCK_FILE");
    require(path != nullptr, "find JEPSEN_CLOCK_FILE");
    int file = open(path, O_RDWR);
    shared = mmap(nullptr, sizeof *shared, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    require(shared != MAP_FAILED, "map its file");
    close(file);

    uint8_t *code = dlsym(dlopen("linux-vdso.so.1", RTLD_NOW | RTLD_NOLOAD), "__vdso_clock_gettime");
    require(code != nullptr, "find the vDSO");

    /* The kernel changes the protection of the vDSO only as a whole. */
    FILE *maps = fopen("/proc/self/maps", "r");
    require(maps != nullptr, "read /proc/self/maps");
    uintptr_t start = 0, end = 0;
    char line[512];
    while (fgets(line, sizeof line, maps))
        if (strstr(line, "[vdso]")) sscanf(line, "%lx-%lx", &start, &end);
    fclose(maps);
    require(end > start && mprotect((void *)start, end - start, PROT_READ | PROT_WRITE | PROT_EXEC) == 0, "write to the vDSO");

    /* The exported symbol may be only a `jmp rel32` of five bytes, which is too short to overwrite. */
    if (code[0] == 0xe9) {
        int32_t distance;
        memcpy(&distance, code + 1, sizeof distance);
        code += 5 + distance;
    }
    /* movabs rax, target; jmp rax */
    uintptr_t target = (uintptr_t)read_shifted_clock;
    memcpy(code, "\x48\xb8", 2);
    memcpy(code + 2, &target, sizeof target);
    memcpy(code + 10, "\xff\xe0", 2);
}
