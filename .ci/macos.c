// A library for LD_PRELOAD that makes Linux resemble macOS. Each sync takes 20 ms longer, as with
// F_FULLFSYNC. The kernel's files that Duractor reads itself are missing, and the boot id has the
// name that macOS gives it. The files that sysinfo and memory-stats need remain, because those
// crates use system calls on macOS.
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdarg.h>
#include <string.h>
#include <unistd.h>

#define REAL(name) ((__typeof__(&name))dlsym(RTLD_NEXT, #name))

static const char *const MISSING[] = {
    "/proc/net/", "/proc/self/cgroup", "/proc/self/io", "/proc/self/net/", "/proc/self/status",
    "/proc/sys/", "/sys/dev/",         "/sys/fs/",      NULL,
};

int fsync(int file) {
    usleep(20000);
    return REAL(fsync)(file);
}

int fdatasync(int file) {
    usleep(20000);
    return REAL(fdatasync)(file);
}

static const char *redirect(const char *path) {
    if (!strcmp(path, "/proc/sys/kern/bootsessionuuid")) return "/proc/sys/kernel/random/boot_id";
    for (const char *const *prefix = MISSING; *prefix; prefix++) {
        if (!strncmp(path, *prefix, strlen(*prefix))) return "/proc/missing";
    }
    return path;
}

// Rust's standard library opens every file with this function, and always passes a mode.
int open64(const char *path, int flags, ...) {
    va_list rest;
    va_start(rest, flags);
    int mode = va_arg(rest, int);
    va_end(rest);
    return REAL(open64)(redirect(path), flags, mode);
}
