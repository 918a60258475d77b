/*
 * The page state machine: which process may access an absent page, and how the page becomes present.
 *
 * - Read: the absent pages of the range are claimed as one run, with read-ahead if reads are sequential. They are
 *   fetched, written to the local file and marked present. The reader then waits for pages that other processes have
 *   claimed.
 * - Write: the writer waits for other processes' claims, and holds claims on absent pages during the write. Clean pages
 *   become present, because the pageserver's version is now outdated.
 * - Prefetch: pages are requested without a claim, because a claim held by an idle process would block all others. The
 *   response is consumed by this process's next fetch, or by a read of one of the pages. Pages that are still absent
 *   are then claimed, stored and marked present, and the rest are discarded. The whole response is discarded if the
 *   fetch LSN has advanced, because a page may have been fetched, modified and evicted in the meantime.
 *
 * A page that equals the base's copy (base.c) is fetched at the base's LSN and stored in the base, and its state stays
 * `absent`. Its claim only prevents this compute's processes from fetching it twice. Each request is either for the
 * base or for the local file.
 *
 * A call fails with EIO if no page arrives for `config.fetch_timeout_ms`, if the pageserver returns errors for
 * REFUSED_PATIENCE_MS, or if the postmaster dies while the call waits. A read also fails if its statement is cancelled
 * (interrupt.c). Writes and truncations are never interrupted.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/futex.h>
#include <string.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>

#include "../server.h"
#include "checksums.h"
#include "pages.h"

#define REFUSED_PATIENCE_MS 3000
#define MAX_BACKOFF_MS 500
#define FUTEX_TIMEOUT_MS 100
#define HELLO_TIMEOUT_MS 5000
#define MAX_ASKED 64
#define MAX_SKIP 4096
#define SMALL_STEP 32
#define SMALL_FILE 16
/*
 * A read fetches a whole aligned chunk of MAX_RUN blocks once the chunk contains this many separate ranges of cached
 * pages. A relation of a segment (1 GB) or more needs DENSE_RUNS_LARGE, at which point the single-page fetches have
 * cost about as much as the chunk. Uniform reads make all chunks dense at about the same time, and queries are then
 * slow until nearly the whole relation is fetched. That is acceptable only for a small relation.
 */
#define DENSE_RUNS 6
#define DENSE_RUNS_LARGE 24
/*
 * Reads count as a scan after SCAN_BLOCKS ascending blocks. A scan that meets a short gap also fetches the gaps ahead
 * of it, in a window of SCAN_WINDOW_FACTOR times the blocks that it has read, but at most MAX_SKIP blocks.
 */
#define SCAN_BLOCKS 16
#define SCAN_WINDOW_FACTOR 8
#define SKIPPED_RANGES 16
#define MAX_ASKED_PAGES (2 * MAX_RUN)
/* How long a process stops reading ahead after other processes have fetched the pages that it requested. */
#define SHARED_SCAN_MS 1000
#define POSTMASTER_DIED "the postmaster has died"

struct open_file open_files[MAX_TRACKED_FD];

/* A request in flight on this process's pageserver connection. `ring` holds these requests, oldest first. */
struct asked {
	uint32_t id;
	const struct map_entry *entry;
	/* the relation file that receives the fetched pages; -1 if it has been closed, in which case they are discarded */
	int fd;
	uint32_t block, count;
	uint64_t lsn;
	bool for_base;
	bool claimed;
};

static struct asked ring[MAX_ASKED];
static unsigned ring_start, ring_length;
static uint64_t ring_generation;
static uint32_t last_request_id;
static int64_t no_prefetch_before_ms, no_read_ahead_before_ms;
static char refusal[256];
bool fetches_exactly;

/* Receives fetched pages. Aligned for descriptors opened with O_DIRECT. */
static uint8_t buffer[MAX_RUN * PAGE_SIZE_BYTES] __attribute__((aligned(4096)));

/* --- signals --- */

void block_signals(sigset_t *before)
{
	static const int deadly[] = {SIGQUIT, SIGABRT, SIGSEGV, SIGBUS, SIGFPE, SIGILL, SIGTRAP, SIGSYS};
	sigset_t all;
	sigfillset(&all);
	for (size_t i = 0; i < sizeof deadly / sizeof *deadly; i++)
		sigdelset(&all, deadly[i]);
	sigprocmask(SIG_BLOCK, &all, before);
}

void restore_signals(const sigset_t *before) { sigprocmask(SIG_SETMASK, before, NULL); }

/* --- page states --- */

static _Atomic uint32_t *word_of(_Atomic uint8_t *state)
{
	return (_Atomic uint32_t *)((uintptr_t)state & ~(uintptr_t)3);
}

/*
 * Sets a page's state, wakes any waiters, and returns the previous state. The caller must have claimed or pinned the
 * page.
 */
static uint8_t set_state(_Atomic uint8_t *state, uint8_t to)
{
	uint8_t before = atomic_exchange(state, to);
	if (before == PAGE_CLAIMED_AWAITED)
		syscall(SYS_futex, word_of(state), FUTEX_WAKE, INT_MAX, NULL, NULL, 0);
	return before;
}

void pages_set_states(const struct map_entry *entry, uint32_t first, uint32_t end, uint8_t to)
{
	_Atomic uint8_t *states = map_states(entry);
	for (uint32_t block = first; block < end; block++)
		set_state(&states[block], to);
}

static enum page_place place_of(const struct map_entry *entry, uint32_t block, uint8_t state)
{
	if (is_present(state))
		return IN_FILE;
	return state == PAGE_ABSENT ? base_place(entry, block) : state == PAGE_UNSHARED ? MISSING_FROM_FILE : IN_TRANSIT;
}

enum page_place pages_place(const struct map_entry *entry, uint32_t block)
{
	return place_of(entry, block, atomic_load_explicit(&map_states(entry)[block], memory_order_acquire));
}

static bool is_missing(enum page_place place) { return place == MISSING_FROM_FILE || place == MISSING_FROM_BASE; }

void pages_unshare(const struct map_entry *entry, uint32_t first, uint32_t end)
{
	for (uint32_t block = first; block < end && block < entry->base_blocks; block++) {
		uint8_t expected = PAGE_ABSENT;
		atomic_compare_exchange_strong(&map_states(entry)[block], &expected, PAGE_UNSHARED);
	}
}

static bool claim_one(_Atomic uint8_t *state)
{
	uint8_t seen = atomic_load(state);
	return is_absent(seen) && atomic_compare_exchange_strong(state, &seen, PAGE_CLAIMED);
}

/*
 * Reserves up to `limit` consecutive blocks, starting at `first`, so that only this process fetches them. Returns the
 * number of blocks claimed. All of them must have the destination that `missing` names (the base or the local file), so
 * it stops at the first block that does not.
 */
static uint32_t claim_run(const struct map_entry *entry, uint32_t first, uint32_t limit, enum page_place missing)
{
	_Atomic uint8_t *states = map_states(entry);
	uint32_t count = 0;
	for (; count < limit; count++) {
		uint8_t seen = atomic_load(&states[first + count]);
		if (place_of(entry, first + count, seen) != missing ||
		    !atomic_compare_exchange_strong(&states[first + count], &seen, PAGE_CLAIMED))
			break;
	}
	return count;
}

/*
 * Waits until no other process is fetching, writing or evicting the page. Returns false if `is_overdue` ends the wait.
 */
static bool wait_for_claim(_Atomic uint8_t *state, int64_t deadline_ms)
{
	_Atomic uint32_t *word = word_of(state);
	unsigned shift = 8 * ((uintptr_t)state & 3);
	for (;;) {
		uint8_t seen = PAGE_CLAIMED;
		if (!atomic_compare_exchange_strong(state, &seen, PAGE_CLAIMED_AWAITED) && seen != PAGE_CLAIMED_AWAITED)
			return true;
		uint32_t value = atomic_load(word);
		if (((value >> shift) & 0xff) != PAGE_CLAIMED_AWAITED)
			continue;
		if (is_overdue(deadline_ms))
			return false;
		struct timespec timeout = {.tv_nsec = FUTEX_TIMEOUT_MS * 1000000L};
		syscall(SYS_futex, word, FUTEX_WAIT, value, &timeout, NULL, 0);
	}
}

/*
 * Used to detect an eviction during a read. When this process checks that pages are cached, it saves the shared count
 * of evicted pages, and the relation file's block count in the page map. The check does not cover blocks past that
 * count.
 */
static uint64_t seen_evictions;
static uint32_t seen_blocks;

bool pages_all_readable(const struct map_entry *entry, uint32_t first, uint32_t end)
{
	_Atomic uint8_t *states = map_states(entry);
	end = map_within(entry, end);
	seen_evictions = map_use == NULL ? 0 : atomic_load(&map_use->evictions);
	for (uint32_t block = first; block < end; block++) {
		uint8_t state = atomic_load_explicit(&states[block], memory_order_acquire);
		if (state == PAGE_CLEAN_UNUSED && atomic_compare_exchange_strong(&states[block], &state, PAGE_CLEAN))
			continue;
		if (!is_present(state) && place_of(entry, block, state) != IN_BASE)
			return false;
	}
	return true;
}

bool pages_stayed(int fd)
{
	atomic_thread_fence(memory_order_acquire);
	const struct open_file *file = tracked(fd);
	if (file == NULL || map_use == NULL)
		return true;
	return atomic_load(&map_use->evictions) == seen_evictions && file->entry->blocks == seen_blocks;
}

/*
 * Pins a cached page by marking it PAGE_PRESENT, which prevents eviction. Returns false if the page is absent or
 * claimed.
 */
static bool keep(_Atomic uint8_t *state)
{
	uint8_t seen = atomic_load_explicit(state, memory_order_acquire);
	while (is_present(seen)) {
		if (seen == PAGE_PRESENT)
			return true;
		uint8_t before = seen;
		if (!atomic_compare_exchange_strong(state, &seen, PAGE_PRESENT))
			continue;
		if (before == PAGE_CUT)
			evict_count(1);
		return true;
	}
	return false;
}

bool pages_all_pinned(const struct map_entry *entry, uint32_t first, uint32_t end)
{
	_Atomic uint8_t *states = map_states(entry);
	end = map_within(entry, end);
	for (uint32_t block = first; block < end; block++)
		if (!keep(&states[block]))
			return false;
	return true;
}

/* --- storing pages in the local file --- */

/* Stores the pages of a prefetch response that are still absent. */
static void store_unclaimed(const struct asked *asked)
{
	/* If a large prefetch has pages that are no longer missing, another session is scanning the same table. */
	for (uint32_t block = asked->block; asked->count > SMALL_STEP && block < asked->block + asked->count; block++)
		if (!is_missing(pages_place(asked->entry, block))) {
			no_read_ahead_before_ms = now_ms() + SHARED_SCAN_MS;
			break;
		}
	if (asked->for_base) {
		base_store(asked->entry, asked->block, asked->count, buffer);
		return;
	}
	if (asked->fd < 0 || open_files[asked->fd].entry != asked->entry)
		return;
	uint32_t end = asked->block + asked->count;
	for (uint32_t block = asked->block; block < end;) {
		uint32_t count = claim_run(asked->entry, block, end - block, MISSING_FROM_FILE);
		if (count == 0) {
			block++;
			continue;
		}
		if (clean_lsn() != asked->lsn) {
			pages_set_states(asked->entry, block, block + count, map_absent_state(asked->entry));
			return;
		}
		const uint8_t *pages = buffer + (size_t)(block - asked->block) * PAGE_SIZE_BYTES;
		bool stored = checksums_store(asked->fd, block, count, pages) == 0;
		pages_set_states(asked->entry, block, block + count, stored ? PAGE_CLEAN : map_absent_state(asked->entry));
		if (stored)
			evict_count(count);
		block += count;
	}
}

/* --- requests and responses; signals are blocked --- */

static void sync_ring(void)
{
	uint64_t generation = wire_generation();
	if (ring_generation != generation) {
		ring_generation = generation;
		ring_start = ring_length = 0;
	}
}

static struct asked *ring_at(unsigned index) { return &ring[(ring_start + index) % MAX_ASKED]; }

/* Returns the pending pageserver request that covers the block, or NULL. */
static const struct asked *find_asked(const struct map_entry *entry, uint32_t block)
{
	sync_ring();
	for (unsigned i = 0; i < ring_length; i++) {
		const struct asked *asked = ring_at(i);
		if (asked->entry == entry && asked->fd >= 0 && block >= asked->block && block - asked->block < asked->count)
			return asked;
	}
	return NULL;
}

/* Shortens a run of `count` blocks, so that it ends before the first block of any pending request. */
static uint32_t unasked_run(const struct map_entry *entry, uint32_t first, uint32_t count)
{
	for (unsigned i = 0; i < ring_length; i++) {
		const struct asked *asked = ring_at(i);
		if (asked->entry == entry && asked->fd >= 0 && asked->block > first && asked->block - first < count)
			count = asked->block - first;
	}
	return count;
}

static uint32_t asked_pages(void)
{
	uint32_t pages = 0;
	for (unsigned i = 0; i < ring_length; i++)
		pages += ring_at(i)->count;
	return pages;
}

void pages_forget_fd(int fd)
{
	for (unsigned i = 0; i < ring_length; i++)
		if (ring_at(i)->fd == fd)
			ring_at(i)->fd = -1;
}

static enum wire_result ask(int fd, const struct map_entry *entry, uint32_t block, uint32_t count,
                            enum page_place missing, bool claimed, int64_t deadline_ms)
{
	bool for_base = missing == MISSING_FROM_BASE;
	struct page_request request = {
	    .op = OP_GET_PAGES,
	    .request_id = ++last_request_id,
	    .lsn = for_base ? base_lsn() : clean_lsn(),
	    .spc = entry->spc,
	    .db = entry->db,
	    .rel = entry->source_rel,
	    .fork = entry->source_fork,
	    .block = entry->segment * map->blocks_per_segment + block,
	    .count = count,
	};
	request.op |= wire_hints(request.lsn);
	enum wire_result result = wire_send(&request, sizeof request, deadline_ms);
	if (result != WIRE_OK)
		return result;
	*ring_at(ring_length++) =
	    (struct asked){request.request_id, entry, fd, block, count, request.lsn, for_base, claimed};
	return WIRE_OK;
}

/* Sanity check for a fetched page: its page LSN must not be later than the LSN at which it was requested. */
static bool is_plausible(const uint8_t *page, uint64_t asked_lsn) { return page_lsn(page) <= asked_lsn; }

static enum wire_result receive_refusal(uint32_t length, int64_t deadline_ms)
{
	size_t shown = length < sizeof refusal - 1 ? length : sizeof refusal - 1;
	if (wire_receive(refusal, shown, deadline_ms) != WIRE_OK)
		return WIRE_LOST;
	refusal[shown] = '\0';
	if (wire_receive(buffer, length - shown, deadline_ms) != WIRE_OK)
		return WIRE_LOST;
	return WIRE_REFUSED;
}

/* Reads the pageserver's oldest pending response into `to`, and copies its request to `*asked`. */
static enum wire_result receive(struct asked *asked, uint8_t *to, int64_t deadline_ms)
{
	*asked = *ring_at(0);
	struct page_response response;
	if (wire_receive(&response, sizeof response, deadline_ms) != WIRE_OK)
		return WIRE_LOST;
	bool pages = response.status == 0;
	if (response.request_id != asked->id || response.reserved != 0 ||
	    (pages ? response.length != asked->count * PAGE_SIZE_BYTES : response.length > MAX_MESSAGE_BYTES)) {
		static int64_t logged_ms;
		if (log_is_due(&logged_ms))
			shim_log("the pageserver sent a malformed response (request %u, status %u, length %u) to request %u for %u "
			         "pages",
			         response.request_id, response.status, response.length, asked->id, asked->count);
		wire_drop();
		return WIRE_LOST;
	}
	enum wire_result result =
	    pages ? wire_receive(to, response.length, deadline_ms) : receive_refusal(response.length, deadline_ms);
	if (result == WIRE_LOST)
		return WIRE_LOST;
	ring_start = (ring_start + 1) % MAX_ASKED;
	ring_length--;
	for (uint32_t i = 0; result == WIRE_OK && i < asked->count; i++)
		if (!is_plausible(to + (size_t)i * PAGE_SIZE_BYTES, asked->lsn)) {
			snprintf(refusal, sizeof refusal, "block %u has an LSN later than the requested one", asked->block + i);
			result = WIRE_REFUSED;
		}
	return result;
}

/*
 * Reads the pageserver's response to the oldest pending request, and stores its pages. That request must be a prefetch,
 * whose pages this process has not claimed.
 */
static enum wire_result receive_prefetched(int64_t deadline_ms)
{
	struct asked asked;
	enum wire_result result = receive(&asked, buffer, deadline_ms);
	if (result == WIRE_OK)
		store_unclaimed(&asked);
	return result == WIRE_LOST ? WIRE_LOST : WIRE_OK;
}

/*
 * Releases this process's claims on blocks that it has requested, and first stores them if `result` says that they are
 * in `buffer`. Pages that the base cannot take are marked so that the next attempt fetches them into the local file.
 * Sets `*error` if the local write fails.
 */
static enum wire_result store_claimed(int fd, const struct map_entry *entry, uint32_t block, uint32_t count,
                                      enum page_place missing, enum wire_result result, int *error)
{
	if (missing == MISSING_FROM_BASE) {
		bool stays_shared = result == WIRE_LOST || (result == WIRE_OK && base_store(entry, block, count, buffer));
		pages_set_states(entry, block, block + count, stays_shared ? PAGE_ABSENT : PAGE_UNSHARED);
		return result == WIRE_LOST ? WIRE_LOST : WIRE_OK;
	}
	if (result == WIRE_OK && checksums_store(fd, block, count, buffer) != 0)
		*error = errno;
	bool stored = result == WIRE_OK && *error == 0;
	pages_set_states(entry, block, block + count, stored ? PAGE_CLEAN : map_absent_state(entry));
	if (stored)
		evict_count(count);
	return result;
}

/*
 * Fetches blocks that this process has claimed, and marks them present. Releases the claims on failure. Sets `*error`
 * if the local write fails.
 */
static enum wire_result fetch_claimed(int fd, const struct map_entry *entry, uint32_t block, uint32_t count,
                                      enum page_place missing, int64_t deadline_ms, int *error)
{
	struct asked asked;
	enum wire_result result = WIRE_OK;
	while (result == WIRE_OK && ring_length == MAX_ASKED)
		result = receive_prefetched(deadline_ms);
	if (result == WIRE_OK)
		result = ask(fd, entry, block, count, missing, true, deadline_ms);
	while (result == WIRE_OK) {
		result = receive(&asked, buffer, deadline_ms);
		if (asked.claimed)
			break;
		if (result == WIRE_OK)
			store_unclaimed(&asked);
		else if (result == WIRE_REFUSED)
			result = WIRE_OK; /* the pageserver's rejection of a prefetch request must not fail this read */
	}
	return store_claimed(fd, entry, block, count, missing, result, error);
}

/*
 * Returns how many consecutive blocks from `first` on, up to `limit`, must be fetched into the same destination (the
 * base or the local file). Returns 0 if block `first` needs no fetch. Sets `*missing` to the result of `pages_place`
 * for that block.
 */
static uint32_t missing_run(const struct map_entry *entry, uint32_t first, uint32_t limit, enum page_place *missing)
{
	*missing = first < entry->blocks ? pages_place(entry, first) : IN_FILE;
	uint32_t count = 0;
	while (is_missing(*missing) && count < limit && first + count < entry->blocks &&
	       pages_place(entry, first + count) == *missing)
		count++;
	return count;
}

/*
 * Reads ahead: requests the blocks after the last fetch, so that they arrive while the caller processes the current
 * ones. Keeps as many requests in flight as allowed, so that the pageserver builds one response while another is in
 * transit.
 */
static void read_ahead(int fd, struct open_file *file, int64_t deadline_ms)
{
	uint32_t block = file->miss_end;
	sync_ring();
	while (wire_fd() >= 0 && ring_length < MAX_ASKED && asked_pages() + MAX_RUN <= MAX_ASKED_PAGES) {
		const struct asked *asked = find_asked(file->entry, block);
		if (asked != NULL) {
			block = asked->block + asked->count;
			continue;
		}
		enum page_place missing;
		uint32_t count = missing_run(file->entry, block, unasked_run(file->entry, block, MAX_RUN), &missing);
		if (count == 0 || ask(fd, file->entry, block, count, missing, false, deadline_ms) != WIRE_OK)
			return;
		block += count;
	}
}

/*
 * Returns true if other processes probably read the blocks after this process's current ones. Reading ahead would then
 * fetch those pages twice, because it claims nothing. The processes' own fetches already overlap each other.
 */
static bool is_scan_shared(void)
{
	return (IsInParallelMode != NULL && IsInParallelMode()) || now_ms() < no_read_ahead_before_ms;
}

/* --- reading --- */

/*
 * Finds the next block in [first, end) that a read must wait for. If any block must be fetched, returns the first such
 * block and sets `*absent`. Otherwise, returns the first block that a process has claimed, or `end` if all blocks are
 * readable.
 */
static uint32_t first_wanted(const struct map_entry *entry, uint32_t first, uint32_t end, bool *absent)
{
	uint32_t claimed = end;
	*absent = false;
	for (uint32_t block = first; block < end; block++) {
		enum page_place place = pages_place(entry, block);
		if (is_missing(place)) {
			*absent = true;
			return block;
		}
		if (place == IN_TRANSIT && claimed == end)
			claimed = block;
	}
	return claimed;
}

/*
 * Chooses the read-ahead: returns how many pages to fetch for a cache miss at `block`.
 *
 * - The count doubles if the miss continues this descriptor's last fetch. It also doubles if no block in between is
 *   missing, because shared buffers or other processes then supplied those blocks.
 * - After a small jump forward, the count stays the same, because parallel workers divide a scan into small ranges.
 * - After a larger jump forward, the count is the length of the last sequential range that was read.
 * - Any other miss fetches only the pages that the read needs.
 */
static uint32_t next_run(const struct open_file *file, uint32_t block, bool continues_read)
{
	bool doubles = continues_read;
	if (!doubles && block >= file->miss_end && block - file->miss_end <= MAX_SKIP) {
		uint32_t between = file->miss_end;
		while (between < block && !is_missing(pages_place(file->entry, between)))
			between++;
		if (file->streak >= SMALL_STEP)
			return file->streak < MAX_RUN ? file->streak : MAX_RUN;
		if (between < block)
			return block - file->miss_end <= SMALL_STEP ? file->run : 1;
		doubles = true;
	}
	/*
	 * A small file, such as most catalogs and their indexes, is fetched whole. Its other pages cost less than another
	 * round trip.
	 */
	uint32_t least = file->entry->blocks <= SMALL_FILE ? SMALL_FILE : 1;
	if (!doubles || file->run < least)
		return least;
	return file->run * 2 > MAX_RUN ? MAX_RUN : file->run * 2;
}

/*
 * Decides whether to fetch the whole aligned chunk of MAX_RUN blocks around `block`. Returns true if the chunk has many
 * separate ranges of cached pages, which suggests random reads that will reach its other pages too. A sequential scan
 * leaves only one or two ranges. Pages that any backend has cached count, and so do those that other computes have put
 * in the base.
 */
static bool is_chunk_dense(const struct map_entry *entry, uint32_t block, enum page_place missing)
{
	uint32_t first = block - block % MAX_RUN, end = map_within(entry, first + MAX_RUN), runs = 0, gained = 0;
	bool was_missing = true;
	for (uint32_t each = first; each < end; each++) {
		enum page_place place = pages_place(entry, each);
		runs += was_missing && !is_missing(place);
		gained += place == missing;
		was_missing = is_missing(place);
	}
	return runs >= (map_is_large(entry) ? DENSE_RUNS_LARGE : DENSE_RUNS) && gained >= MAX_RUN / 4;
}

/*
 * Fetches up to MAX_RUN missing pages of [at, end), with one request for each gap and all requests in flight at once.
 * The pages are claimed, so that no other process fetches them too.
 */
static enum wire_result fetch_gaps(int fd, const struct map_entry *entry, uint32_t at, uint32_t end,
                                   enum page_place missing, int64_t deadline_ms)
{
	enum wire_result result = WIRE_OK;
	while (result == WIRE_OK && ring_length > 0)
		result = receive_prefetched(deadline_ms);
	struct {
		uint32_t block, count;
	} gaps[MAX_ASKED];
	unsigned gap_count = 0;
	end = map_within(entry, end);
	for (uint32_t left = MAX_RUN; result == WIRE_OK && at < end && left > 0 && gap_count < MAX_ASKED;) {
		uint32_t count = claim_run(entry, at, end - at < left ? end - at : left, missing);
		left -= count;
		if (count > 0) {
			gaps[gap_count].block = at;
			gaps[gap_count++].count = count;
			result = ask(fd, entry, at, count, missing, true, deadline_ms);
		}
		at += count + 1;
	}
	/* Every gap must be released, even after the connection is lost. Other failures affect only their own gap. */
	for (unsigned i = 0; i < gap_count; i++) {
		struct asked asked;
		int error = 0;
		if (result != WIRE_LOST)
			result = receive(&asked, buffer, deadline_ms);
		store_claimed(fd, entry, gaps[i].block, gaps[i].count, missing, result, &error);
	}
	return result == WIRE_LOST ? WIRE_LOST : WIRE_OK;
}

/*
 * Saves later round trips if cached and missing pages alternate around `block`. A scan fetches the gaps ahead of it,
 * such as the pages that a busy lender has changed. Random reads fetch a dense chunk. `wanted` is the number of pages
 * that an ordinary fetch would request.
 *
 * Does nothing for small files, such as catalogs, so that a wake fetches no extra pages. Also does nothing if the cache
 * is nearly full, because the pages would evict others.
 */
static enum wire_result fetch_nearby_gaps(int fd, const struct open_file *file, uint32_t block, uint32_t wanted,
                                          int64_t deadline_ms)
{
	const struct map_entry *entry = file->entry;
	enum page_place missing;
	uint32_t gap = missing_run(entry, block, SMALL_STEP, &missing);
	if (gap == 0 || fetches_exactly || entry->blocks < 2 * MAX_RUN ||
	    !(missing == MISSING_FROM_BASE ? base_has_spare_room(MAX_RUN) : evict_has_spare_room(MAX_RUN)))
		return WIRE_OK;
	if (gap < SMALL_STEP && file->scanned >= SCAN_BLOCKS && block - file->read_end <= MAX_SKIP) {
		uint32_t window = file->scanned < MAX_SKIP / SCAN_WINDOW_FACTOR ? file->scanned * SCAN_WINDOW_FACTOR : MAX_SKIP;
		return fetch_gaps(fd, entry, block, block + window, missing, deadline_ms);
	}
	if ((gap >= SMALL_STEP && wanted >= SMALL_STEP) || !is_chunk_dense(entry, block, missing))
		return WIRE_OK;
	uint32_t first = block - block % MAX_RUN;
	return fetch_gaps(fd, entry, first, first + MAX_RUN, missing, deadline_ms);
}

/* Makes one attempt to fetch the absent block `block` and the blocks after it. */
static enum wire_result fetch_from(int fd, struct open_file *file, uint32_t block, uint32_t end, bool continues_read,
                                   int64_t deadline_ms, int *error)
{
	const struct map_entry *entry = file->entry;
	enum wire_result result = wire_connect(deadline_ms);
	if (result != WIRE_OK)
		return result;
	bool streaming = block == file->miss_end;
	const struct asked *asked = find_asked(entry, block);
	if (asked != NULL) {
		file->miss_end = asked->block + asked->count;
		while (result == WIRE_OK && find_asked(entry, block) != NULL)
			result = receive_prefetched(deadline_ms);
	} else {
		uint32_t limit = next_run(file, block, continues_read);
		if (limit < end - block)
			limit = end - block < MAX_RUN ? end - block : MAX_RUN;
		limit = map_within(entry, block + limit) - block;
		/* If the block is still missing afterwards, the ordinary fetch below tries again and reports any error. */
		if ((result = fetch_nearby_gaps(fd, file, block, limit, deadline_ms)) != WIRE_OK)
			return result;
		enum page_place missing = pages_place(entry, block);
		uint32_t count = is_missing(missing) ? claim_run(entry, block, unasked_run(entry, block, limit), missing) : 0;
		if (count == 0)
			return WIRE_OK;
		result = fetch_claimed(fd, entry, block, count, missing, deadline_ms, error);
		file->miss_end = block + count;
		file->run = limit;
	}
	if (streaming && file->run == MAX_RUN && result == WIRE_OK && *error == 0 && !is_scan_shared())
		read_ahead(fd, file, deadline_ms);
	return result;
}

static int give_up(const struct map_entry *entry, uint32_t block, const char *reason)
{
	shim_log("cannot get block %u of relation %u/%u/%u fork %u at %X/%X: %s",
	         entry->segment * map->blocks_per_segment + block, entry->spc, entry->db, entry->rel, entry->fork,
	         (unsigned)(clean_lsn() >> 32), (unsigned)clean_lsn(), reason);
	errno = EIO;
	return -1;
}

/*
 * Called when a page read reaches its deadline. If the pageserver is downloading or rebuilding a layer, extends the
 * deadline and returns true. Also returns true if a signal has interrupted the check, which must then be repeated.
 */
static bool keeps_waiting(int64_t *deadline_ms)
{
	sigset_t signals;
	block_signals(&signals);
	bool is_repairing = wire_is_repairing(now_ms() + HELLO_TIMEOUT_MS);
	bool is_interrupted = interrupt_is_possible();
	restore_signals(&signals);
	if (is_repairing)
		*deadline_ms = now_ms() + config.fetch_timeout_ms;
	return is_repairing || is_interrupted;
}

static int time_out(const struct map_entry *entry, uint32_t block, const char *cause)
{
	char reason[160];
	snprintf(reason, sizeof reason, "fetching it made no progress for %g s, so the read failed: %s",
	         (double)config.fetch_timeout_ms / 1000, cause);
	return give_up(entry, block, reason);
}

static uint32_t count_missing(const struct map_entry *entry, uint32_t first, uint32_t end)
{
	uint32_t count = 0;
	for (uint32_t block = first; block < end; block++) {
		enum page_place place = pages_place(entry, block);
		count += place != IN_FILE && place != IN_BASE;
	}
	return count;
}

int64_t pages_waited_us;

static int64_t now_us(void)
{
	struct timespec now;
	clock_gettime(CLOCK_MONOTONIC, &now);
	return (int64_t)now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

static void end_wait(const int64_t *start_us) { pages_waited_us += now_us() - *start_us; }

/* Adds the time until the end of the enclosing block to `pages_waited_us`. */
#define COUNT_AS_WAIT __attribute__((cleanup(end_wait))) const int64_t wait_start_us = now_us()

static int ensure(int fd, uint32_t first, uint32_t end, enum wait_kind kind)
{
	struct open_file *file = &open_files[fd];
	const struct map_entry *entry = file->entry;
	seen_blocks = entry->blocks;
	if (end > seen_blocks)
		end = seen_blocks;
	if (pages_all_readable(entry, first, end)) {
		if (first < end)
			evict_count_reads(end - first, 0);
		return 0;
	}
	COUNT_AS_WAIT;
	WAIT_AS(kind);
	evict_count_reads(end - first, count_missing(entry, first, end));
	int saved = errno;
	bool continues_read = first == file->read_end;
	int64_t deadline_ms = now_ms() + config.fetch_timeout_ms, refused_since_ms = 0, backoff_ms = 0;
	for (;;) {
		bool absent;
		uint32_t block = first_wanted(entry, first, end, &absent);
		if (block == end) {
			if (!pages_all_readable(entry, first, end))
				continue; /* Retry, because a page of the range has been evicted since it was checked. */
			errno = saved;
			return 0;
		}
		if (!absent) {
			if (wait_for_claim(&map_states(entry)[block], deadline_ms))
				continue;
			if (interrupt_fails_call())
				return -1;
			if (is_orphaned())
				return give_up(entry, block, POSTMASTER_DIED);
			if (!keeps_waiting(&deadline_ms))
				return time_out(entry, block, "another process did not finish fetching or writing it");
			continue;
		}
		sigset_t signals;
		int error = 0;
		int64_t attempt_end_ms = now_ms() + config.fetch_timeout_ms / 3 + 1;
		block_signals(&signals);
		enum wire_result result = fetch_from(fd, file, block, end, continues_read,
		                                     attempt_end_ms < deadline_ms ? attempt_end_ms : deadline_ms, &error);
		evict_surplus();
		restore_signals(&signals);
		int64_t now = now_ms();
		if (error != 0) {
			errno = error;
			return -1;
		}
		if (result == WIRE_OK) {
			deadline_ms = now + config.fetch_timeout_ms;
			refused_since_ms = backoff_ms = 0;
			continue;
		}
		if (interrupt_fails_call())
			return -1;
		if (is_orphaned())
			return give_up(entry, block, POSTMASTER_DIED);
		if (now >= deadline_ms && result != WIRE_LOST)
			return time_out(entry, block, "the pageserver rejected the request");
		if (now >= deadline_ms && !keeps_waiting(&deadline_ms))
			return time_out(entry, block, "the pageserver does not respond");
		if (result == WIRE_REFUSED && wire_fd() >= 0) {
			if (refused_since_ms == 0)
				refused_since_ms = now;
			if (now - refused_since_ms >= REFUSED_PATIENCE_MS)
				return give_up(entry, block, refusal);
		}
		if (backoff_ms > 0)
			pause_ms(backoff_ms < deadline_ms - now ? backoff_ms : deadline_ms - now);
		backoff_ms = backoff_ms == 0 ? 5 : backoff_ms * 2 > MAX_BACKOFF_MS ? MAX_BACKOFF_MS : backoff_ms * 2;
	}
}

int pages_ensure(int fd, uint32_t first, uint32_t end) { return ensure(fd, first, end, WAIT_RELATION_READ); }

uint32_t pages_fetch_unstored(int fd, uint32_t *first, uint32_t count, uint8_t *to)
{
	COUNT_AS_WAIT;
	WAIT_AS(WAIT_RELATION_READ);
	struct open_file *file = &open_files[fd];
	struct asked asked = {0};
	int saved = errno;
	sigset_t signals;
	block_signals(&signals);
	int64_t deadline_ms = now_ms() + config.fetch_timeout_ms / 3 + 1;
	enum wire_result result = wire_connect(deadline_ms);
	sync_ring();
	while (result == WIRE_OK && ring_length > 0 && find_asked(file->entry, *first) != ring_at(0))
		result = receive_prefetched(deadline_ms);
	if (result == WIRE_OK && find_asked(file->entry, *first) == NULL)
		result = ask(fd, file->entry, *first, count, MISSING_FROM_BASE, false, deadline_ms);
	bool is_fetched = result == WIRE_OK && ring_at(0)->for_base && receive(&asked, to, deadline_ms) == WIRE_OK;
	if (is_fetched) {
		*first = asked.block;
		file->miss_end = asked.block + asked.count;
		file->run = MAX_RUN;
		if (!is_scan_shared())
			read_ahead(fd, file, deadline_ms);
	}
	evict_surplus();
	restore_signals(&signals);
	errno = saved;
	return is_fetched ? asked.count : 0;
}

void pages_note_read(struct open_file *file, uint32_t first, uint32_t end)
{
	/* The processes of a parallel scan skip each other's ranges. */
	bool is_ahead = first >= file->read_end && first - file->read_end <= SKIPPED_RANGES * file->streak;
	file->scanned = (is_ahead ? file->scanned : 0) + (end - first);
	file->streak = (first == file->read_end ? file->streak : 0) + (end - first);
	file->read_end = end;
}

void pages_prefetch(int fd, uint32_t first, uint32_t end)
{
	const struct map_entry *entry = open_files[fd].entry;
	end = map_within(entry, end);
	if (first >= end || pages_all_readable(entry, first, end) || now_ms() < no_prefetch_before_ms)
		return;
	COUNT_AS_WAIT;
	WAIT_AS(WAIT_OTHER);
	int saved = errno;
	sigset_t signals;
	block_signals(&signals);
	int64_t deadline_ms = now_ms() + config.fetch_timeout_ms / 3 + 1;
	enum wire_result result = wire_connect(deadline_ms);
	for (uint32_t block = first; result == WIRE_OK && block < end;) {
		uint32_t left = end - block;
		enum page_place missing;
		uint32_t count = missing_run(entry, block, left < MAX_RUN ? left : MAX_RUN, &missing);
		if (count == 0 || find_asked(entry, block) != NULL) {
			block++;
			continue;
		}
		count = unasked_run(entry, block, count);
		while (result == WIRE_OK && ring_length > 0 &&
		       (ring_length == MAX_ASKED || asked_pages() + count > MAX_ASKED_PAGES))
			result = receive_prefetched(deadline_ms);
		if (result == WIRE_OK)
			result = ask(fd, entry, block, count, missing, false, deadline_ms);
		block += count;
	}
	if (result != WIRE_OK)
		no_prefetch_before_ms =
		    /*
		     * After a failure, skip prefetching for one second, so that queries do not block on further failing
		     * requests.
		     */
		    now_ms() + 1000;
	evict_surplus();
	restore_signals(&signals);
	errno = saved;
}

void pages_await_prefetched(void)
{
	WAIT_AS(WAIT_RELATION_READ);
	sigset_t signals;
	block_signals(&signals);
	int64_t deadline_ms = now_ms() + config.fetch_timeout_ms / 3 + 1;
	sync_ring();
	while (ring_length > 0 && receive_prefetched(deadline_ms) == WIRE_OK)
		continue;
	evict_surplus();
	restore_signals(&signals);
}

int pages_pin(int fd, uint32_t first, uint32_t end)
{
	do {
		pages_unshare(open_files[fd].entry, first, end);
		if (ensure(fd, first, end, WAIT_UNINTERRUPTIBLE) != 0)
			return -1;
	} while (!pages_all_pinned(open_files[fd].entry, first, end));
	return 0;
}

/* --- writing, truncating and removing --- */

int pages_claim(struct claim *claim, const struct map_entry *entry, uint32_t first, uint32_t end)
{
	end = map_within(entry, end);
	if (first > end)
		first = end;
	*claim = (struct claim){.entry = entry, .first = first, .end = end};
	evict_hold();
	block_signals(&claim->signals);
	_Atomic uint8_t *states = map_states(entry);
	int64_t deadline_ms = now_ms() + config.fetch_timeout_ms + 5000;
	for (uint32_t block = first; block < end; block++) {
		while (!claim_one(&states[block])) {
			if (keep(&states[block]))
				break;
			if (!wait_for_claim(&states[block], deadline_ms)) {
				claim->end = block;
				pages_release(claim, first);
				return give_up(entry, block, "another process did not finish fetching or writing it");
			}
		}
	}
	return 0;
}

void pages_release(struct claim *claim, uint32_t present_end)
{
	int saved = errno;
	_Atomic uint8_t *states = map_states(claim->entry);
	int64_t written = 0;
	for (uint32_t block = claim->first; block < claim->end; block++) {
		if (is_present(atomic_load(&states[block])))
			continue;
		set_state(&states[block], block < present_end ? PAGE_PRESENT : map_absent_state(claim->entry));
		written += block < present_end;
	}
	evict_count(written);
	evict_resume();
	evict_surplus();
	restore_signals(&claim->signals);
	errno = saved;
}

void pages_release_cut(struct claim *claim)
{
	int saved = errno;
	int64_t gone = 0;
	for (uint32_t block = claim->first; block < claim->end; block++) {
		uint8_t before = set_state(&map_states(claim->entry)[block], PAGE_CUT);
		gone += is_present(before) && before != PAGE_CUT;
	}
	evict_count(-gone);
	evict_resume();
	restore_signals(&claim->signals);
	errno = saved;
}
