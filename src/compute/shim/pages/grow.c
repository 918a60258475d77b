/*
 * Adds data created since the start to the page map, so that it can be evicted like other pages (clean.c, evict.c).
 * Only a map with flag 2 has space for this.
 *
 * Blocks past an entry's count, and files without an entry, are local and have no page states. Writers only count them.
 * When the count is high, the compute agent reads `strata-pages/grow` through a superuser function. That scans the
 * files of all databases, adds their new blocks to the entries as present, and creates entries for new files.
 *
 * Growth can race with other operations:
 * - A reader may have checked the map before it grew, and checks again afterwards (`pages_stayed`). The descriptor of a
 *   file without an entry points to `no_entry` until the file has an entry.
 * - A writer may also have checked before, and then marks nothing. Its page was modified before the map grew, so
 *   storage has that version by the time the page is clean.
 * - Truncating or deleting a file blocks growth until it is done. Otherwise, the next fetch would restore an absent
 *   page past the end of the file.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <string.h>
#include <unistd.h>

#include "pages.h"

/*
 * Relation files with fewer blocks than this are not added to the page map. Its entries are limited, and most
 * short-lived files are small.
 */
#define MIN_BLOCKS 32
#define GROWING (1u << 31)
#define LOCK_WAITS 1000

const struct map_entry no_entry;

void grow_hold(void)
{
	int saved = errno;
	while (map_grows() && (atomic_fetch_add(&map_use->cutting, 1) & GROWING) != 0) {
		atomic_fetch_sub(&map_use->cutting, 1);
		pause_ms(1);
	}
	errno = saved;
}

void grow_resume(void)
{
	if (map_grows())
		atomic_fetch_sub(&map_use->cutting, 1);
}

void grow_count_write(int fd, uint32_t first, uint32_t end)
{
	const struct map_entry *entry = open_files[fd].entry;
	uint32_t known = map_within(entry, end);
	if (known < end && map_grows() && (open_files[fd].may_get_entry || map_has_room(map, entry)))
		atomic_fetch_add_explicit(&map_use->written_beyond, end - (first > known ? first : known),
		                          memory_order_relaxed);
}

void grow_find_entry(int fd)
{
	struct open_file *file = &open_files[fd];
	file->seen_entries = map->entry_count;
	const struct map_entry *entry = map_find(&file->key);
	struct stat status;
	if (entry != NULL && !map_is_gone(entry) && (fstat(fd, &status) != 0 || status.st_nlink > 0)) {
		file->entry = entry;
		file->may_get_entry = false;
	}
}

bool grow_is_unlogged(uint32_t db, uint32_t rel)
{
	char path[PATH_MAX];
	int length = snprintf(path, sizeof path, "%s/base/%u/%u_init", config.data_dir, db, rel);
	return length < 0 || (size_t)length >= sizeof path || access(path, F_OK) == 0 || errno != ENOENT;
}

static void complain(void)
{
	static int64_t logged_ms;
	if (log_is_due(&logged_ms))
		shim_log("too many files were created since the start: new files cannot be evicted from the cache until the "
		         "endpoint starts with an empty one");
}

/*
 * Extends or creates a relation file's entry in the page map. Returns the number of blocks added, or -1 with errno set.
 */
static int64_t grow_file(const char *path)
{
	struct file_key key;
	struct stat status;
	if (!map_key_of(path, &key) || !map_may_get(&key))
		return 0;
	const struct map_entry *entry = map_find(&key);
	if (entry != NULL && (map_is_gone(entry) || !map_has_room(map, entry)))
		return 0;
	if (stat(path, &status) != 0)
		return errno == ENOENT ? 0 : -1;
	uint64_t blocks = (uint64_t)status.st_size / PAGE_SIZE_BYTES;
	if (blocks > map->blocks_per_segment)
		blocks = map->blocks_per_segment;
	if (blocks < (entry == NULL ? MIN_BLOCKS : entry->blocks + 1) || grow_is_unlogged(key.db, key.rel))
		return 0;
	if (entry == NULL && map->entry_count == map->entry_room) {
		complain();
		return 0;
	}
	uint32_t before = entry == NULL ? 0 : entry->blocks;
	if (map_extend(&key, (uint32_t)blocks) != 0)
		return -1;
	evict_count((int64_t)blocks - before);
	return (int64_t)blocks - before;
}

/*
 * Calls `visit` with the path of each directory entry whose name starts with a digit from 1 to 9, and returns the sum
 * of the results. Returns -1 with errno set on failure.
 */
static int64_t sum_over(const char *folder, int64_t (*visit)(const char *))
{
	DIR *list = real.opendir(folder);
	if (list == NULL)
		return errno == ENOENT || errno == ENOTDIR ? 0 : -1;
	int64_t sum = 0;
	for (struct dirent *item; sum >= 0 && (item = readdir(list)) != NULL;) {
		char path[PATH_MAX];
		int length = snprintf(path, sizeof path, "%s/%s", folder, item->d_name);
		if (item->d_name[0] < '1' || item->d_name[0] > '9' || length < 0 || (size_t)length >= sizeof path)
			continue;
		int64_t more = visit(path);
		sum = more < 0 ? -1 : sum + more;
	}
	int error = errno;
	closedir(list);
	errno = error;
	return sum;
}

static int64_t grow_database(const char *folder) { return sum_over(folder, grow_file); }

static bool await_cutters(void)
{
	for (int waits = 0; waits < LOCK_WAITS; waits++) {
		uint32_t nobody = 0;
		if (atomic_compare_exchange_strong(&map_use->cutting, &nobody, GROWING))
			return true;
		pause_ms(1);
	}
	errno = EBUSY;
	return false;
}

int64_t grow_map(void)
{
	char base[PATH_MAX + 8];
	if (!map_grows())
		return 0;
	snprintf(base, sizeof base, "%s/base", config.data_dir);
	sigset_t signals;
	block_signals(&signals);
	int64_t blocks = -1;
	if (await_cutters()) {
		uint64_t written = atomic_load(&map_use->written_beyond);
		blocks = sum_over(base, grow_database);
		if (blocks >= 0)
			atomic_fetch_sub(&map_use->written_beyond, written);
		if (blocks != 0)
			map_seal();
		atomic_fetch_sub(&map_use->cutting, GROWING);
	}
	evict_surplus();
	restore_signals(&signals);
	return blocks;
}
