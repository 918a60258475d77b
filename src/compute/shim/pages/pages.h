/*
 * The functions that fetch, claim and evict the pages of relation files.
 *
 * Invariants:
 * - A page leaves the state `absent` only by a compare-and-swap to `claimed`. Only the claiming process writes that
 *   page to the local file, and it changes the state only after the write has returned. A page becomes `absent` again
 *   through a claim too, and only from `clean`.
 * - A process marks a cached page `present` before writing it, so that the page cannot be evicted. A reader checks
 *   after the read whether any page was evicted meanwhile.
 * - A process that holds claims for a fetch never waits for another claim. A process that holds claims for a write or
 *   truncation waits only for claims on higher blocks of the same entry. This rules out deadlocks.
 * - Signals are blocked while claims are held or the connection is in use, except for those of a crash or an immediate
 *   shutdown. A signal handler that longjmps therefore cannot leak a claim. Signals are not blocked during sleeps.
 * - The page code allocates no memory. Postgres is single-threaded, and so is the shim's state.
 */
#ifndef STRATA_PAGES_H
#define STRATA_PAGES_H

#include "map.h"

/* --- control.c --- */

/* Returns the control file's real location if `path` names the control file, and otherwise `path`. */
const char *control_path(const char *path);

/* --- relcache.c --- */

/* Returns true for a relation cache file that Postgres wants to delete at startup but that is still valid. */
bool relcache_stays(const char *path);

/* --- files.c --- */

/* Loads the sizes of a kept cache's relation files. Returns NULL, or a description of the problem. */
const char *files_load(void);
/*
 * Call before any use of the relation file `key` as `path`. At the first use since a wake, restores the size that the
 * file had at the suspend. Returns -1 with errno set on failure.
 */
int files_check(const struct file_key *key, const char *path);
/* Returns the directory to open for a listing of `directory`. */
const char *files_listed(const char *directory);
/*
 * Call before using the relation file of a page map entry as `path`. Creates the file if that was deferred until its
 * first use. Returns -1 with errno set on failure.
 */
int files_make(const struct map_entry *entry, const char *path);
/*
 * Call before listing a directory. Creates those of its relation files that the page map lists but that do not exist
 * yet, and checks those of a kept cache.
 */
int files_make_all(const char *directory);
/*
 * Builds the path of a page map entry's relation file in its database directory. Returns false if the path is too long.
 */
bool files_path(const struct map_entry *entry, const char *directory, char *path, size_t size);
/*
 * Cancels the on-demand creation of a page map entry's relation file. Call before removing the file. Returns true if
 * the file had not been created yet, in which case it never will be.
 */
bool files_forgo(const struct map_entry *entry);

/* --- grow.c --- */

/* A dummy entry, with no blocks, for relation files that are not in the page map. */
extern const struct map_entry no_entry;

/* Adds new blocks and relation files to the page map. Returns the number of blocks added, or -1 with errno set. */
int64_t grow_map(void);
/* Prevents blocks and files from being added to the page map until `grow_resume` is called. Calls can be nested. */
void grow_hold(void);
void grow_resume(void);
/*
 * Call before writing blocks [first, end). Adds those that are not in the page map yet to a shared counter, which the
 * compute agent uses to decide when to extend the map.
 */
void grow_count_write(int fd, uint32_t first, uint32_t end);
/*
 * Attaches the file's page map entry to the descriptor, if the page map has gained that entry since the file was
 * opened.
 */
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
	uint32_t read_end;             /* the block number that follows the last read through this descriptor */
	uint32_t streak;               /* number of blocks read consecutively up to read_end */
	uint32_t scanned;              /* like `streak`, but continues after a short jump forward */
	uint32_t miss_end;             /* the block number that follows the last range fetched for a read */
	uint32_t run;                  /* length of the last fetch, in pages */
	struct file_key key;           /* identifies the relation file */
	bool may_get_entry;            /* true if the file has no page map entry yet, but may get one when the map grows */
	uint32_t seen_entries;         /* the page map's entry count when the file was last looked up */
	uint32_t slot_count;           /* number of mapped slots of the checksum file (checksums.c) */
	_Atomic uint64_t *slots;       /* the mapped checksum slots; NULL until first needed */
	/* the lender's mapped checksum slots for the same file (borrow.c); NULL until first needed */
	const _Atomic uint64_t *lent_slots;
	size_t lent_slot_bytes;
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

/*
 * Where a page can be read or, if it is missing, where it will be stored once fetched. A page that
 * can be borrowed from a lender counts as IN_BASE, except within base.c and borrow.c.
 */
enum page_place {
	IN_FILE,
	IN_BASE,
	MISSING_FROM_FILE,
	MISSING_FROM_BASE,
	IN_TRANSIT,
	IN_LENDERS_FILE,
	IN_LENDERS_BASE
};

/*
 * Returns where a block is: in the local file, in the base, or missing from the one in which it will be stored. Returns
 * IN_TRANSIT while a process is fetching, writing or evicting it. `block` must be below the entry's block count.
 */
enum page_place pages_place(const struct map_entry *entry, uint32_t block);
/*
 * Marks the base's copies of the absent blocks in [first, end) as invalid, so that these blocks are fetched into the
 * compute's own file instead.
 */
void pages_unshare(const struct map_entry *entry, uint32_t first, uint32_t end);

/*
 * Makes blocks [first, end) readable, in the local file or in the base. On failure, returns -1 with errno set to EIO,
 * to ECANCELED after an interrupt, or to the error of the local write.
 */
int pages_ensure(int fd, uint32_t first, uint32_t end);
/* The total time that this process has spent fetching absent pages, or waiting for them. */
extern int64_t pages_waited_us;
/*
 * Call after reading pages. Returns false if any of them may have been evicted during the read, which must then be
 * retried.
 */
bool pages_stayed(int fd);
/*
 * Fetches blocks [first, end) into the local file, even those that the base has, and pins them. They are not evicted
 * until the caller ends its `evict_hold`.
 */
int pages_pin(int fd, uint32_t first, uint32_t end);

/*
 * True in the process that prewarms the cache (warm.c). If true, a cache miss never fetches the whole aligned chunk of
 * blocks around the missing page, because this process's misses do not predict further reads.
 */
extern bool fetches_exactly;

/* Call for each read of blocks [first, end), after they have been fetched. */
void pages_note_read(struct open_file *file, uint32_t first, uint32_t end);
/*
 * Makes one attempt to fetch `count` pages from block `*first` on, at the base's LSN, and stores them nowhere but in
 * `to`. If a pending request has that block, returns that request's pages instead, and updates `*first`. `to` must have
 * room for MAX_RUN pages. Returns the number of pages, or 0 on failure.
 */
uint32_t pages_fetch_unstored(int fd, uint32_t *first, uint32_t count, uint8_t *to);

/* Requests the absent blocks of [first, end), without waiting for them or claiming them. */
void pages_prefetch(int fd, uint32_t first, uint32_t end);
/* Waits until every prefetch request has been stored or has failed. */
void pages_await_prefetched(void);

/* Prevents prefetched pages that are still in flight from being written to `fd`. Call before closing the descriptor. */
void pages_forget_fd(int fd);

/*
 * A claim gives one process exclusive access to the absent blocks of a range.
 *
 * `pages_claim` claims every absent block of [first, end), and waits for other processes to release theirs. Afterwards,
 * each block of the range is present or claimed by the caller. If the wait times out, it claims nothing and returns -1
 * with EIO. Signals stay blocked until `pages_release` or `pages_release_cut`.
 *
 * `pages_release` marks the claimed blocks below `present_end` as present, and the other claimed blocks as absent.
 */
struct claim {
	const struct map_entry *entry;
	uint32_t first, end;
	sigset_t signals;
};
int pages_claim(struct claim *claim, const struct map_entry *entry, uint32_t first, uint32_t end);
void pages_release(struct claim *claim, uint32_t present_end);
/*
 * Releases this process's exclusive claim on blocks that no longer exist, because the relation file was truncated or
 * replaced.
 */
void pages_release_cut(struct claim *claim);

/* Returns true if all blocks of [first, end) are in the local file or in the base. */
bool pages_all_readable(const struct map_entry *entry, uint32_t first, uint32_t end);
/*
 * Protects blocks [first, end) from eviction, and returns true if all of them are cached. A block becomes evictable
 * again only after the compute agent confirms that storage has its current version.
 */
bool pages_all_pinned(const struct map_entry *entry, uint32_t first, uint32_t end);
/* Sets the page map states of blocks [first, end). The caller must have claimed the blocks. */
void pages_set_states(const struct map_entry *entry, uint32_t first, uint32_t end, uint8_t to);

/* --- pass-through.c --- */

/*
 * Reads the whole pages [first, end) without caching them, if the read belongs to the first scan of a large relation.
 * Returns false if the caller must read them in the ordinary way.
 */
bool pass_through(int fd, const struct iovec *parts, int count, uint32_t first, uint32_t end);

/* --- base.c --- */

#define READ_AGAIN (-2)

void base_load(void);
bool base_owns_fd(int fd);
/*
 * Call before descriptor number `fd` is reused for another file. If `fd` is the descriptor of the base's `pages` file,
 * this moves that descriptor to another number.
 */
void base_leave_fd(int fd);
uint64_t base_lsn(void);
/* Returns true if `header` begins an intact `states` file of `length` bytes, for the base that the page map names. */
bool base_is_of(const struct map_header *page_map, const struct base_header *header, off_t length);
/* Returns true if page number `page` is filled in the base whose mapped `states` file begins with `header`. */
bool base_has(const struct base_header *header, uint32_t page);
/* Returns true if `bytes` match the checksum of page number `page` in that base. */
bool base_matches(const struct base_header *header, uint32_t page, const void *bytes);
/*
 * Locates a block whose state is PAGE_ABSENT. The result says either that the base has the block, or where the block
 * will be stored once it is fetched.
 */
enum page_place base_place(const struct map_entry *entry, uint32_t block);
/* Returns true if the base has never had the block, and no compute has passed it through. The base must cover it. */
bool base_is_unread(const struct map_entry *entry, uint32_t block);
/* Records that a compute has read a block without storing it in the base, which must cover it. */
void base_note_passed(const struct map_entry *entry, uint32_t block);
/* Stores pages that were fetched at `base_lsn` in the base. Signals must be blocked. */
bool base_store(const struct map_entry *entry, uint32_t block, uint32_t count, const uint8_t *pages);
/*
 * Returns whether the base has room for prefetched pages without eviction, as `evict_has_spare_room` does for the
 * compute's own files.
 */
bool base_has_spare_room(uint32_t count);
/*
 * Evicts pages from the base if it exceeds its size limit, and stops once `most` or more are freed. Signals must be
 * blocked.
 */
void base_evict(uint32_t most);
/*
 * Returns true if the file's pages from `offset` on may be in the base. Call `base_read` and `base_advise` only if it
 * does.
 */
bool base_covers(int fd, off_t offset);
/*
 * Like `checksums_read`, but also reads pages from the base. `length` is the total size of the buffers in `parts`, and
 * must not be 0.
 */
ssize_t base_read(int fd, const struct iovec *parts, int count, off_t offset, size_t length);
/*
 * Tells the kernel that a range of a relation file will be read soon, as POSIX_FADV_WILLNEED does. Use it if some pages
 * of the range may be stored in the base.
 */
int base_advise(int fd, off_t offset, size_t length);
/*
 * Returns true if the write can be skipped, because the page is read from the base and the write changes only its hint
 * bits.
 */
bool base_absorbs_write(int fd, const void *page, size_t length, off_t offset);

/* --- evict.c --- */

void evict_load(void);
/* Adds `pages`, which may be negative, to the count of cached pages. */
void evict_count(int64_t pages);
/* Counts page reads, and the cache misses among them. */
void evict_count_reads(uint32_t pages, uint32_t misses);
/*
 * `evict_hold` protects the pages that `pages_pin` pins from eviction, until `evict_resume` is called. The calls can be
 * nested.
 */
void evict_hold(void);
void evict_resume(void);
/*
 * Evicts pages if the cache exceeds its limit. The caller must not have claimed any page, and must have blocked
 * signals.
 */
void evict_surplus(void);
/*
 * Returns whether `count` prefetched pages fit within the cache limit. Prefetching must not evict pages that are in
 * use.
 */
bool evict_has_room(uint32_t count);
/*
 * Returns true if `count` more pages fit within the cache limit and no page has ever been evicted. After an eviction
 * the cache counts as full, even if it is currently below its limit.
 */
bool evict_has_spare_room(uint32_t count);

/* --- clean.c --- */

/* Returns the LSN at which absent pages are fetched. */
uint64_t clean_lsn(void);
/*
 * The compute agent controls the page cache by reading virtual files, whose paths are commands. `clean_is_command`
 * returns true for such a path. `clean_open` executes the command, and returns NULL with errno set on failure.
 */
bool clean_is_command(const char *path);
FILE *clean_open(const char *path);

/* --- prefetch.c --- */

void prefetch_load(void);

/* --- wire.c --- */

enum wire_result { WIRE_OK, WIRE_LOST, WIRE_REFUSED };

/*
 * Connects to the pageserver if this process has no connection. Returns WIRE_LOST if the pageserver is unreachable, and
 * WIRE_REFUSED if it rejects the connection.
 */
enum wire_result wire_connect(int64_t deadline_ms);
enum wire_result wire_send(const void *bytes, size_t length, int64_t deadline_ms);
enum wire_result wire_receive(void *bytes, size_t length, int64_t deadline_ms);
/*
 * Connects to the pageserver, sends the request and receives its pages. Sets the request's opcode. No other request may
 * be in flight.
 */
enum wire_result wire_get_pages(struct page_request request, uint8_t *pages, int64_t deadline_ms);
/*
 * Returns true if the pageserver is downloading or rebuilding a layer, in which case a read may wait beyond its usual
 * timeout. Reconnects to find out, because the pageserver reports this only in its handshake response (api/pages.ts).
 */
bool wire_is_repairing(int64_t deadline_ms);
void wire_drop(void);
/*
 * Returns the flags for a page request at `lsn` on the current connection. They tell the pageserver which hint bits it
 * may set in the pages that it returns.
 */
uint32_t wire_hints(uint64_t lsn);
/* Returns the socket of this process's connection to the pageserver, or -1 if it is not connected. */
int wire_fd(void);
/*
 * Returns a counter that increases when the pageserver connection is dropped, and after a fork. Requests sent under an
 * earlier value get no response.
 */
uint64_t wire_generation(void);
/* Returns true if this process has outlived its postmaster. No other process would then end its waits. */
bool is_orphaned(void);
/*
 * Returns true if a wait for a page must end, because its deadline has passed, the postmaster has died or Postgres may
 * have an interrupt to process.
 */
bool is_overdue(int64_t deadline_ms);
int64_t now_ms(void);
void pause_ms(int64_t duration_ms);

#endif
