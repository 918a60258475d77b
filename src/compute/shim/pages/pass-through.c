/*
 * Passes the first scan of a large relation from the pageserver to Postgres, without storing its pages. Such a scan is
 * often the only one, and storing gigabytes would slow it, and would push other files out of the kernel's page cache.
 * The base records which pages have passed, so any later read stores them.
 *
 * Only pages that are missing from the base can pass. They are fetched at the base's LSN, without a claim, and wait in
 * this process's memory until Postgres reads them. Such a page is valid for as long as its state is `absent`, which no
 * written page ever has again. After any failure, the ordinary read takes over, with its retries and errors.
 */
#define _GNU_SOURCE
#include "pages.h"

/* The shortest run of consecutive reads, and of unread pages ahead, that counts as a first scan. */
#define SCAN_BLOCKS 32

/* The pages of the last response, from block `first` on. */
static struct {
	const struct map_entry *entry;
	uint32_t first, count;
} held;
static uint8_t held_pages[MAX_RUN * PAGE_SIZE_BYTES] __attribute__((aligned(4096)));

static bool is_held(const struct map_entry *entry, uint32_t block)
{
	return held.entry == entry && block - held.first < held.count;
}

static bool can_pass(const struct map_entry *entry, uint32_t block)
{
	return block < entry->base_blocks && pages_place(entry, block) == MISSING_FROM_BASE && base_is_unread(entry, block);
}

/*
 * Requests end at a multiple of MAX_RUN. The ranges that a parallel scan gives to its processes do so too, so no
 * process fetches the pages of another.
 */
static bool fetch(int fd, const struct map_entry *entry, uint32_t block)
{
	uint32_t count = 0, most = MAX_RUN - block % MAX_RUN;
	while (count < most && can_pass(entry, block + count))
		count++;
	if (count < most && count < SCAN_BLOCKS)
		return false;
	held.entry = entry;
	held.first = block;
	held.count = pages_fetch_unstored(fd, &held.first, count, held_pages);
	return held.count > 0;
}

bool pass_through(int fd, const struct iovec *parts, int count, uint32_t first, uint32_t end)
{
	struct open_file *file = &open_files[fd];
	const struct map_entry *entry = file->entry;
	bool is_scan = is_held(entry, first) || (file->streak >= SCAN_BLOCKS && first >= file->read_end);
	if (!is_scan || !map_is_large(entry) || !base_covers(fd, (off_t)first * PAGE_SIZE_BYTES))
		return false;
	uint32_t block = first;
	for (int i = 0; i < count; i++)
		for (size_t at = 0; at < parts[i].iov_len; at += PAGE_SIZE_BYTES, block++) {
			if (!can_pass(entry, block) || (!is_held(entry, block) && !fetch(fd, entry, block)))
				return false;
			const uint8_t *page = held_pages + (size_t)(block - held.first) * PAGE_SIZE_BYTES;
			memcpy((uint8_t *)parts[i].iov_base + at, page, PAGE_SIZE_BYTES);
		}
	/* A fetch takes time, in which another process may have written or truncated a page. */
	for (block = first; block < end; block++) {
		if (atomic_load(&map_states(entry)[block]) != PAGE_ABSENT)
			return false;
		base_note_passed(entry, block);
	}
	evict_count_reads(end - first, end - first);
	pages_note_read(file, first, end);
	return true;
}
