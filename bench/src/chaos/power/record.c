/* Preloaded into a node, this records what a power loss would leave of its data directory. `mod.rs` describes the record.
 *
 * POWER_DATA    the data directory
 * POWER_RECORD  the record, on the same file system
 * POWER_IGNORE  syncs of paths that match this pattern count for nothing
 * POWER_KILL_AT the process is killed before it changes or syncs a directory for this time
 */
#define _GNU_SOURCE
#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <fnmatch.h>
#include <limits.h>
#include <pthread.h>
#include <signal.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

static const char *data, *ignored;
static int record = -1;
static long kill_at, steps;
static pthread_mutex_t listing = PTHREAD_MUTEX_INITIALIZER;

struct file {
    char key[64];
    uint64_t size;
    int is_directory;
};

static void require(int holds, const char *what) {
    if (!holds) {
        fprintf(stderr, "the record for power losses: cannot %s: %s\n", what, strerror(errno));
        abort();
    }
}

static void step(void) {
    if (kill_at && __atomic_add_fetch(&steps, 1, __ATOMIC_RELAXED) == kill_at) kill(getpid(), SIGKILL);
}

/* Inode numbers are reused, so the key includes the time of creation. */
static int describe(int at, const char *name, struct file *file) {
    struct statx found = {0};
    if (syscall(SYS_statx, at, name, AT_EMPTY_PATH, STATX_BASIC_STATS | STATX_BTIME, &found)) return 0;
    unsigned long long born = found.stx_btime.tv_sec * 1000000000ULL + found.stx_btime.tv_nsec;
    snprintf(file->key, sizeof file->key, "%llu-%llu", (unsigned long long)found.stx_ino, born);
    file->size = found.stx_size;
    file->is_directory = S_ISDIR(found.stx_mode);
    return 1;
}

static int is_data(int fd, char link[32], char path[PATH_MAX]) {
    snprintf(link, 32, "/proc/self/fd/%d", fd);
    ssize_t length = record < 0 ? -1 : readlink(link, path, PATH_MAX - 1);
    if (length < 0) return 0;
    path[length] = 0;
    size_t prefix = strlen(data);
    return !strncmp(path, data, prefix) && (path[prefix] == '/' || !path[prefix]);
}

static void note_file(const struct file *file) {
    int out = openat(record, file->key, O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
    require(write(out, &file->size, 8) == 8 && !ftruncate(out, 8), "note a file's size");
    close(out);
}

/* The listing is made aside and then exchanged, because a kill must not leave half of a rename. */
static void note_directory(int fd, const char *key) {
    pthread_mutex_lock(&listing);
    mkdirat(record, "next", 0700);
    mkdirat(record, key, 0700);
    DIR *next = fdopendir(openat(record, "next", O_DIRECTORY | O_CLOEXEC));
    DIR *real = fdopendir(openat(fd, ".", O_DIRECTORY | O_CLOEXEC));
    require(next != NULL, "open a listing");
    for (struct dirent *entry; (entry = readdir(next));) syscall(SYS_unlinkat, dirfd(next), entry->d_name, 0);
    for (struct dirent *entry; real && (entry = readdir(real));) {
        struct file file;
        if (!strcmp(entry->d_name, ".") || !strcmp(entry->d_name, "..") || !describe(fd, entry->d_name, &file)) continue;
        int failed = file.is_directory ? symlinkat(file.key, dirfd(next), entry->d_name)
                                       : linkat(fd, entry->d_name, dirfd(next), entry->d_name, 0);
        require(!failed || errno == ENOENT, "link a file");
    }
    require(!renameat2(record, "next", record, key, RENAME_EXCHANGE), "exchange a listing");
    closedir(next);
    if (real) closedir(real);
    pthread_mutex_unlock(&listing);
}

static int synced(long call, int fd) {
    char link[32], path[PATH_MAX];
    struct file file;
    int counts = is_data(fd, link, path) && describe(fd, "", &file) && (!ignored || fnmatch(ignored, path, 0));
    if (counts && file.is_directory) step();
    int result = syscall(call, fd);
    if (counts && !result) file.is_directory ? note_directory(fd, file.key) : note_file(&file);
    return result;
}

int fsync(int fd) { return synced(SYS_fsync, fd); }
int fdatasync(int fd) { return synced(SYS_fdatasync, fd); }

/* Saves the synced bytes that a write replaces. Plain `write` only appends in a node. */
ssize_t pwrite64(int fd, const void *bytes, size_t count, off64_t at) {
    char link[32], path[PATH_MAX];
    struct file file;
    uint64_t size;
    int out = is_data(fd, link, path) && describe(fd, "", &file) ? openat(record, file.key, O_RDWR | O_APPEND | O_CLOEXEC) : -1;
    if (out >= 0 && read(out, &size, 8) == 8 && (uint64_t)at < size) {
        uint64_t *old = malloc(16 + count);
        int in = open(link, O_RDONLY | O_CLOEXEC);
        ssize_t length = old ? pread(in, old + 2, count, at) : -1;
        require(length >= 0, "read what is overwritten");
        old[0] = at, old[1] = length;
        require(write(out, old, 16 + length) == 16 + length, "save what is overwritten");
        free(old), close(in);
    }
    if (out >= 0) close(out);
    return syscall(SYS_pwrite64, fd, bytes, count, at);
}

ssize_t pwrite(int fd, const void *bytes, size_t count, off_t at) { return pwrite64(fd, bytes, count, at); }

/* A listing must not miss a file that is being renamed. */
int rename(const char *from, const char *to) {
    step();
    pthread_mutex_lock(&listing);
    int result = renameat(AT_FDCWD, from, AT_FDCWD, to);
    pthread_mutex_unlock(&listing);
    return result;
}

int mkdir(const char *path, mode_t mode) { return step(), mkdirat(AT_FDCWD, path, mode); }
int link(const char *from, const char *to) { return step(), linkat(AT_FDCWD, from, AT_FDCWD, to, 0); }
int unlinkat(int at, const char *name, int flags) { return step(), syscall(SYS_unlinkat, at, name, flags); }
int unlink(const char *path) { return unlinkat(AT_FDCWD, path, 0); }
int rmdir(const char *path) { return unlinkat(AT_FDCWD, path, AT_REMOVEDIR); }

static void note_tree(int at, const char *name) {
    struct file file;
    if (!strcmp(name, ".") || !strcmp(name, "..") || !describe(at, name, &file)) return;
    if (!file.is_directory) return note_file(&file);
    DIR *real = fdopendir(openat(at, name, O_DIRECTORY | O_CLOEXEC));
    require(real != NULL, "open a directory");
    for (struct dirent *entry; (entry = readdir(real));) note_tree(dirfd(real), entry->d_name);
    note_directory(dirfd(real), file.key);
    closedir(real);
}

/* Without a record, the machine has just started, and everything is on disk. */
__attribute__((constructor)) static void begin(void) {
    const char *path = getenv("POWER_RECORD"), *at = getenv("POWER_KILL_AT");
    struct file root;
    data = getenv("POWER_DATA"), ignored = getenv("POWER_IGNORE"), kill_at = at ? atol(at) : 0;
    require(data && path && describe(AT_FDCWD, data, &root), "find the data directory");
    mkdirat(AT_FDCWD, path, 0700);
    record = open(path, O_DIRECTORY | O_CLOEXEC);
    if (faccessat(record, "begun", F_OK, 0)) note_tree(AT_FDCWD, data);
    mkdirat(record, "begun", 0700);
}
