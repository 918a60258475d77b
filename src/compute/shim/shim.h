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

/* Descriptors above this are refused for mapped files (EMFILE); Postgres' own limit is max_files_per_process, 1000. */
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
	char wal_socket[108]; /* empty: nothing is decoded here */
	dev_t data_dir_dev;
	ino_t data_dir_ino;
	pid_t postmaster; /* the server's first process, or 0 */
	bool own_wal;     /* the WAL that Postgres flushes is a copy of the log, and a commit waits for no other */
};

extern struct shim_config config;

/* The libc functions behind the wrapped names; resolved on first use. */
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

/* Other libraries' constructors may call before ours ran. */
static inline void ready(void)
{
	if (__builtin_expect(real.close == NULL, 0))
		resolve_real_calls();
}

/* --- map.c --- */

extern const struct map_header *map;
extern struct map_use *map_use; /* NULL without a map */

struct file_key {
	uint32_t spc, db, rel, fork, segment;
};

const struct map_entry *map_find(const struct file_key *key);
/* True when the path is that of a relation file in the data directory, and its key. */
bool map_key_of(const char *path, struct file_key *key);
/* The entry that a path names, or NULL. Paths that are not the data directory's are NULL. */
const struct map_entry *map_find_path(const char *path);
_Atomic uint8_t *map_states(const struct map_entry *entry);
_Atomic uint32_t *map_name(const struct map_entry *entry);
static inline bool map_is_gone(const struct map_entry *entry) { return atomic_load(map_name(entry)) == NAME_GONE; }
/* True when WAL says all about its pages. */
static inline bool map_is_logged(const struct map_entry *entry)
{
	return entry->spc == DEFAULTTABLESPACE_OID && entry->fork == 0 && entry->source_fork == 0;
}
/* Whether the entry of a map that grows can get more blocks. */
static inline bool map_has_room(const struct map_header *header, const struct map_entry *entry)
{
	bool is_catalog = entry->rel < FirstNormalObjectId && entry->rel != LargeObjectRelationId;
	return map_is_logged(entry) && !(is_catalog && (header->flags & MAP_FIXED_CATALOGS) != 0);
}
/* `end`, or the entry's count of blocks where that is less. */
static inline uint32_t map_within(const struct map_entry *entry, uint32_t end)
{
	uint32_t blocks = entry->blocks;
	return end < blocks ? end : blocks;
}

/* The state of a page that is absent again. It may have been written meanwhile, so it is never read from the base. */
static inline uint8_t map_absent_state(const struct map_entry *entry) { return entry->base_blocks > 0 ? PAGE_UNSHARED : PAGE_ABSENT; }

static inline bool map_grows(void) { return map != NULL && (map->flags & MAP_GROWS) != 0; }
/* True when the map may grow by the file. */
static inline bool map_may_get(const struct file_key *key)
{
	return map_grows() && key->spc == DEFAULTTABLESPACE_OID && key->fork == 0;
}
/* The file's entry, which is made if there is none, gets so many blocks; the new ones are present. By one process at a time, which seals the map afterwards. -1 and errno. */
int map_extend(const struct file_key *key, uint32_t blocks);
void map_seal(void);
/* Room on the disk for the states of so many blocks: a full disk would otherwise kill whoever claims a page. -1 and errno. */
int map_reserve(const struct map_entry *entry, uint32_t blocks);

/* True when the path is the folder of a database, and which. */
bool map_find_folder(const char *path, uint32_t *spc, uint32_t *db);
/* True when the path is this file of the data directory. */
bool map_is_file(const char *path, const char *name);
/* NULL past the last. */
const struct map_entry *map_entry_at(uint32_t number);

/* zlib's CRC-32, continued from `crc`. */
uint32_t crc32_of(uint32_t crc, const uint8_t *bytes, size_t length);

/* What may happen again and again is logged by a process at most this often. */
#define LOG_INTERVAL_MS 10000
/* True the first time, and when so long has passed since `logged_ms`, which then becomes now. */
bool log_is_due(int64_t *logged_ms);

/* One line to standard error, which is the server's log. */
void shim_log(const char *format, ...) __attribute__((format(printf, 1, 2)));

/* --- control.c --- */

/* Where the file lies that Postgres knows under this name: the control file elsewhere, all others there. */
const char *control_path(const char *path);

/* --- relcache.c --- */

/* True for a file that Postgres wants to remove at its start, and that is still good. */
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

/* The entry's file is about to be used under `path`: makes it when it is one that is made on first use. -1 and errno when that fails. */
int files_make(const struct map_entry *entry, const char *path);
/* The folder is about to be listed: makes all of its files. */
int files_make_all(const char *folder);
/* The path of the entry's file in the folder of its database; false when it is too long. */
bool files_path(const struct map_entry *entry, const char *folder, char *path, size_t size);
/* The name is to go: true when its file was never made, and now never will be. */
bool files_forgo(const struct map_entry *entry);

/* --- grow.c --- */

/* Of a relation file that has no entry. It has no blocks. */
extern const struct map_entry no_entry;

/* By how many blocks; -1 and errno. */
int64_t grow_map(void);
/* Until grow_resume, the map does not grow. Several holds add up. */
void grow_hold(void);
void grow_resume(void);
/* Blocks [first, end) are about to be written. */
void grow_count_write(int fd, uint32_t first, uint32_t end);
/* Gives the descriptor the entry that its file may have got. */
void grow_find_entry(int fd);
/* Of a relation in the default tablespace; true too when that cannot be told. An index shows it only when it is built. */
bool grow_is_unlogged(uint32_t db, uint32_t rel);

/* --- pages.c --- */

/* All but those of a crash or an immediate shutdown. */
void block_signals(sigset_t *before);
void restore_signals(const sigset_t *before);

/* What is remembered of a descriptor of a relation file. */
struct open_file {
	const struct map_entry *entry; /* NULL: not one */
	int flags;                     /* of open */
	uint32_t read_end;             /* the block after the last read */
	uint32_t streak;               /* blocks that were read consecutively up to read_end */
	uint32_t miss_end;             /* the block after the last fetch that a read caused */
	uint32_t run;                  /* pages of that fetch */
	struct file_key key;           /* which file it is */
	bool may_get_entry;            /* with no_entry: the map may grow by the file */
	uint32_t seen_entries;         /* and how many entries there were when it had none */
	uint32_t slot_count;           /* of its checksum file (checksums.c) */
	_Atomic uint64_t *slots;       /* NULL until they are first needed */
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

/* Where a page can be read, or where it is stored when it has been fetched. */
enum page_place { IN_FILE, IN_BASE, MISSING_FROM_FILE, MISSING_FROM_BASE, IN_TRANSIT };

/* `block` is within the entry. */
enum page_place pages_place(const struct map_entry *entry, uint32_t block);
/* Absent blocks of [first, end) are no longer read from the base. */
void pages_unshare(const struct map_entry *entry, uint32_t first, uint32_t end);

/* Makes blocks [first, end) readable, in the file or in the base. -1 and errno (EIO, or what the local write failed with) when it cannot. */
int pages_ensure(int fd, uint32_t first, uint32_t end);
/* After a read of what was made present: false when some of it may have left meanwhile, and the read has to be made again. */
bool pages_stayed(int fd);
/* The same as pages_ensure, but all blocks are in the file, and none leaves as long as there is a hold (evict_hold). */
int pages_keep(int fd, uint32_t first, uint32_t end);

/* Set by a process whose misses do not predict further reads. It never fetches whole chunks. */
extern bool fetches_exactly;

/* Asks for those of blocks [first, end) that are absent, without waiting and without claims. */
void pages_prefetch(int fd, uint32_t first, uint32_t end);
/* Until all that was asked for so is stored, or will not come. */
void pages_await_prefetched(void);

/* The descriptor is about to be closed: answers still under way may not be written through it. */
void pages_forget_fd(int fd);

/*
 * Claims every absent block of [first, end), waiting for claims of others; after it every block of the range is present or ours.
 * -1 with EIO when another's claim did not end in time (then nothing is claimed). Signals stay blocked until pages_release, which makes
 * the claimed blocks below `present_end` present and returns the rest to absent, or pages_release_cut.
 */
struct claim {
	const struct map_entry *entry;
	uint32_t first, end;
	sigset_t signals;
};
int pages_claim(struct claim *claim, const struct map_entry *entry, uint32_t first, uint32_t end);
void pages_release(struct claim *claim, uint32_t present_end);
/* The file ends before them, or is another one. */
void pages_release_cut(struct claim *claim);

/* True when all are in the file or in the base. */
bool pages_all_readable(const struct map_entry *entry, uint32_t first, uint32_t end);
/* True when all are present, and none of them can leave before it is made clean. */
bool pages_all_kept(const struct map_entry *entry, uint32_t first, uint32_t end);
/* By whoever has claimed them. */
void pages_set_states(const struct map_entry *entry, uint32_t first, uint32_t end, uint8_t to);

/* --- base.c --- */

#define READ_AGAIN (-2)

void base_load(void);
bool base_owns_fd(int fd);
/* The number is about to be given to another file. */
void base_leave_fd(int fd);
uint64_t base_lsn(void);
/* The place of a block whose state is PAGE_ABSENT. */
enum page_place base_place(const struct map_entry *entry, uint32_t block);
/* Stores pages that were fetched at base_lsn. Signals are blocked. */
bool base_store(const struct map_entry *entry, uint32_t block, uint32_t count, const uint8_t *pages);
/* Like evict_has_spare_room. */
bool base_has_spare_room(uint32_t count);
/* Evicts about `most` pages at most, if the base exceeds its limit. Signals are blocked. */
void base_evict(uint32_t most);
/* True when pages from this offset on may be in the base. The next two functions require it. */
bool base_covers(int fd, off_t offset);
/* Like checksums_read. `length` is the sum of the parts, and is not 0. */
ssize_t base_read(int fd, const struct iovec *parts, int count, off_t offset, size_t length);
/* Like posix_fadvise with POSIX_FADV_WILLNEED. */
int base_advise(int fd, off_t offset, size_t length);
/* True when the write only changes hints of a page that is in the base, and can be skipped. */
bool base_absorbs_write(int fd, const void *page, size_t length, off_t offset);

/* --- evict.c --- */

void evict_load(void);
/* So many pages are here that were not, or (below 0) not any more. */
void evict_count(int64_t pages);
/* So many were read, of which so many were not here. */
void evict_count_reads(uint32_t pages, uint32_t misses);
/* Until evict_resume, what pages_keep has kept stays. Several holds add up. */
void evict_hold(void);
void evict_resume(void);
/* Evicts what is beyond the limit, if anything is. Holding no claims, with signals blocked. */
void evict_surplus(void);
/* For so many pages that nobody needs yet: those that somebody reads are not to leave for them. */
bool evict_has_room(uint32_t count);
/* The same, and no page has been evicted yet: each eviction leaves some room, which is not spare. */
bool evict_has_spare_room(uint32_t count);

/* --- clean.c --- */

/* The LSN at which absent pages are fetched. */
uint64_t clean_lsn(void);
/* True when the path is a command, and clean_open does it; NULL and errno when it cannot. */
bool clean_is_command(const char *path);
FILE *clean_open(const char *path);

/* --- wal.c --- */

/* A file is about to be opened: if it is a segment of WAL, to write to, waits until there is room for it. */
void wal_await_room(const char *path, int flags);

/* --- disk.c --- */

void disk_load(void);
/* False, with errno ENOSPC, when a statement would extend a relation or temporary file on a nearly full disk. */
bool disk_may_write(int fd, off_t offset);
/* True when the path is that of a segment, `pg_wal/` and 8 digits each of the timeline and the two parts of its number; and where it begins. */
bool wal_is_segment(const char *path, uint64_t *start);

/* --- flush.c --- */

/* The descriptor is, or will be, another file's. */
void flush_forget(int fd);

/* --- subscriber.c --- */

/* This process is about to send. When that is for a subscription: waits until a quorum has all WAL that there is. -1 and errno when the server stops before. */
int subscriber_settle(void);
/* Waits until a quorum has the WAL before `end`, which is written; where this server's own is enough, until that is flushed. -1 and errno when the server stops before. */
int quorum_await(uint64_t end);

/* --- decoding.c --- */

/* A file is about to get its name: -1 and errno when it must not. */
int decoding_before_rename(const char *from, const char *to);
void decoding_renamed(const char *from, const char *to);
void decoding_unlinked(const char *path);
/* What `open` gave for the path, or what it gives after all. */
int decoding_opened(const char *path, int flags, int fd);
void decoding_forget(int fd);
/* The bytes are about to be read. -1 and errno when they cannot be had. */
int decoding_before_read(int fd, off_t offset, size_t length);

/* --- handover.c --- */

void handover_load(void);
/* Bytes that the proxy had read from this client; 0 when there are none left. */
ssize_t handover_read(int fd, void *bytes, size_t length, int flags);
/* True when what is to be sent is an answer that the client has got from the proxy. */
bool handover_is_sent(int fd, size_t length);
/* True for a TLS client that is not authenticated yet. Sets its descriptor and that of the connection to the proxy. */
bool handover_is_tls(int *client, int *proxy);
/* This process is about to wait for something, or has closed a descriptor. */
void handover_sleep(void);
void handover_closed(int fd);

/* --- probe.c --- */

/* Before any other hook is installed. Ends a server that the shim does not support. */
void probe_load(void);

/* --- owner.c --- */

void owner_load(void);

/* upgrade.c: instead of owner_load. */
void upgrade_load(void);

/* shard.c: after owner_load. */
void shard_load(void);

/* --- catalog.c --- */

void catalog_load(void);

/* --- role.c --- */

void role_load(void);
/* A bit of the security context that Postgres has no use for: the shim runs these functions, and no user has a hand in them. */
#define WORK_OF_SHIM 0x4000

/* --- prefetch.c --- */

void prefetch_load(void);

/* --- outgoing.c --- */

void outgoing_load(void);
/* The libc's own connect, for the shim itself. */
int outgoing_connect(int fd, const struct sockaddr *address, socklen_t length);
bool outgoing_may_open(const char *path, int flags);

/* --- refusal.c --- */

void refusal_load(void);

/* --- forward.c --- */

/* Whether the pool forwards this backend's writes. */
bool forward_is_open(void);
/* Whether the current statement must fail because it belongs on the primary. */
bool forward_is_refusing(void);
/* Postgres or one of its libraries connects this socket, or sends on it. The shim's own connections do not count. */
void forward_note_socket_use(int fd);

/* --- extension.c --- */

void extension_load(void);
/* The control file with what is added to it; NULL when that is nothing. */
FILE *extension_open(const char *path);
/* Why an owner may not create the extension that Postgres' message names. False when nobody said. */
bool extension_refusal(const char *message, char *reason, size_t size);

/* --- installed.c --- */

void installed_load(void);
/* The file of an installed package that stands in for `path`, or else `path`. Valid until the next call. */
const char *installed_path(const char *path);
/* Whether `path` is the control file of the extension that a package is named after. */
bool installed_is_main_control(const char *path);
DIR *installed_opendir(const char *path);
/* The hint for an error about a missing extension or library. False for other errors. */
bool installed_hint(const char *source_file, const char *message_id, const char *message, char *hint, size_t size);

/* --- question.c --- */

void question_load(void);
/* True when the path is a question, and question_open gives its answer; NULL and errno when there is none. */
bool question_is(const char *path);
FILE *question_open(const char *path);

/* --- wire.c --- */

enum wire_result { WIRE_OK, WIRE_LOST, WIRE_REFUSED };

/* Connects if this process has no connection. WIRE_LOST: not reachable; WIRE_REFUSED: reached, and it does not want us. */
enum wire_result wire_connect(int64_t deadline_ms);
enum wire_result wire_send(const void *bytes, size_t length, int64_t deadline_ms);
enum wire_result wire_receive(void *bytes, size_t length, int64_t deadline_ms);
/* Connects, sends the request and receives its pages. Sets the request's op. No other request may be under way. */
enum wire_result wire_get_pages(struct page_request request, uint8_t *pages, int64_t deadline_ms);
void wire_drop(void);
/* What to add to the op of a request for relation pages at this LSN, on the current connection. */
uint32_t wire_hints(uint64_t lsn);
/* The socket of this process, or -1. */
int wire_fd(void);
/* Grows by one with each connection that is dropped, and after a fork: what was asked before is not coming. */
uint64_t wire_generation(void);
int64_t now_ms(void);
void pause_ms(int64_t duration_ms);

#endif
