/*
 * Evicts unused pages to keep the local files within the cache limit. Only clean pages are evicted: those not written
 * since they were fetched, and those whose current version storage has (clean.c). The pageserver therefore has the
 * current version of every absent page.
 *
 * The process that exceeds the limit evicts, and only one process evicts at a time. It uses the clock algorithm: a
 * clean page is marked as unused, and is evicted if it still has the mark in the next round. A read clears the mark,
 * and costs nothing extra if the page is unmarked. One call makes at most one round, so that newly fetched pages stay
 * until they are read.
 *
 * Eviction claims the page, increments `evictions`, punches a hole in the file, and marks the page absent. A concurrent
 * reader that saw the page as present may read zeros. Each read therefore checks `evictions` before it checks the page
 * states, and again at the end (`pages_stayed`). A writer first marks the page `present`, and eviction never claims a
 * page in that state.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>

#include "pages.h"

/*
 * Once started, eviction continues until the cache is this many pages below its limit, or until a quarter of the limit
 * is free if that comes first. This number is several times the pages that one process can fetch at once.
 */
#define ROOM_PAGES 1024
#define MAX_HOLE 1024
/* One page read evicts at most this many pages from the base, however far the base's size limit was lowered. */
#define MAX_BASE_EVICTIONS 16384
/*
 * A process adds its count of page reads to the shared cache statistics in batches of this size, to avoid contention.
 */
#define COUNTED_READS 256

static uint32_t reads, misses;

void evict_load(void)
{
	const char *size = getenv("STRATA_CACHE_SIZE");
	/*
	 * The prefetch process (warm.c) must not set the cache limit. It starts after Postgres, when the agent may already
	 * have changed the limit.
	 */
	if (map_use != NULL && getenv("STRATA_WARM_PAGES") == NULL)
		map_use->limit = map_use->evict_at = size == NULL ? 0 : strtoull(size, NULL, 10) / PAGE_SIZE_BYTES;
}

void evict_hold(void)
{
	if (map_use != NULL)
		atomic_fetch_add(&map_use->holds, 1);
}

void evict_resume(void)
{
	if (map_use != NULL)
		atomic_fetch_sub(&map_use->holds, 1);
}

void evict_count(int64_t pages)
{
	if (map_use != NULL)
		atomic_fetch_add(&map_use->pages, (uint64_t)pages);
}

__attribute__((destructor)) static void bring_reads(void)
{
	if (map_use == NULL || reads == 0)
		return;
	atomic_fetch_add_explicit(&map_use->reads, reads, memory_order_relaxed);
	atomic_fetch_add_explicit(&map_use->misses, misses, memory_order_relaxed);
	reads = misses = 0;
}

bool evict_has_room(uint32_t count)
{
	return map_use == NULL || map_use->limit == 0 || atomic_load(&map_use->pages) + count <= map_use->limit;
}

bool evict_has_spare_room(uint32_t count)
{
	return evict_has_room(count) && (map_use == NULL || atomic_load(&map_use->evictions) == 0);
}

void evict_count_reads(uint32_t pages, uint32_t missed)
{
	if (fetches_exactly)
		return; /* Do not count the reads of the prefetch process, because no session has asked for its pages. */
	reads += pages;
	misses += missed;
	if (missed > 0 || reads >= COUNTED_READS)
		bring_reads();
}

/* Evicts claimed pages of one file. The pages become absent, or clean again if the hole cannot be punched. */
static bool make_hole(int fd, const struct map_entry *entry, uint32_t first, uint32_t count)
{
	atomic_fetch_add(&map_use->evictions, count);
	bool made = real.fallocate(fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, (off_t)first * PAGE_SIZE_BYTES,
	                           (off_t)count * PAGE_SIZE_BYTES) == 0;
	pages_set_states(entry, first, first + count, made ? map_absent_state(entry) : PAGE_CLEAN);
	if (made)
		evict_count(-(int64_t)count);
	return made;
}

/*
 * Claims for eviction the consecutive pages from `first` on that are clean and not recently read. Returns how many it
 * claimed.
 */
static uint32_t claim_unused(_Atomic uint8_t *states, uint32_t first, uint32_t end)
{
	uint32_t count = 0;
	for (; first + count < end && count < MAX_HOLE; count++) {
		uint8_t expected = PAGE_CLEAN_UNUSED;
		if (!atomic_compare_exchange_strong(&states[first + count], &expected, PAGE_CLAIMED))
			break;
	}
	return count;
}

/*
 * Opens the relation file of a page map entry, or returns -1. The caller must have claimed one of its pages, which
 * prevents a concurrent unlink or rename.
 */
static int open_file(const struct map_entry *entry)
{
	char folder[PATH_MAX], path[PATH_MAX];
	int length = entry->db == 0 ? snprintf(folder, sizeof folder, "%s/global", config.data_dir)
	                            : snprintf(folder, sizeof folder, "%s/base/%u", config.data_dir, entry->db);
	if (length < 0 || (size_t)length >= sizeof folder || !files_path(entry, folder, path, sizeof path))
		return -1;
	struct file_key key = {entry->spc, entry->db, entry->rel, entry->fork, entry->segment};
	return files_check(&key, path) == 0 ? real.open(path, O_RDWR | O_CLOEXEC) : -1;
}

/*
 * Continues the clock eviction sweep in one relation file until at most `target` pages are cached. Returns false if
 * eviction fails.
 */
static bool evict_from(const struct map_entry *entry, uint64_t target)
{
	_Atomic uint8_t *states = map_states(entry);
	int fd = -1;
	bool works = true;
	uint32_t block = map_use->next_block;
	while (works && block < entry->blocks && atomic_load(&map_use->pages) > target) {
		if (block % 8 == 0 && atomic_load_explicit((_Atomic uint64_t *)&states[block], memory_order_relaxed) == 0) {
			block += 8; /* Skip these eight pages, because all of them are absent and need no eviction. */
			continue;
		}
		uint8_t state = atomic_load_explicit(&states[block], memory_order_relaxed);
		if (state == PAGE_CLEAN)
			atomic_compare_exchange_strong(&states[block], &state, PAGE_CLEAN_UNUSED);
		uint32_t count = state == PAGE_CLEAN_UNUSED ? claim_unused(states, block, entry->blocks) : 0;
		if (count > 0) {
			if (fd < 0)
				fd = open_file(entry);
			if (fd < 0)
				pages_set_states(entry, block, block + count, PAGE_CLEAN);
			works = fd >= 0 && make_hole(fd, entry, block, count);
		}
		block += count > 0 ? count : 1;
	}
	map_use->next_block = block;
	int error = errno;
	if (fd >= 0)
		real.close(fd);
	errno = error;
	return works;
}

static void complain(void)
{
	static int64_t logged_ms;
	if (log_is_due(&logged_ms))
		shim_log("could not keep the cache within its size limit: %s", strerror(errno));
}

void evict_surplus(void)
{
	base_evict(MAX_BASE_EVICTIONS);
	if (map_use == NULL || map_use->limit == 0 ||
	    atomic_load_explicit(&map_use->pages, memory_order_relaxed) <= atomic_load(&map_use->evict_at))
		return;
	uint32_t nobody = 0;
	if (!atomic_compare_exchange_strong(&map_use->evicting, &nobody, 1))
		return;
	int saved = errno;
	uint64_t limit = map_use->limit, room = limit / 4 < ROOM_PAGES ? limit / 4 : ROOM_PAGES;
	for (uint32_t looked_at = 0; looked_at < map->entry_count && atomic_load(&map_use->pages) > limit - room;) {
		const struct map_entry *entry = map_entry_at(map_use->next_entry);
		bool may_leave = (entry->spc == 1663 || entry->spc == 1664) && !map_is_gone(entry);
		if (may_leave && !evict_from(entry, limit - room)) {
			complain();
			break;
		}
		if (!may_leave || map_use->next_block >= entry->blocks) {
			map_use->next_entry = (map_use->next_entry + 1) % map->entry_count;
			map_use->next_block = 0;
			looked_at++;
		}
	}
	/*
	 * If the cache is still over its limit, its remaining pages cannot be evicted. Raise the threshold for the next
	 * eviction in that case, to avoid scanning those pages again on every fetch.
	 */
	uint64_t pages = atomic_load(&map_use->pages);
	atomic_store(&map_use->evict_at, pages <= limit ? limit : pages + ROOM_PAGES);
	atomic_store(&map_use->evicting, 0);
	errno = saved;
}
