/*
 * Cache warming: records the pages in use when a server stops, and prefetches them when the next server starts with an
 * empty cache.
 *
 * Saving: Postgres' last action at shutdown is to rename its statistics file. All sessions have ended by then, and the
 * buffer headers show each buffer's page and recent usage. `warm-pages` in the data directory gets one line for each
 * run of pages, most used first: the file, the first block and the block count. A running server also writes the list
 * on request (prefetch.c). It locks no buffer header, because a wrong line only fetches an unneeded page.
 *
 * Fetching: this runs in a separate process (compute/pgdata/warm-pages.ts). The shim reads the list, fetches the pages
 * as a read would, and exits before the program's main function. The process must not leave a claim behind, so it is
 * stopped with a signal that is blocked while it holds a claim.
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/prctl.h>
#include <unistd.h>

#include "pages.h"
#include "warm.h"

#define LIST "warm-pages"
#define MAX_RUNS 4096
/* The list covers at most 128 MB, however large the buffers are, because every new branch prefetches it. */
#define MAX_PAGES 16384
/* Gaps of up to this many pages between used pages are fetched too, which costs less than another request. */
#define MAX_GAP 3
/* Pages per prewarm request. It is small, so that sessions that need other pages do not wait long. */
#define SLICE 16
#define QUIET_MS 20

struct page {
	uint32_t disuse, spc, db, rel, fork, block;
};

static int compare(const void *left, const void *right)
{
	const uint32_t *a = left, *b = right;
	for (size_t i = 0; i < sizeof(struct page) / 4; i++)
		if (a[i] != b[i])
			return a[i] < b[i] ? -1 : 1;
	return 0;
}

static size_t find_pages(struct page *pages)
{
	size_t count = 0;
	for (int i = 0; i < NBuffers; i++) {
		const uint8_t *header = (const uint8_t *)BufferDescriptors + (size_t)i * BUFFER_HEADER_BYTES;
		uint32_t state;
		memcpy(&state, header + BUFFER_STATE_OFFSET, 4);
		struct page *page = &pages[count];
		memcpy(&page->spc, header, 20);
		page->disuse = (~state & BUF_USAGECOUNT_MASK) >> BUF_USAGECOUNT_SHIFT;
		if ((state & BM_TAG_VALID) != 0 && page->fork < 3 &&
		    (page->spc == DEFAULTTABLESPACE_OID || page->spc == GLOBALTABLESPACE_OID))
			count++;
	}
	return count;
}

/* Moves the `most` most used pages to the front, and returns their number. That is much faster than sorting all. */
static size_t keep_most_used(struct page *pages, size_t count, size_t most)
{
	size_t kept = 0;
	for (uint32_t disuse = 0; kept < count && kept < most; disuse++)
		for (size_t i = kept; i < count && kept < most; i++)
			if (pages[i].disuse == disuse) {
				struct page page = pages[i];
				pages[i] = pages[kept];
				pages[kept++] = page;
			}
	return kept;
}

static void write_run(FILE *list, const struct page *first, uint32_t count)
{
	static const char *const forks[] = {"", "_fsm", "_vm"};
	uint32_t segment = first->block / map->blocks_per_segment;
	if (first->spc == GLOBALTABLESPACE_OID)
		fprintf(list, "global/%u%s", first->rel, forks[first->fork]);
	else
		fprintf(list, "base/%u/%u%s", first->db, first->rel, forks[first->fork]);
	if (segment > 0)
		fprintf(list, ".%u", segment);
	fprintf(list, " %u %u\n", first->block % map->blocks_per_segment, count);
}

void warm_save(void)
{
	if (&BufferDescriptors == NULL || &NBuffers == NULL || BufferDescriptors == NULL)
		return;
	size_t size = (size_t)NBuffers * sizeof(struct page);
	struct page *pages = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_PRIVATE | MAP_ANONYMOUS, -1, 0);
	FILE *list = pages == MAP_FAILED ? NULL : real.fopen(LIST, "w");
	if (list != NULL) {
		size_t count = find_pages(pages);
		if (count > MAX_PAGES)
			count = keep_most_used(pages, count, MAX_PAGES);
		qsort(pages, count, sizeof *pages, compare);
		for (size_t i = 0, next, runs = 0; i < count && runs < MAX_RUNS; i = next, runs++) {
			for (next = i + 1; next < count; next++) {
				const struct page *last = &pages[next - 1], *page = &pages[next];
				if (memcmp(last, page, offsetof(struct page, block)) != 0 || page->block - last->block > MAX_GAP + 1 ||
				    page->block / map->blocks_per_segment != last->block / map->blocks_per_segment)
					break;
			}
			write_run(list, &pages[i], pages[next - 1].block - pages[i].block + 1);
		}
		fclose(list);
	}
	if (pages != MAP_FAILED)
		munmap(pages, size);
}

void warm_before_rename(const char *to)
{
	if (strcmp(to, "pg_stat/pgstat.stat") == 0)
		warm_save();
}

/*
 * Pauses prewarming while sessions are fetching pages themselves, because both would compete for the same pageserver.
 */
static void yield_to_sessions(void)
{
	static uint64_t seen_misses;
	while (map_use != NULL && atomic_load(&map_use->misses) != seen_misses) {
		seen_misses = atomic_load(&map_use->misses);
		pause_ms(QUIET_MS);
	}
}

void warm_load(void)
{
	char path[64];
	uint32_t first, count;
	if (getenv("STRATA_WARM_PAGES") == NULL)
		return;
	fetches_exactly = true;
	prctl(PR_SET_PDEATHSIG, SIGTERM);
	if (chdir(config.data_dir) != 0 || nice(10) == -1)
		_exit(1);
	while (scanf("%63s %u %u", path, &first, &count) == 3) {
		int fd = open(path, O_RDWR | O_CLOEXEC);
		for (uint32_t done = 0; fd >= 0 && tracked(fd) != NULL && done < count; done += SLICE) {
			yield_to_sessions();
			if (!evict_has_room(SLICE) ||
			    pages_ensure(fd, first + done, first + (count - done < SLICE ? count : done + SLICE)) != 0)
				_exit(0);
		}
		if (fd >= 0)
			close(fd);
	}
	_exit(0);
}
