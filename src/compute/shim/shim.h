/*
 * What the parts of the shim know of each other.
 *
 *   pages/       relation files whose pages are fetched on first use, and evicted. Start with wrap.c and pages.c.
 *   wal/         flushes, waits for the quorum, logical decoding, and limits of disk space
 *   sessions/    sockets that the proxy hands off, pooled sessions, and the fence of a shard
 *   privileges/  what an owner may do without being a superuser, and what the platform gives up to run users' code
 *   internals/   what the shim knows about Postgres, which server.h declares
 *   memory.c     shared memory that ends with the server
 *   memory-limit.c  fails queries that exceed the compute's memory limit
 *
 * Rules that all keep:
 *   - A page's state leaves `absent` only by a compare-and-swap to `claimed`; the claimer alone writes that page to the local file, and
 *     moves the state on only after the write returned. It becomes `absent` again in the same way, and from `clean` alone.
 *   - Who writes to a page that is here has made it `present`, so that it cannot leave. Who reads one looks afterwards whether pages have left meanwhile.
 *   - Who holds claims to fetch never waits for anybody else's claim. Who holds claims to write or cut may wait for claims at higher
 *     blocks only, within one entry. So there is no cycle of waits.
 *   - While claims are held or the connection is in use, signals are blocked (except those of a crash or an immediate
 *     shutdown), so a handler that leaves by a jump cannot strand a claim. While sleeping they are not.
 *   - Nothing here allocates memory; Postgres is single-threaded and so is the shim's state.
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

#include "format.h"
#include "server.h"

/*
 * Opening a relation file fails with EMFILE if its descriptor would reach this number. Postgres' own limit,
 * max_files_per_process, is 1000.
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
	char wal_socket[108]; /* The socket that serves earlier WAL. Empty if this server does no logical decoding. */
	dev_t data_dir_dev;
	ino_t data_dir_ino;
	pid_t postmaster; /* PID of the server's first process, or 0 */
	bool own_wal;     /* Postgres' locally flushed WAL counts as durable, so a commit waits for no safekeeper. */
};

extern struct shim_config config;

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

/* --- map.c --- */

extern const struct map_header *map;
extern struct map_use *map_use; /* the page map's usage block; NULL if there is no page map */

struct file_key {
	uint32_t spc, db, rel, fork, segment;
};

const struct map_entry *map_find(const struct file_key *key);
/* Returns true if the path is a relation file in the data directory, and sets `*key`. */
bool map_key_of(const char *path, struct file_key *key);
/* Returns the path's map entry, or NULL. Paths outside the data directory have no entry. */
const struct map_entry *map_find_path(const char *path);
_Atomic uint8_t *map_states(const struct map_entry *entry);
_Atomic uint32_t *map_name(const struct map_entry *entry);
static inline bool map_is_gone(const struct map_entry *entry) { return atomic_load(map_name(entry)) == NAME_GONE; }
/*
 * Returns true if WAL fully describes the entry's pages: it is the main fork of a logged relation in the default
 * tablespace.
 */
static inline bool map_is_logged(const struct map_entry *entry)
{
	return entry->spc == DEFAULTTABLESPACE_OID && entry->fork == 0 && entry->source_fork == 0;
}
/* Returns whether this entry of a growing map can get more blocks. */
static inline bool map_has_room(const struct map_header *header, const struct map_entry *entry)
{
	bool is_catalog = entry->rel < FirstNormalObjectId && entry->rel != LargeObjectRelationId;
	return map_is_logged(entry) && !(is_catalog && (header->flags & MAP_FIXED_CATALOGS) != 0);
}
/* Returns `end`, clamped to the entry's block count. */
static inline uint32_t map_within(const struct map_entry *entry, uint32_t end)
{
	uint32_t blocks = entry->blocks;
	return end < blocks ? end : blocks;
}

/*
 * Returns the state for a page that becomes absent again. The page may have been written meanwhile, so it must never be
 * read from the base.
 */
static inline uint8_t map_absent_state(const struct map_entry *entry) { return entry->base_blocks > 0 ? PAGE_UNSHARED : PAGE_ABSENT; }

static inline bool map_grows(void) { return map != NULL && (map->flags & MAP_GROWS) != 0; }
/* Returns true if the map may add an entry for this file when it grows. */
static inline bool map_may_get(const struct file_key *key)
{
	return map_grows() && key->spc == DEFAULTTABLESPACE_OID && key->fork == 0;
}
/*
 * Extends the file's entry to `blocks`, and creates the entry if necessary. The new blocks are present. Only one
 * process may call this at a time, and it must call `map_seal` afterwards. Returns -1 with errno set on failure.
 */
int map_extend(const struct file_key *key, uint32_t blocks);
void map_seal(void);
/*
 * Reserves disk space for the states of `blocks` blocks. Otherwise, a full disk would kill the process that claims a
 * page. Returns -1 with errno set on failure.
 */
int map_reserve(const struct map_entry *entry, uint32_t blocks);

/* Returns true if the path is a database directory, and sets `*spc` and `*db`. */
bool map_find_directory(const char *path, uint32_t *spc, uint32_t *db);
/* Returns true if `path` refers to the file `name` in the data directory. */
bool map_is_file(const char *path, const char *name);
/* Returns the map entry with this index, or NULL past the last entry. */
const struct map_entry *map_entry_at(uint32_t number);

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

/* --- control.c --- */

/* Returns the control file's real location if `path` names the control file, and otherwise `path`. */
const char *control_path(const char *path);

/* --- relcache.c --- */

/* Returns true for a relation cache file that Postgres wants to delete at startup but that is still valid. */
bool relcache_stays(const char *path);

/* --- memory.c --- */

void memory_load(void);
/* True once for the descriptor of a shared memory segment that was just created. */
bool memory_is_new_segment(int fd);

/* --- memory-limit.c --- */

void memory_limit_load(void);
/* Like posix_fallocate, for a new shared memory segment. ENOMEM if the segment exceeds the limit. */
int memory_limit_allocate_segment(int fd, off_t length);
/* This process is about to wait. Between transactions, it returns its free memory to the other processes. */
void memory_limit_sleep(void);
/* The hint for an out-of-memory error. False if the limit did not cause the error. */
bool memory_limit_hint(char *hint, size_t size);

/* --- files.c --- */

/*
 * Call before using the entry's file as `path`. Creates the file if it is created on first use. Returns -1 with errno
 * set on failure.
 */
int files_make(const struct map_entry *entry, const char *path);
/* Call before listing a directory. Creates all of its mapped files that do not exist yet. */
int files_make_all(const char *directory);
/* Builds the path of the entry's file in its database directory. Returns false if the path is too long. */
bool files_path(const struct map_entry *entry, const char *directory, char *path, size_t size);
/*
 * Call before removing the entry's path. Returns true if the file was never created, and ensures that it never will be.
 */
bool files_forgo(const struct map_entry *entry);

/* --- grow.c --- */

/* The placeholder entry for relation files that are not in the map. It has no blocks. */
extern const struct map_entry no_entry;

/* Adds new blocks and files to the map. Returns the number of blocks added, or -1 with errno set. */
int64_t grow_map(void);
/* Blocks map growth until `grow_resume`. Holds nest. */
void grow_hold(void);
void grow_resume(void);
/* Call before writing blocks [first, end). Counts those that the map does not cover yet. */
void grow_count_write(int fd, uint32_t first, uint32_t end);
/* Attaches the file's map entry to the descriptor, if map growth has added one since the file was opened. */
void grow_find_entry(int fd);
/*
 * Returns true if a relation in the default tablespace is unlogged, or if that cannot be determined. An index is
 * recognizable as unlogged only after it has been built.
 */
bool grow_is_unlogged(uint32_t db, uint32_t rel);

/* --- pages.c --- */

/* Blocks all signals except those of a crash or an immediate shutdown. */
void block_signals(sigset_t *before);
void restore_signals(const sigset_t *before);

/* The shim's state for an open descriptor of a relation file. */
struct open_file {
	const struct map_entry *entry; /* NULL if the descriptor is not a relation file */
	int flags;                     /* flags passed to open() */
	uint32_t read_end;             /* the block after the last read */
	uint32_t streak;               /* number of blocks read consecutively up to read_end */
	uint32_t miss_end;             /* the block after the last fetch that a read caused */
	uint32_t run;                  /* length of the last fetch, in pages */
	struct file_key key;           /* identifies the relation file */
	bool may_get_entry;            /* true if the file has no map entry yet, but map growth may add one */
	uint32_t seen_entries;         /* the map's entry count when the file was last looked up */
	uint32_t slot_count;           /* number of mapped slots of the checksum file (checksums.c) */
	_Atomic uint64_t *slots;       /* the mapped checksum slots; NULL until first needed */
};

extern struct open_file open_files[MAX_TRACKED_FD];

static inline struct open_file *tracked(int fd)
{
	if ((unsigned)fd >= MAX_TRACKED_FD || open_files[fd].entry == NULL)
		return NULL;
	if (open_files[fd].may_get_entry && open_files[fd].seen_entries != map->entry_count)
		grow_find_entry(fd);
	return &open_files[fd];
}

static inline uint64_t page_lsn(const void *page)
{
	uint32_t halves[2];
	memcpy(halves, page, sizeof halves);
	return (uint64_t)halves[0] << 32 | halves[1];
}

/* Where a page can be read or, if it is missing, where it will be stored once fetched. */
enum page_place { IN_FILE, IN_BASE, MISSING_FROM_FILE, MISSING_FROM_BASE, IN_TRANSIT };

/* Returns where the block is. `block` must be within the entry's block count. */
enum page_place pages_place(const struct map_entry *entry, uint32_t block);
/* Marks the absent blocks of [first, end) as unshared, so that they are no longer read from the base. */
void pages_unshare(const struct map_entry *entry, uint32_t first, uint32_t end);

/*
 * Makes blocks [first, end) readable, in the local file or in the base. On failure, returns -1 with errno set to EIO or
 * to the error of the local write.
 */
int pages_ensure(int fd, uint32_t first, uint32_t end);
/*
 * Call after reading pages. Returns false if any of them may have been evicted during the read, which must then be
 * retried.
 */
bool pages_stayed(int fd);
/*
 * Like `pages_ensure`, but puts all blocks in the local file and pins them. They are not evicted while the caller has
 * an `evict_hold`.
 */
int pages_pin(int fd, uint32_t first, uint32_t end);

/* Set by a process whose misses do not predict further reads. It never fetches whole chunks. */
extern bool fetches_exactly;

/* Requests the absent blocks of [first, end), without waiting for them or claiming them. */
void pages_prefetch(int fd, uint32_t first, uint32_t end);
/* Waits until every prefetch request has been stored or has failed. */
void pages_await_prefetched(void);

/* Call before closing the descriptor, so that responses still in flight are not written through it. */
void pages_forget_fd(int fd);

/*
 * `pages_claim` claims every absent block of [first, end), and waits for other processes' claims. Afterwards, each
 * block of the range is present or claimed by the caller. If another claim does not end in time, it claims nothing and
 * returns -1 with EIO. Signals stay blocked until `pages_release` or `pages_release_cut`. `pages_release` marks the
 * claimed blocks below `present_end` as present, and the rest as absent.
 */
struct claim {
	const struct map_entry *entry;
	uint32_t first, end;
	sigset_t signals;
};
int pages_claim(struct claim *claim, const struct map_entry *entry, uint32_t first, uint32_t end);
void pages_release(struct claim *claim, uint32_t present_end);
/* Releases a claim on blocks that no longer exist, because the file was truncated or replaced. */
void pages_release_cut(struct claim *claim);

/* Returns true if all blocks of [first, end) are in the local file or in the base. */
bool pages_all_readable(const struct map_entry *entry, uint32_t first, uint32_t end);
/*
 * Returns true if all blocks of [first, end) are cached, and pins them. They cannot be evicted until they are marked
 * clean again.
 */
bool pages_all_pinned(const struct map_entry *entry, uint32_t first, uint32_t end);
/* Sets the states of blocks [first, end). The caller must have claimed them. */
void pages_set_states(const struct map_entry *entry, uint32_t first, uint32_t end, uint8_t to);

/* --- base.c --- */

#define READ_AGAIN (-2)

void base_load(void);
bool base_owns_fd(int fd);
/* Call before the descriptor number `fd` is reassigned to another file, in case the base is using it. */
void base_leave_fd(int fd);
uint64_t base_lsn(void);
/* Returns the place of a block whose state is PAGE_ABSENT. */
enum page_place base_place(const struct map_entry *entry, uint32_t block);
/* Stores pages that were fetched at `base_lsn`. Signals must be blocked. */
bool base_store(const struct map_entry *entry, uint32_t block, uint32_t count, const uint8_t *pages);
/* Like `evict_has_spare_room`, for the base. */
bool base_has_spare_room(uint32_t count);
/* Evicts up to about `most` pages if the base exceeds its limit. Signals must be blocked. */
void base_evict(uint32_t most);
/* Returns true if pages from this offset on may be in the base. `base_read` and `base_advise` require this. */
bool base_covers(int fd, off_t offset);
/* Like `checksums_read`, but also reads from the base. `length` is the sum of the parts' lengths, and must not be 0. */
ssize_t base_read(int fd, const struct iovec *parts, int count, off_t offset, size_t length);
/* Like posix_fadvise with POSIX_FADV_WILLNEED, for a range that may be in the base. */
int base_advise(int fd, off_t offset, size_t length);
/* True when the write only changes hints of a page that is in the base, and can be skipped. */
bool base_absorbs_write(int fd, const void *page, size_t length, off_t offset);

/* --- evict.c --- */

void evict_load(void);
/* Adds `pages`, which may be negative, to the count of cached pages. */
void evict_count(int64_t pages);
/* Counts page reads, and the cache misses among them. */
void evict_count_reads(uint32_t pages, uint32_t misses);
/* Until `evict_resume`, pages that `pages_pin` has pinned are not evicted. Holds nest. */
void evict_hold(void);
void evict_resume(void);
/* Evicts pages if the cache exceeds its limit. The caller must hold no claims, and must have blocked signals. */
void evict_surplus(void);
/* Returns whether `count` prefetched pages fit within the limit. Prefetching must not evict pages that are in use. */
bool evict_has_room(uint32_t count);
/*
 * Like `evict_has_room`, but also requires that no page has been evicted yet. The room that an eviction leaves is not
 * spare.
 */
bool evict_has_spare_room(uint32_t count);

/* --- clean.c --- */

/* Returns the LSN at which absent pages are fetched. */
uint64_t clean_lsn(void);
/*
 * `clean_is_command` tests whether the path is a cache command. `clean_open` executes the command, and returns NULL
 * with errno set on failure.
 */
bool clean_is_command(const char *path);
FILE *clean_open(const char *path);

/* --- wal.c --- */

/*
 * Call before opening a file. If it is a WAL segment opened for writing, waits until the agent's WAL limit allows the
 * segment.
 */
void wal_await_room(const char *path, int flags);

/* --- disk.c --- */

void disk_load(void);
/* Returns false, with errno ENOSPC, if a statement would extend a relation or temporary file on a nearly full disk. */
bool disk_may_write(int fd, off_t offset);
/*
 * Returns true if the path is a WAL segment, and sets `*start` to the segment's first LSN. Such a path is `pg_wal/`
 * followed by 8 hex digits each for the timeline and the two parts of the segment number.
 */
bool wal_is_segment(const char *path, uint64_t *start);

/* --- flush.c --- */

/* Call when a descriptor number is closed or reused for another file. */
void flush_forget(int fd);

/* --- subscriber.c --- */

/*
 * Call before sending on a socket. In a subscription's worker, waits until a quorum has all WAL written so far. Returns
 * -1 with errno set if the server stops first.
 */
int subscriber_await_quorum(void);
/*
 * Waits until a quorum has the WAL before `end`, which must already be written. With `own_wal`, waits only for the
 * local flush. Returns -1 with errno set if the server stops first.
 */
int quorum_await(uint64_t end);

/* --- decoding.c --- */

/* Call before renaming a file. Returns -1 with errno set if the rename must not happen. */
int decoding_before_rename(const char *from, const char *to);
void decoding_renamed(const char *from, const char *to);
void decoding_unlinked(const char *path);
/*
 * Call with the result of `open`. Returns the descriptor to use, which may be that of a WAL segment that was just
 * fetched.
 */
int decoding_opened(const char *path, int flags, int fd);
void decoding_forget(int fd);
/*
 * Call before a read. For WAL that is being decoded, waits until a quorum has the bytes. Returns -1 with errno set on
 * failure.
 */
int decoding_before_read(int fd, off_t offset, size_t length);

/* --- handoff.c --- */

void handoff_load(void);
/* Reads the bytes that the proxy had already received from this client. Returns 0 when none are left. */
ssize_t handoff_read(int fd, void *bytes, size_t length, int flags);
/* Returns true if the bytes to send are a response that the proxy has already sent to the client. */
bool handoff_is_sent(int fd, size_t length);
/* True for a TLS client that is not authenticated yet. Sets its descriptor and that of the connection to the proxy. */
bool handoff_is_tls(int *client, int *proxy);
/*
 * Call `handoff_sleep` before the process waits for an event, and `handoff_closed` after it has closed a descriptor.
 */
void handoff_sleep(void);
void handoff_closed(int fd);

/* --- probe.c --- */

/* Must be called before any other hook is installed. Terminates a server that the shim does not support. */
void probe_load(void);

/* --- owner.c --- */

void owner_load(void);

/* Installs the hooks of upgrade.c. Called instead of `owner_load` under pg_upgrade. */
void upgrade_load(void);

/* Installs the hooks of shard.c. Must be called after `owner_load`. */
void shard_load(void);

/* --- catalog.c --- */

void catalog_load(void);

/* --- role.c --- */

void role_load(void);
/*
 * A security context bit that Postgres does not use. It marks queries that the shim runs itself, which contain no user
 * code.
 */
#define WORK_OF_SHIM 0x4000

/* --- prefetch.c --- */

void prefetch_load(void);

/* --- outgoing.c --- */

void outgoing_load(void);
/* Calls libc's connect without the restrictions, for the shim's own connections. */
int outgoing_connect(int fd, const struct sockaddr *address, socklen_t length);
bool outgoing_may_open(const char *path, int flags);

/* --- error-hints.c --- */

void refusal_load(void);

/* --- forward.c --- */

/* Whether the pool forwards this backend's writes. */
bool forward_is_open(void);
/* Whether the current statement must fail because it belongs on the primary. */
bool forward_is_refusing(void);
/*
 * Call when Postgres or one of its libraries connects this socket or sends on it. The shim's own connections do not
 * count.
 */
void forward_note_socket_use(int fd);

/* --- extension.c --- */

void extension_load(void);
/* Opens an extension's control file with `trusted = true` appended. Returns NULL if the file needs no change. */
FILE *extension_open(const char *path);
/*
 * Looks up why an owner may not create the extension that Postgres' message names. Returns false if no reason is
 * configured.
 */
bool extension_refusal(const char *message, char *reason, size_t size);

/* --- installed.c --- */

void installed_load(void);
/*
 * Returns the file of an installed package that stands in for `path`, or else `path`. The result is valid until the
 * next call.
 */
const char *installed_path(const char *path);
/* Whether `path` is the control file of the extension that a package is named after. */
bool installed_is_main_control(const char *path);
DIR *installed_opendir(const char *path);
/* Builds the hint for an error about a missing extension or library. Returns false for other errors. */
bool installed_hint(const char *source_file, const char *message_id, const char *message, char *hint, size_t size);

/* --- platform-request.c --- */

void question_load(void);
/*
 * `question_is` tests whether the path is a request to the platform. `question_open` returns a stream with the
 * response, or NULL with errno set.
 */
bool question_is(const char *path);
FILE *question_open(const char *path);

/* --- wire.c --- */

enum wire_result { WIRE_OK, WIRE_LOST, WIRE_REFUSED };

/*
 * Connects to the pageserver if this process has no connection. Returns WIRE_LOST if the pageserver is unreachable, and
 * WIRE_REFUSED if it rejects the connection.
 */
enum wire_result wire_connect(int64_t deadline_ms);
enum wire_result wire_send(const void *bytes, size_t length, int64_t deadline_ms);
enum wire_result wire_receive(void *bytes, size_t length, int64_t deadline_ms);
/* Connects, sends the request and receives its pages. Sets the request's op. No other request may be in flight. */
enum wire_result wire_get_pages(struct page_request request, uint8_t *pages, int64_t deadline_ms);
void wire_drop(void);
/* Returns the hint flags to add to the op of a request for relation pages at this LSN, on the current connection. */
uint32_t wire_hints(uint64_t lsn);
/* Returns this process's pageserver socket, or -1. */
int wire_fd(void);
/*
 * Returns a counter that increases when the connection is dropped, and after a fork. Requests from an earlier
 * generation get no response.
 */
uint64_t wire_generation(void);
int64_t now_ms(void);
void pause_ms(int64_t duration_ms);

#endif
