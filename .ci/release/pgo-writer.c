// Linked into the instrumented server of pgo.sh. Writes its counters to $PGO_COUNTERS/<pid>.profraw every second,
// because LLVM would write them at exit, and the benchmark kills its servers.

#include <limits.h>
#include <pthread.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

void __llvm_profile_set_filename(const char *name);
int __llvm_profile_write_file();

static void *write_counters(void *folder) {
    char partial[PATH_MAX], complete[PATH_MAX];
    snprintf(partial, sizeof partial, "%s/%d.partial", (char *)folder, getpid());
    snprintf(complete, sizeof complete, "%s/%d.profraw", (char *)folder, getpid());
    for (;;) {
        sleep(1);
        __llvm_profile_set_filename(partial);
        if (__llvm_profile_write_file() == 0) {
            rename(partial, complete);
        }
    }
}

[[gnu::constructor]] static void start_writer() {
    char *folder = getenv("PGO_COUNTERS");
    pthread_t thread;
    if (folder != nullptr) {
        pthread_create(&thread, nullptr, write_counters, folder);
    }
}
