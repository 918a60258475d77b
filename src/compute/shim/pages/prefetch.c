/*
 * Prefetches pages that one of the platform's sessions is about to read (merge/diff/prefetch.ts). Postgres prefetches
 * only for sequential and bitmap scans, and waits a round trip for every other page.
 *
 *   LOAD 'strata: fetch DATABASE/FILE FIRST END FIRST END …'   ascending block ranges [FIRST, END) of a main fork
 *   LOAD 'strata: list buffers'                                lists the pages for a new branch to prefetch (warm.c)
 *   LOAD 'strata: mark dirty buffers'                          prepares to lend pages to a new branch (stamps.c)
 *   LOAD 'strata: write marked buffers LSN XID PART PARTS'     lets that branch borrow the marked pages too
 *   LOAD 'strata: grow buffers COUNT'                          adds shared buffers (buffers/pool.c)
 *
 * Prefetching is advisory: a missing file or a failed fetch is not an error. The commands are recognized only as
 * top-level statements of the platform's superuser.
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "../buffers/buffers.h"
#include "../lending/lending.h"
#include "../server.h"
#include "pages.h"
#include "warm.h"

#define FETCH "LOAD 'strata: fetch "
#define LIST_BUFFERS "LOAD 'strata: list buffers'"
#define WRITE_BUFFERS "LOAD 'strata: write marked buffers "
#define MARK_BUFFERS "LOAD 'strata: mark dirty buffers'"
#define GROW_BUFFERS "LOAD 'strata: grow buffers "

static ProcessUtility_hook_type next;

static bool take_number(const char **text, uint32_t *number)
{
	char *end;
	*number = (uint32_t)strtoul(*text, &end, 10);
	bool is_one = end > *text && *end != '\0';
	*text = is_one ? end + 1 : end;
	return is_one;
}

static int open_segment(uint32_t db, uint32_t rel, uint32_t segment)
{
	char path[64];
	snprintf(path, sizeof path, segment == 0 ? "base/%u/%u" : "base/%u/%u.%u", db, rel, segment);
	return open(path, O_RDWR | O_CLOEXEC);
}

static void close_segment(int fd)
{
	pages_await_prefetched();
	if (fd >= 0)
		close(fd);
}

static void fetch(const char *text)
{
	uint32_t db, rel, first, end, segment = UINT32_MAX, size = map->blocks_per_segment;
	int fd = -1;
	if (!take_number(&text, &db) || !take_number(&text, &rel))
		return;
	while (take_number(&text, &first) && take_number(&text, &end)) {
		for (uint32_t count; first < end; first += count) {
			uint32_t at = first % size;
			count = end - first < size - at ? end - first : size - at;
			if (first / size != segment) {
				close_segment(fd);
				segment = first / size;
				fd = open_segment(db, rel, segment);
			}
			if (tracked(fd) != NULL && evict_has_room(count))
				pages_prefetch(fd, at, at + count);
		}
	}
	close_segment(fd);
}

static void write_buffers(const char *text)
{
	char *end;
	uint64_t lsn = strtoull(text, &end, 10);
	uint32_t open_xid, part, part_count;
	text = end;
	if (take_number(&text, &open_xid) && take_number(&text, &part) && take_number(&text, &part_count))
		stamps_write_marked_buffers(lsn, open_xid, part, part_count);
}

static void on_utility(void *planned, const char *query, bool read_only, int context, void *parameters,
                       void *environment, void *receiver, void *completion)
{
	bool is_command = context == PROCESS_UTILITY_TOPLEVEL && GetSessionUserId() == BOOTSTRAP_SUPERUSERID;
	if (is_command && strncmp(query, FETCH, strlen(FETCH)) == 0)
		fetch(query + strlen(FETCH));
	else if (is_command && strcmp(query, LIST_BUFFERS) == 0)
		warm_save();
	else if (is_command && strncmp(query, WRITE_BUFFERS, strlen(WRITE_BUFFERS)) == 0)
		write_buffers(query + strlen(WRITE_BUFFERS));
	else if (is_command && strcmp(query, MARK_BUFFERS) == 0)
		stamps_mark_dirty_buffers();
	else if (is_command && strncmp(query, GROW_BUFFERS, strlen(GROW_BUFFERS)) == 0)
		buffers_grow(atoi(query + strlen(GROW_BUFFERS)));
	else
		next(planned, query, read_only, context, parameters, environment, receiver, completion);
}

/*
 * Installs the ProcessUtility hook that handles the shim's page prefetch commands. Must be called after `owner_load`.
 */
void prefetch_load(void) { next = hook_utility(on_utility); }
