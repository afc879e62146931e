// Preloaded into a member. While the file $HANG_MARKER exists, reads of RocksDB's tables hang, and each appends a byte
// to that file. The apply thread is exempt unless the file is executable, because it may need a table for any write.
// If other users may execute it too, only the apply thread hangs, so that a member can start.
// A hung thread polls, so the member detects no read stall, unless the file's group may execute it.
// The scrub and RocksDB's own threads are always exempt, as they read at times of their own.

#include <fcntl.h>
#include <limits.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/prctl.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static void *wait_for_removal(void *marker) {
    while (access(marker, F_OK) == 0) {
        usleep(10000);
    }
    return nullptr;
}

ssize_t pread(int file, void *buffer, size_t length, off_t offset) {
    char link[32], path[PATH_MAX] = "", thread[16] = "";
    prctl(PR_GET_NAME, thread);
    snprintf(link, sizeof link, "/proc/self/fd/%d", file);
    const char *marker = getenv("HANG_MARKER");
    bool is_table = readlink(link, path, sizeof path - 1) > 0 && strstr(path, ".sst") != nullptr;
    bool is_background = !strcmp(thread, "state-check") || strstr(thread, "rocksdb:") != nullptr;
    struct stat status;
    bool is_exempt = is_background || stat(marker, &status) != 0 ||
                     (strcmp(thread, "apply") ? status.st_mode & S_IXOTH : !(status.st_mode & S_IXUSR));
    int counter = is_table && !is_exempt ? open(marker, O_WRONLY | O_APPEND) : -1;
    if (counter >= 0) {
        dprintf(counter, ".");
        close(counter);
        // For a stall another thread polls, so that this one uses no processor time, as with a real disk.
        pthread_t poller;
        if (!(status.st_mode & S_IXGRP)) {
            wait_for_removal((void *)marker);
        } else if (pthread_create(&poller, nullptr, wait_for_removal, (void *)marker) || pthread_join(poller, nullptr)) {
            abort();
        }
    }
    return syscall(SYS_pread64, file, buffer, length, offset);
}
