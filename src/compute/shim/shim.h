/*
 * What all parts of the shim share: its configuration, the real libc functions and logging. Each directory has its own
 * headers.
 *
 *   pages/          relation files whose pages are fetched on first use, and evicted. Start with wrap.c and pages.c.
 *   lending/        a branch's reads of unchanged pages from the files of its parent's compute
 *   buffers/        shared buffers that grow while Postgres runs
 *   wal/            flushes, waits for the quorum, the primary's lease, logical decoding, and disk space limits
 *   sessions/       sockets that the proxy hands off, pooled sessions, and the fence of a shard
 *   privileges/     what owners may do without being superusers, and how the platform drops privileges for user code
 *   internals/      what the shim knows about Postgres, which server.h declares
 *   autogroup.c     new processes inherit a lowered CPU priority
 *   hold.c          a postmaster that starts before its data directory is complete
 *   interrupt.c     a cancel, a timeout or a termination ends a wait for storage
 *   memory.c        shared memory that ends with the server
 *   memory-limit.c  fails queries that exceed the compute's memory limit
 *   zeros.c         large relation files grow without writes of zeros
 */
#ifndef STRATA_SHIM_H
#define STRATA_SHIM_H

#include <dirent.h>
#include <limits.h>
#include <signal.h>
#include <stdatomic.h>
#include <stdbool.h>
#include <stddef.h>
#include <stdio.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <sys/stat.h>
#include <sys/types.h>
#include <sys/uio.h>
#include <unistd.h>

#include "format.h"
#include "server.h"

/*
 * The shim tracks only descriptors below this number, so opening a relation file fails with EMFILE at or above it.
 * Postgres' own limit, max_files_per_process, is only 1000.
 */
#define MAX_TRACKED_FD 65536

struct shim_config {
	bool active;
	int64_t fetch_timeout_ms;
	char host[256];
	char port[16];
	char page_map[PATH_MAX];
	char token_file[PATH_MAX];
	char timeline[TIMELINE_HEX_LENGTH + 1];
	char data_dir[PATH_MAX];
	char data_dir_real[PATH_MAX];
	char control_file[PATH_MAX];
	/*
	 * The socket on which the agent serves WAL from before this server's start. Empty if this server does no logical
	 * decoding.
	 */
	char wal_socket[108];
	dev_t data_dir_dev;
	ino_t data_dir_ino;
	/* The postmaster's children always stay in its autogroup. */
	bool has_one_autogroup;
	pid_t postmaster; /* the postmaster's PID, or 0 */
	bool own_wal;     /* Postgres' locally flushed WAL counts as durable, so a commit waits for no safekeeper. */
};

extern struct shim_config config;

/* Returns true if this process is a child of the postmaster, and the postmaster is still running. */
static inline bool is_postmasters_child(void) { return config.postmaster != 0 && getppid() == config.postmaster; }

/* libc's implementations of the wrapped functions, resolved on first use. */
struct real_calls {
	int (*open)(const char *, int, ...);
	int (*openat)(int, const char *, int, ...);
	int (*close)(int);
	int (*dup)(int);
	int (*dup2)(int, int);
	int (*dup3)(int, int, int);
	int (*fcntl)(int, int, ...);
	ssize_t (*read)(int, void *, size_t);
	ssize_t (*readv)(int, const struct iovec *, int);
	ssize_t (*pread)(int, void *, size_t, off_t);
	ssize_t (*preadv)(int, const struct iovec *, int, off_t);
	ssize_t (*write)(int, const void *, size_t);
	ssize_t (*writev)(int, const struct iovec *, int);
	ssize_t (*pwrite)(int, const void *, size_t, off_t);
	ssize_t (*pwritev)(int, const struct iovec *, int, off_t);
	int (*ftruncate)(int, off_t);
	int (*truncate)(const char *, off_t);
	int (*posix_fallocate)(int, off_t, off_t);
	int (*fallocate)(int, int, off_t, off_t);
	int (*posix_fadvise)(int, off_t, off_t, int);
	ssize_t (*copy_file_range)(int, off_t *, int, off_t *, size_t, unsigned);
	ssize_t (*sendfile)(int, int, off_t *, size_t);
	int (*unlink)(const char *);
	int (*unlinkat)(int, const char *, int);
	int (*rename)(const char *, const char *);
	FILE *(*fopen)(const char *, const char *);
	DIR *(*opendir)(const char *);
	struct dirent *(*readdir)(DIR *);
	int (*closedir)(DIR *);
	void *(*dlopen)(const char *, int);
	int (*access)(const char *, int);
	ssize_t (*send)(int, const void *, size_t, int);
	ssize_t (*recv)(int, void *, size_t, int);
	int (*epoll_wait)(int, struct epoll_event *, int, int);
	int (*stat)(const char *, struct stat *);
	int (*lstat)(const char *, struct stat *);
	int (*xstat)(int, const char *, struct stat *);
	int (*lxstat)(int, const char *, struct stat *);
};

extern struct real_calls real;
void resolve_real_calls(void);

#define EXPORT __attribute__((visibility("default")))
#define EXPORT_ALIAS(name) __attribute__((visibility("default"), alias(name)))

/*
 * Resolves libc's functions if necessary. Other libraries' constructors may call a wrapper before the shim's
 * constructor has run.
 */
static inline void ready(void)
{
	if (__builtin_expect(real.close == NULL, 0))
		resolve_real_calls();
}

/* zlib's CRC-32, continued from `crc`. */
uint32_t crc32_of(uint32_t crc, const uint8_t *bytes, size_t length);

/* Each process logs a recurring problem at most once in this interval. */
#define LOG_INTERVAL_MS 10000
/*
 * Rate-limits a log message. Returns true, and sets `*logged_ms` to now, on the first call or if LOG_INTERVAL_MS has
 * passed.
 */
bool log_is_due(int64_t *logged_ms);

/* Writes one line to standard error, which is the server's log. */
void shim_log(const char *format, ...) __attribute__((format(printf, 1, 2)));

/* --- hold.c --- */

/*
 * If this postmaster was spawned before its data directory was complete, waits until its configuration files exist, and
 * returns true. Otherwise returns false.
 */
bool hold_begin(void);
/* Returns true if the postmaster may use the path while its data directory is still being written. */
bool hold_allows(const char *path);
/* Blocks the postmaster until the agent reports that the data directory is complete. */
void hold_end(void);

/* --- autogroup.c --- */

void autogroup_load(void);

/* --- interrupt.c --- */

enum wait_kind { WAIT_UNINTERRUPTIBLE, WAIT_RELATION_READ, WAIT_OTHER };

/* Declares the kind of the waits until the end of the enclosing block. Such blocks cannot be nested. */
#define WAIT_AS(kind) \
	__attribute__((cleanup(interrupt_end_wait))) const enum wait_kind declared_wait = interrupt_begin_wait(kind)
enum wait_kind interrupt_begin_wait(enum wait_kind kind);
void interrupt_end_wait(const enum wait_kind *kind);
/*
 * Returns true if the wait must pause, because Postgres has an interrupt to process or a blocked signal may request
 * one. The caller releases its claims and unblocks signals before it calls `interrupt_fails_call`.
 */
bool interrupt_is_possible(void);
/* Returns true, with errno set, if the wrapped call must fail now so that Postgres processes an interrupt. */
bool interrupt_fails_call(void);

/* --- memory.c --- */

void memory_load(void);
/*
 * Returns true if the descriptor belongs to a shared memory segment that was just created. Later calls for the same
 * segment return false.
 */
bool memory_is_new_segment(int fd);

/* --- memory-limit.c --- */

void memory_limit_load(void);
/*
 * Like posix_fallocate, for a new shared memory segment. Fails with ENOMEM if the segment would exceed the compute's
 * memory limit.
 */
int memory_limit_allocate_segment(int fd, off_t length);
/*
 * Call before this process waits. It adopts new shared buffers. Between transactions, it also releases the process's
 * free heap memory to the kernel, so that other processes can use it.
 */
void memory_limit_sleep(void);
/* Builds the hint for an out-of-memory error. Returns false if the compute's memory limit did not cause the error. */
bool memory_limit_hint(char *hint, size_t size);
/* Returns true if the agent has told this process to end because the host is short of memory. */
bool memory_limit_is_ended(void);

/* --- zeros.c --- */

/*
 * Replaces a write that appends only zeros to a large file. Returns false if the caller must write the bytes. No other
 * process may write that range meanwhile.
 */
bool zeros_allocate(int fd, const uint8_t *bytes, size_t length, off_t offset);

/* --- probe.c --- */

/* Must be called before any other hook is installed. Terminates a server that the shim does not support. */
void probe_load(void);

#endif
