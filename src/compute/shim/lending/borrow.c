/*
 * The borrower's side of borrowing: reads pages that this compute's base lacks from the files of the lender, which is
 * the primary that wrote the WAL up to the base's LSN. The lender's files are only read, and no lock is taken, so the
 * lender never waits for a borrower and can stop at any time.
 *
 * The agent sets `is_borrowing` in the page map once the lender has stamped the pages of its dirty buffers
 * (compute/lending.ts). `<page map>.lender` then has the path of the lender's page map. A page whose stamp (stamps.c)
 * is not after the base's LSN can be borrowed from:
 *
 *   the lender's file   if the lender has the page locally
 *   the lender's base   if the lender has never written the page, and that base has it
 *
 * These conditions are checked before and after each read, and the page must match the lender's checksum. Any other
 * page is fetched from the pageserver.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

#include "../pages/checksums.h"
#include "../pages/page-checksum.h"
#include "lending.h"

/* A process keeps at most this many of the lender's files open. Postgres leaves ten descriptors to other code. */
#define OPEN_FILES 4
#define KEEP_OPEN_MS 1000

/* The directory that contains the bases of this compute's group. */
static char bases_directory[PATH_MAX];

static struct {
	bool is_tried;
	char page_map[PATH_MAX];
	char base_directory[PATH_MAX + 40];
	const struct map_header *map;
	const struct map_use *use;
	/* NULL if the lender's files could not be mapped */
	const struct stamps *stamps;
	/* NULL if the lender has no usable base */
	const struct base_header *base;
} lender;

/* The lender's open files. `entry` is this compute's entry for the relation file, or `no_entry` for the base. */
static struct lent_file {
	const struct map_entry *entry;
	int fd;
} lent_files[OPEN_FILES];
/* When to close them; 0 if none has been opened since they were last closed. */
static int64_t close_at_ms;

void borrow_load(const char *base_directory)
{
	const char *slash = strrchr(base_directory, '/');
	if (slash != NULL)
		snprintf(bases_directory, sizeof bases_directory, "%.*s", (int)(slash - base_directory), base_directory);
}

/* --- mapping the lender's page map, stamps, base and checksums --- */

/* Maps a whole file for reading, and sets `*length`. Returns NULL if that fails or the file is too short. */
static const void *map_file(const char *path, size_t least, size_t *length)
{
	int fd = real.open(path, O_RDONLY | O_CLOEXEC);
	if (fd < 0)
		return NULL;
	struct stat status;
	void *bytes = MAP_FAILED;
	if (fstat(fd, &status) == 0 && (*length = (size_t)status.st_size) >= least)
		bytes = mmap(NULL, *length, PROT_READ, MAP_SHARED, fd, 0);
	real.close(fd);
	return bytes == MAP_FAILED ? NULL : bytes;
}

static void map_lenders_base(void)
{
	char id[33], path[sizeof lender.base_directory + 8];
	for (int i = 0; i < 16; i++)
		snprintf(id + 2 * i, 3, "%02x", lender.map->base_id[i]);
	snprintf(lender.base_directory, sizeof lender.base_directory, "%s/%s", bases_directory, id);
	snprintf(path, sizeof path, "%s/states", lender.base_directory);
	size_t length;
	const struct base_header *base = map_file(path, sizeof *base, &length);
	if (base != NULL && base_is_of(lender.map, base, (off_t)length))
		lender.base = base;
	else if (base != NULL)
		munmap((void *)base, length);
}

static void map_lender(void)
{
	char path[PATH_MAX + 8];
	snprintf(path, sizeof path, "%s.lender", config.page_map);
	int fd = real.open(path, O_RDONLY | O_CLOEXEC);
	if (fd < 0)
		return;
	ssize_t got = real.read(fd, lender.page_map, sizeof lender.page_map - 1);
	real.close(fd);
	size_t length;
	const struct map_header *header = got <= 0 ? NULL : map_file(lender.page_map, sizeof *header, &length);
	if (header == NULL)
		return;
	/* Disable kernel read-ahead, which would fill memory with the gaps between the page states of the entries. */
	madvise((void *)header, length, MADV_RANDOM);
	if (memcmp(header->magic, MAP_MAGIC, 8) != 0 || header->version != MAP_VERSION || header->length != length)
		return;
	lender.map = header;
	lender.use = (const struct map_use *)((const uint8_t *)header + header->use_offset);
	lender.stamps = stamps_map(lender.page_map, lender.use, false);
	map_lenders_base();
}

static bool has_lender(void)
{
	if (!atomic_load(&map_use->is_borrowing))
		return false;
	if (!lender.is_tried) {
		int saved = errno;
		lender.is_tried = true;
		map_lender();
		errno = saved;
	}
	return lender.stamps != NULL && atomic_load(&lender.use->stamps_lsn) == lender.stamps->first_lsn;
}

/* --- locating pages --- */

static const struct map_entry *lenders_entry(const struct map_entry *entry)
{
	return map_find_in(lender.map, &(struct file_key){entry->spc, entry->db, entry->rel, entry->fork, entry->segment});
}

enum page_place borrow_place(const struct map_entry *entry, uint32_t block)
{
	/* A relation with a single block may be a sequence, whose page does not match its WAL. */
	if (!has_lender() || !map_is_logged(entry) || entry->base_blocks < 2 ||
	    stamp_of_relation(lender.stamps, entry) > base_lsn() || stamp_of_page(lender.stamps, entry, block) > base_lsn())
		return MISSING_FROM_BASE;
	const struct map_entry *lent = lenders_entry(entry);
	uint32_t name = lent == NULL ? NAME_GONE : map_name_in(lender.map, lent);
	if (name != NAME_GONE && name != NAME_MADE)
		return MISSING_FROM_BASE;
	/* A block that the lender's page map does not cover is in the lender's file. */
	uint8_t state = name == NAME_GONE || block >= lent->blocks
	                    ? PAGE_PRESENT
	                    : atomic_load((const _Atomic uint8_t *)lender.map + lent->states_offset + block);
	if (is_present(state))
		return IN_LENDERS_FILE;
	bool is_in_base = state == PAGE_ABSENT && lender.base != NULL && block < lent->base_blocks &&
	                  base_has(lender.base, lent->base_first + block);
	return is_in_base ? IN_LENDERS_BASE : MISSING_FROM_BASE;
}

static bool are_all_in(enum page_place place, const struct map_entry *entry, uint32_t first, uint32_t end)
{
	for (uint32_t block = first; block < end; block++)
		if (borrow_place(entry, block) != place)
			return false;
	return true;
}

/* --- the lender's open files --- */

static void close_file(struct lent_file *file)
{
	if (file->entry != NULL)
		real.close(file->fd);
	file->entry = NULL;
}

int borrow_epoll_wait(int epoll, struct epoll_event *events, int most, int timeout)
{
	if (close_at_ms == 0)
		return real.epoll_wait(epoll, events, most, timeout);
	int64_t left_ms = close_at_ms - now_ms();
	if (left_ms > 0) {
		bool ends_sooner = timeout >= 0 && timeout <= left_ms;
		int count = real.epoll_wait(epoll, events, most, ends_sooner ? timeout : (int)left_ms);
		if (count != 0 || ends_sooner)
			return count;
		timeout -= timeout < 0 ? 0 : (int)left_ms;
	}
	for (int i = 0; i < OPEN_FILES; i++)
		close_file(&lent_files[i]);
	close_at_ms = 0;
	return real.epoll_wait(epoll, events, most, timeout);
}

void borrow_forget(int fd)
{
	for (int i = 0; i < OPEN_FILES; i++)
		if (lent_files[i].fd == fd)
			lent_files[i].entry = NULL;
	struct open_file *file = tracked(fd);
	if (file != NULL && file->lent_slots != NULL) {
		munmap((void *)file->lent_slots, file->lent_slot_bytes);
		file->lent_slots = NULL;
	}
}

static int open_lenders_file(const struct map_entry *entry)
{
	char folder[PATH_MAX + 32], path[PATH_MAX + 64];
	if (entry == &no_entry) {
		snprintf(path, sizeof path, "%s/pages", lender.base_directory);
		return real.open(path, O_RDONLY | O_CLOEXEC);
	}
	/* The data directory is next to the page map (compute/pgdata/data-directory.ts). */
	int length = (int)(strrchr(lender.page_map, '/') - lender.page_map);
	snprintf(folder, sizeof folder, "%.*s/data/base/%u", length, lender.page_map, entry->db);
	return files_path(entry, folder, path, sizeof path) ? real.open(path, O_RDONLY | O_CLOEXEC) : -1;
}

/* Returns a descriptor of the lender's file that has the pages of `entry` in `place`, or -1. */
static int lenders_fd(const struct map_entry *entry, enum page_place place)
{
	static unsigned next;
	const struct map_entry *wanted = place == IN_LENDERS_BASE ? &no_entry : entry;
	for (int i = 0; i < OPEN_FILES; i++)
		if (lent_files[i].entry == wanted)
			return lent_files[i].fd;
	struct lent_file *file = &lent_files[next++ % OPEN_FILES];
	close_file(file);
	if (close_at_ms == 0)
		close_at_ms = now_ms() + KEEP_OPEN_MS;
	file->fd = open_lenders_file(wanted);
	if (file->fd >= 0)
		file->entry = wanted;
	else if (place == IN_LENDERS_BASE)
		lender.base = NULL;
	else if (real.access(lender.page_map, F_OK) != 0)
		atomic_store(&map_use->is_borrowing, 0); /* The lender's directory has been deleted. */
	return file->fd;
}

/* Returns the offset of the relation file's block 0 in the lender's file or base. */
static off_t start_in(enum page_place place, const struct map_entry *entry)
{
	return place == IN_LENDERS_BASE ? (off_t)lenders_entry(entry)->base_first * PAGE_SIZE_BYTES : 0;
}

/* --- reading --- */

static uint64_t evictions_from(enum page_place place)
{
	return place == IN_LENDERS_FILE ? atomic_load(&lender.use->evictions)
	       : lender.base != NULL    ? atomic_load(&lender.base->evictions)
	                                : 0;
}

static bool matches_checksum(struct open_file *file, enum page_place place, uint32_t block, const uint8_t *page)
{
	if (place == IN_LENDERS_BASE)
		return base_matches(lender.base, lenders_entry(file->entry)->base_first + block, page);
	struct checksum_path path;
	if (file->lent_slots == NULL)
		file->lent_slots = map_file(checksums_path(lender.page_map, &file->key, &path), 1, &file->lent_slot_bytes);
	return file->lent_slots != NULL && block < file->lent_slot_bytes / sizeof *file->lent_slots &&
	       (uint32_t)atomic_load(&file->lent_slots[block]) == page_checksum(page);
}

/*
 * Rejects an uninitialized page, because an index build or a table rewrite writes a page to its file only after the
 * page's WAL record. Also rejects a page LSN that contradicts the page's stamp.
 */
static bool is_plausible(const uint8_t *page)
{
	return (page[PD_UPPER] | page[PD_UPPER + 1]) != 0 && page_lsn(page) <= base_lsn();
}

/*
 * Clears the hint that makes a query prune a heap page, as the pageserver does for inherited pages. Pruning would write
 * WAL and copy the page, even on a branch that only reads. Index pages differ from heap pages by their special space.
 * The page stays valid, because computes run without Postgres' data checksums.
 */
static void clear_prune_hint(uint8_t *page)
{
	uint16_t special;
	memcpy(&special, page + PD_SPECIAL, sizeof special);
	if (special == PAGE_SIZE_BYTES)
		memset(page + PD_PRUNE_XID, 0, 4);
}

bool borrow_read(int fd, enum page_place place, const struct iovec *parts, int count, off_t offset, size_t length)
{
	struct open_file *file = &open_files[fd];
	const struct map_entry *entry = file->entry;
	uint32_t block = (uint32_t)(offset / PAGE_SIZE_BYTES);
	/* Detect evictions as the lender's own readers do (evict.c): note the counter, and then check the page states. */
	uint64_t evictions = evictions_from(place);
	if (!are_all_in(place, entry, block, block + (uint32_t)(length / PAGE_SIZE_BYTES)))
		return false;
	int saved = errno, lent_fd = lenders_fd(entry, place);
	bool is_read =
	    lent_fd >= 0 && read_parts(lent_fd, parts, count, start_in(place, entry) + offset) == (ssize_t)length;
	atomic_thread_fence(memory_order_seq_cst);
	is_read = is_read && evictions_from(place) == evictions;
	bool are_usable = true;
	for (int i = 0; i < count; i++)
		for (size_t at = 0; at < parts[i].iov_len; at += PAGE_SIZE_BYTES, block++) {
			uint8_t *page = (uint8_t *)parts[i].iov_base + at;
			bool is_intact = is_read && is_plausible(page) && matches_checksum(file, place, block, page);
			/* Check the stamp last. The lender raises it before it changes the page or the page's checksum. */
			bool is_lent = borrow_place(entry, block) == place;
			if (is_intact && is_lent)
				clear_prune_hint(page);
			else
				are_usable = false;
			/* Make the next attempt fetch a page that is on offer but unusable, instead of borrowing it again. */
			if (is_lent && !is_intact)
				pages_unshare(entry, block, block + 1);
		}
	errno = saved;
	return are_usable;
}

void borrow_advise(int fd, enum page_place place, off_t offset, size_t length)
{
	const struct map_entry *entry = open_files[fd].entry;
	int saved = errno, lent_fd = lenders_fd(entry, place);
	if (lent_fd >= 0)
		real.posix_fadvise(lent_fd, start_in(place, entry) + offset, (off_t)length, POSIX_FADV_WILLNEED);
	errno = saved;
}
