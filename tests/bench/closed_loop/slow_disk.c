/* A library for LD_PRELOAD that adds DELAY_US to each fsync, as a cloud volume does. */

#include <sys/syscall.h>
#include <unistd.h>

int fsync(int fd) {
    usleep(DELAY_US);
    return syscall(SYS_fsync, fd);
}

int fdatasync(int fd) {
    usleep(DELAY_US);
    return syscall(SYS_fdatasync, fd);
}
