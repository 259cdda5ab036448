/* The LD_PRELOAD library of disk.rs. SLOW_DISK names the control file, which may change at any time. */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <sys/syscall.h>
#include <unistd.h>

/* The fields have the order of `Field` in disk.rs. */
static struct {
    _Atomic uint64_t read_micros, fsync_micros, skip_fsync, reads, apply_reads;
} *control;

__attribute__((constructor)) static void map_control(void) {
    const char *path = getenv("SLOW_DISK");
    int file = path ? open(path, O_RDWR) : -1;
    control = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
    if (control == MAP_FAILED) {
        perror("cannot map the file that SLOW_DISK names");
        _exit(1);
    }
    close(file);
}

ssize_t pread64(int file, void *buffer, size_t size, off64_t offset) {
    char thread[16] = "";
    prctl(PR_GET_NAME, thread);
    control->reads++;
    if (strcmp(thread, "apply") == 0) control->apply_reads++;
    if (control->read_micros) usleep(control->read_micros);
    return syscall(SYS_pread64, file, buffer, size, offset);
}

ssize_t pread(int file, void *buffer, size_t size, off_t offset) { return pread64(file, buffer, size, offset); }

static int delayed_sync(long call, int file) {
    if (control->fsync_micros) usleep(control->fsync_micros);
    return control->skip_fsync ? 0 : syscall(call, file);
}

int fsync(int file) { return delayed_sync(SYS_fsync, file); }
int fdatasync(int file) { return delayed_sync(SYS_fdatasync, file); }
