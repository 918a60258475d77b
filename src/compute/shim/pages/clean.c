/*
 * Marks written pages as clean, and therefore evictable, once storage has the same version. The compute agent drives
 * this in three steps (compute/pgdata/page-cleaning.ts):
 *
 * - Settle: all written pages are marked as settling. A later write removes the mark.
 * - Wait: the agent waits until the pageserver has ingested all earlier WAL, and until all operations that were
 *   changing pages have ended.
 * - Clean: from now on, absent pages are fetched at the clean LSN, which is after that WAL. Pages that are still
 *   settling then become clean.
 *
 * Each command is a virtual file that a superuser function reads. `strata-pages/settle`, `strata-pages/clean/LSN` (with
 * the LSN in hexadecimal) and `strata-pages/grow` (grow.c) contain the number of pages marked. `strata-pages/trim`
 * evicts pages that exceed the limits of the cache and of its base. `strata-pages/trim/BYTES` first changes the cache's
 * limit, where 0 means unlimited.
 *
 * Pages that WAL does not fully describe never become clean: free space maps, visibility maps, unlogged tables, and the
 * first page of each relation, which may be a sequence.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <stdlib.h>
#include <string.h>

#include "pages.h"

#define PREFIX "strata-pages/"
#define SETTLE PREFIX "settle"
#define GROW PREFIX "grow"
#define TRIM PREFIX "trim"
#define CLEAN PREFIX "clean/"
#define HOLD_WAITS 1000

uint64_t clean_lsn(void)
{
	uint64_t lsn = map_use == NULL ? 0 : atomic_load(&map_use->fetch_lsn);
	return lsn == 0 ? map->start_lsn : lsn;
}

bool clean_is_command(const char *path)
{
	return map_use != NULL && path != NULL && strncmp(path, PREFIX, sizeof PREFIX - 1) == 0;
}

/* Returns an in-memory stream that contains `pages` as decimal text, or NULL if `pages` is negative. */
static FILE *answer_with(int64_t pages)
{
	static char answer[24];
	return pages < 0 ? NULL : fmemopen(answer, (size_t)snprintf(answer, sizeof answer, "%lld", (long long)pages), "r");
}

/*
 * Changes the state of every page of a logged relation that is in state `from` to state `to`. Returns the number of
 * pages changed.
 */
static int64_t change_all(uint8_t from, uint8_t to)
{
	int64_t count = 0;
	const struct map_entry *entry;
	for (uint32_t number = 0; (entry = map_entry_at(number)) != NULL; number++) {
		if (!map_is_logged(entry) || map_is_gone(entry))
			continue;
		_Atomic uint8_t *states = map_states(entry);
		if (memchr((const void *)states, from, entry->blocks) == NULL)
			continue;
		/*
		 * Never evict the pages of an unlogged index. The page map may list one as logged, because an index cannot be
		 * recognized as unlogged while it is being built. The state PAGE_CUT prevents eviction of its pages, and
		 * excludes them from the cache limit, as for other unlogged relations.
		 */
		bool stays = from == PAGE_SETTLING && map_grows() && grow_is_unlogged(entry->db, entry->rel);
		int64_t changed = 0;
		for (uint32_t block = entry->segment == 0; block < entry->blocks; block++) {
			uint8_t state = atomic_load_explicit(&states[block], memory_order_relaxed);
			changed += state == from && atomic_compare_exchange_strong(&states[block], &state, stays ? PAGE_CUT : to);
		}
		if (stays)
			evict_count(-changed);
		else
			count += changed;
	}
	return count;
}

/*
 * Waits until no process has paused eviction, and returns false on timeout. A process pauses eviction with
 * `evict_hold`, pins pages with `pages_pin`, and finishes with `evict_resume`. Waiting here keeps its pinned pages from
 * becoming evictable before it has finished. Pages that were pinned before `evict_hold` are not protected.
 */
static bool await_holds(void)
{
	for (int waits = 0; atomic_load(&map_use->holds) != 0; waits++) {
		if (waits == HOLD_WAITS)
			return false;
		pause_ms(1);
	}
	return true;
}

/*
 * Evicts pages until the compute's cache and its base are within their limits. Sweeps twice, because the first sweep of
 * the clock algorithm may only mark pages as unused.
 */
static void trim(void)
{
	sigset_t signals;
	block_signals(&signals);
	for (int round = 0; round < 2; round++) {
		base_evict(UINT32_MAX);
		atomic_store(&map_use->evict_at, map_use->limit);
		evict_surplus();
	}
	restore_signals(&signals);
}

FILE *clean_open(const char *path)
{
	if (strncmp(path, TRIM, sizeof TRIM - 1) == 0) {
		if (path[sizeof TRIM - 1] == '/')
			map_use->limit = strtoull(path + sizeof TRIM, NULL, 10) / PAGE_SIZE_BYTES;
		trim();
		return answer_with(0);
	}
	if (strcmp(path, GROW) == 0)
		return answer_with(grow_map());
	if (strcmp(path, SETTLE) == 0)
		return answer_with(change_all(PAGE_PRESENT, PAGE_SETTLING));
	uint64_t lsn = strncmp(path, CLEAN, sizeof CLEAN - 1) == 0 ? strtoull(path + sizeof CLEAN - 1, NULL, 16) : 0;
	if (lsn < clean_lsn() || !await_holds()) {
		errno = lsn < clean_lsn() ? EINVAL : EBUSY;
		return NULL;
	}
	atomic_store(&map_use->fetch_lsn, lsn);
	int64_t cleaned = change_all(PAGE_SETTLING, PAGE_CLEAN_UNUSED);
	atomic_store(&map_use->evict_at, map_use->limit);
	sigset_t signals;
	block_signals(&signals);
	evict_surplus();
	restore_signals(&signals);
	return answer_with(cleaned);
}
