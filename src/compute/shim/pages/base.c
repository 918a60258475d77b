/*
 * The compute's base: pages of one timeline at one LSN, shared by a project's computes on this host.
 * compute/pgdata/base-files.ts describes the files. The page map records which of this compute's pages equal those of
 * the base.
 *
 * Computes are killed independently, so a base has no page claims. A process that changes a range of pages holds a
 * POSIX record lock on the range, which the kernel releases if the process dies. No lock is held during a fetch, and
 * lock waits are bounded.
 *
 *   fill   Lock, write the pages that are empty, mark them, unlock. A filled page is never written again.
 *   evict  Lock, mark the pages as empty, increment `evictions`, punch a hole, unlock.
 *   read   Without a lock: note `evictions`, check the marks, read, and retry if `evictions` has changed.
 *
 * A fill records each page's checksum, and every read verifies it. A base is only a cache. After any failure, the
 * compute fetches the pages into its own files instead. After finding a corrupt page, the compute also closes the base,
 * which the agent then replaces.
 *
 * A page that the base lacks can sometimes be read from the parent's compute instead (lending/borrow.c). Such a page is
 * not copied into the base.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <pthread.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

#include "../lending/lending.h"
#include "checksums.h"
#include "../hints.h"
#include "page-checksum.h"
#include "pages.h"

#define LOCK_WAIT_MS 100
/*
 * Once started, eviction continues until the base is this many pages below its size limit, or until a quarter of the
 * limit is free if that comes first.
 */
#define ROOM_PAGES 1024
#define MAX_HOLE 1024

static struct base_header *base;
/* A private copy of the base's header, verified when the base is opened and never read from the file again. */
static struct base_header fixed;
static _Atomic uint8_t *states;
static _Atomic uint32_t *checksums;
static int pages_fd = -1;
static bool is_inherited;

static off_t offset_of(uint32_t page) { return (off_t)page * PAGE_SIZE_BYTES; }

static size_t checksums_offset(uint32_t blocks) { return sizeof *base + ((size_t)blocks + 3) / 4 * 4; }

/* The checksum includes the base's identity and the page's position, so a misplaced page fails verification. */
static uint32_t checksum_at(uint32_t page, const void *bytes) { return page_checksum(bytes) ^ (fixed.crc + page); }

static bool is_intact(uint32_t page, const void *bytes)
{
	return atomic_load_explicit(&checksums[page], memory_order_relaxed) == checksum_at(page, bytes);
}

bool base_has(const struct base_header *header, uint32_t page)
{
	return page < header->blocks && atomic_load((const _Atomic uint8_t *)(header + 1) + page) != BASE_EMPTY;
}

bool base_matches(const struct base_header *header, uint32_t page, const void *bytes)
{
	const _Atomic uint32_t *all = (const void *)((const uint8_t *)header + checksums_offset(header->blocks));
	return atomic_load(&all[page]) == (page_checksum(bytes) ^ (header->crc + page));
}

static void complain(const char *what)
{
	static int64_t logged_ms;
	if (log_is_due(&logged_ms))
		shim_log("could not %s the shared page cache: %s", what, strerror(errno));
}

/* --- opening the base --- */

static void on_fork(void) { is_inherited = true; }

static int open_in(const char *directory, const char *name)
{
	char path[PATH_MAX];
	int length = snprintf(path, sizeof path, "%s/%s", directory, name);
	return length < 0 || (size_t)length >= sizeof path ? -1 : real.open(path, O_RDWR | O_CLOEXEC);
}

bool base_is_of(const struct map_header *page_map, const struct base_header *header, off_t length)
{
	return memcmp(header->magic, BASE_MAGIC, 8) == 0 && header->version == BASE_VERSION &&
	       memcmp(header->id, page_map->base_id, sizeof header->id) == 0 && header->lsn <= page_map->start_lsn &&
	       header->crc == crc32_of(0, (const uint8_t *)header, offsetof(struct base_header, limit)) &&
	       length == (off_t)checksums_offset(header->blocks) + (off_t)header->blocks * 4;
}

static bool belongs_to_map(const struct base_header *header, off_t length)
{
	if (!base_is_of(map, header, length))
		return false;
	const struct map_entry *entry;
	for (uint32_t number = 0; (entry = map_entry_at(number)) != NULL; number++)
		if ((uint64_t)entry->base_first + entry->base_blocks > header->blocks || entry->base_blocks > entry->blocks)
			return false;
	return true;
}

/*
 * Maps the base's `states` file, or returns NULL if it is unusable. Reserves the file's disk space, because on a full
 * disk a write through the mapping would kill the process.
 */
static struct base_header *map_states_file(int fd)
{
	struct stat status;
	if (fstat(fd, &status) != 0 || status.st_size < (off_t)sizeof *base ||
	    (real.fallocate(fd, 0, 0, status.st_size) != 0 && errno == ENOSPC))
		return NULL;
	void *bytes = mmap(NULL, (size_t)status.st_size, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
	if (bytes == MAP_FAILED)
		return NULL;
	memcpy(&fixed, bytes, sizeof fixed);
	if (belongs_to_map(&fixed, status.st_size))
		return bytes;
	munmap(bytes, (size_t)status.st_size);
	errno = EINVAL;
	return NULL;
}

/*
 * Opens the base that STRATA_BASE names. The postmaster keeps the `pages` file open, so that its children inherit the
 * descriptor and Postgres includes it in its count of open files.
 */
void base_load(void)
{
	const char *directory = getenv("STRATA_BASE");
	if (directory == NULL)
		return;
	int fd = open_in(directory, "pages"), states_fd = fd < 0 ? -1 : open_in(directory, "states");
	base = states_fd < 0 ? NULL : map_states_file(states_fd);
	if (base == NULL)
		complain("open");
	if (states_fd >= 0)
		real.close(states_fd);
	if (base == NULL) {
		if (fd >= 0)
			real.close(fd);
		return;
	}
	states = (_Atomic uint8_t *)(base + 1);
	checksums = (_Atomic uint32_t *)((uint8_t *)base + checksums_offset(fixed.blocks));
	pages_fd = fd;
	pthread_atfork(NULL, NULL, on_fork);
	borrow_load(directory);
}

/*
 * Returns this process's descriptor for the base's `pages` file. Tries to reopen an inherited descriptor first, because
 * the kernel tracks read-ahead per open file, and processes should not share that state.
 */
static int own_fd(void)
{
	if (is_inherited) {
		char path[40];
		int saved = errno;
		is_inherited = false;
		snprintf(path, sizeof path, "/proc/self/fd/%d", pages_fd);
		int fd = real.open(path, O_RDWR | O_CLOEXEC);
		if (fd >= 0) {
			real.dup3(fd, pages_fd, O_CLOEXEC);
			real.close(fd);
		}
		errno = saved;
	}
	return pages_fd;
}

bool base_owns_fd(int fd) { return fd >= 0 && fd == pages_fd; }

void base_leave_fd(int fd)
{
	if (!base_owns_fd(fd))
		return;
	pages_fd = real.fcntl(fd, F_DUPFD_CLOEXEC, 0);
	if (pages_fd < 0)
		base = NULL;
}

/* --- page states of the base --- */

uint64_t base_lsn(void) { return fixed.lsn; }

static bool is_filled(const struct map_entry *entry, uint32_t block)
{
	return atomic_load_explicit(&states[entry->base_first + block], memory_order_acquire) != BASE_EMPTY;
}

enum page_place base_place(const struct map_entry *entry, uint32_t block)
{
	if (base == NULL || block >= entry->base_blocks)
		return MISSING_FROM_FILE;
	if (is_filled(entry, block) || borrow_place(entry, block) != MISSING_FROM_BASE)
		return IN_BASE;
	return atomic_load_explicit(&base->is_closed, memory_order_relaxed) ? MISSING_FROM_FILE : MISSING_FROM_BASE;
}

bool base_is_unread(const struct map_entry *entry, uint32_t block)
{
	return atomic_load_explicit(&checksums[entry->base_first + block], memory_order_relaxed) == 0;
}

void base_note_passed(const struct map_entry *entry, uint32_t block)
{
	uint32_t unread = 0;
	atomic_compare_exchange_strong(&checksums[entry->base_first + block], &unread, 1);
}

static void set_states(uint32_t first, uint32_t count, uint8_t to)
{
	for (uint32_t page = first; page < first + count; page++)
		atomic_store_explicit(&states[page], to, memory_order_release);
}

static void mark_used(uint32_t first, uint32_t count)
{
	for (uint32_t page = first; page < first + count; page++) {
		uint8_t state = atomic_load_explicit(&states[page], memory_order_relaxed);
		if (state == BASE_UNUSED)
			atomic_compare_exchange_strong(&states[page], &state, BASE_USED);
	}
}

/* Returns the number of consecutive pages from `first` that are in `state`, at most `limit`. */
static uint32_t run_of(uint8_t state, uint32_t first, uint32_t limit)
{
	uint32_t count = 0;
	while (count < limit && atomic_load(&states[first + count]) == state)
		count++;
	return count;
}

static bool set_lock(short type, uint32_t first, uint32_t count)
{
	struct flock range = {.l_type = type, .l_whence = SEEK_SET, .l_start = offset_of(first), .l_len = offset_of(count)};
	return real.fcntl(own_fd(), F_SETLK, &range) == 0;
}

/* --- filling the base --- */

static bool await_lock(uint32_t first, uint32_t count)
{
	for (int64_t deadline_ms = 0; !set_lock(F_WRLCK, first, count);) {
		if (deadline_ms == 0)
			deadline_ms = now_ms() + LOCK_WAIT_MS;
		if ((errno != EAGAIN && errno != EACCES) || now_ms() >= deadline_ms)
			return false;
		nanosleep(&(struct timespec){.tv_nsec = 100000}, NULL);
	}
	return true;
}

bool base_store(const struct map_entry *entry, uint32_t block, uint32_t count, const uint8_t *pages)
{
	uint32_t first = entry->base_first + block;
	/*
	 * Reject blocks beyond the space that the base has for this relation file. They would overwrite the pages of the
	 * next file in the base.
	 */
	if (base == NULL || block + count > entry->base_blocks || !await_lock(first, count))
		return false;
	bool stored = true;
	for (uint32_t done = 0, run; stored && done < count; done += run > 0 ? run : 1) {
		run = run_of(BASE_EMPTY, first + done, count - done);
		if (run == 0)
			continue;
		const uint8_t *bytes = pages + (size_t)done * PAGE_SIZE_BYTES;
		stored =
		    write_fully(pages_fd, bytes, (size_t)offset_of(run), offset_of(first + done)) == (size_t)offset_of(run);
		if (stored) {
			for (uint32_t page = first + done; page < first + done + run; page++, bytes += PAGE_SIZE_BYTES)
				atomic_store_explicit(&checksums[page], checksum_at(page, bytes), memory_order_relaxed);
			/*
			 * Add the pages to the base's count before marking them as filled. If the process is killed in between, the
			 * count is then too high rather than too low.
			 */
			atomic_fetch_add(&base->pages, run);
			set_states(first + done, run, BASE_USED);
		} else {
			complain("write to");
		}
	}
	set_lock(F_UNLCK, first, count);
	return stored;
}

/* --- evicting from the base --- */

bool base_has_spare_room(uint32_t count)
{
	uint32_t limit = atomic_load(&base->limit);
	return limit == 0 || (atomic_load(&base->evictions) == 0 && atomic_load(&base->pages) + count <= limit);
}

/*
 * Evicts `count` pages from the base by punching a hole in its file, and returns the number evicted. The caller has
 * checked that the pages are filled. That check need not be repeated under the lock, because only one process evicts at
 * a time.
 */
static uint32_t punch(uint32_t first, uint32_t count)
{
	if (!set_lock(F_WRLCK, first, count))
		return 0;
	set_states(first, count, BASE_EMPTY);
	atomic_fetch_add(&base->evictions, 1);
	atomic_fetch_sub(&base->pages, count);
	if (real.fallocate(pages_fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, offset_of(first), offset_of(count)) != 0 &&
	    errno == EOPNOTSUPP) {
		complain("evict pages from");
		atomic_store(&base->is_closed, 1);
	}
	set_lock(F_UNLCK, first, count);
	return count;
}

/*
 * Evicts pages from the base with the clock algorithm of evict.c. One call sweeps the base at most once, so that newly
 * fetched pages stay.
 */
void base_evict(uint32_t most)
{
	uint32_t limit = base == NULL ? 0 : atomic_load_explicit(&base->limit, memory_order_relaxed);
	if (limit == 0 || atomic_load_explicit(&base->pages, memory_order_relaxed) <= limit)
		return;
	int saved = errno;
	/*
	 * Only one process is allowed to evict from the base at a time. To enforce that, it takes a file lock on the
	 * position just past the base's last page.
	 */
	if (set_lock(F_WRLCK, fixed.blocks, 1)) {
		uint32_t target = limit - (limit / 4 < ROOM_PAGES ? limit / 4 : ROOM_PAGES), page = base->next_page;
		for (uint32_t seen = 0, freed = 0, step;
		     seen < fixed.blocks && freed < most && atomic_load(&base->pages) > target; seen += step, page += step) {
			if (page >= fixed.blocks)
				page = 0;
			uint32_t left = fixed.blocks - page < MAX_HOLE ? fixed.blocks - page : MAX_HOLE;
			if ((step = run_of(BASE_EMPTY, page, left)) > 0)
				continue;
			if ((step = run_of(BASE_UNUSED, page, left)) > 0) {
				freed += punch(page, step);
				continue;
			}
			atomic_store(&states[page], BASE_UNUSED);
			step = 1;
		}
		base->next_page = page;
		set_lock(F_UNLCK, fixed.blocks, 1);
	}
	errno = saved;
}

/* --- reading from the base --- */

bool base_covers(int fd, off_t offset)
{
	const struct open_file *file = tracked(fd);
	return base != NULL && file != NULL && offset >= 0 && offset < offset_of(file->entry->base_blocks) &&
	       (file->flags & O_ACCMODE) != O_WRONLY;
}

/* Like `pages_place`, but tells the pages in the base from those that are borrowed. */
static enum page_place exact_place(const struct map_entry *entry, uint32_t block)
{
	if (atomic_load_explicit(&map_states(entry)[block], memory_order_acquire) == PAGE_ABSENT)
		return is_filled(entry, block) ? IN_BASE : borrow_place(entry, block);
	return pages_place(entry, block) == IN_FILE ? IN_FILE : IN_TRANSIT;
}

static bool is_borrowed(enum page_place place) { return place == IN_LENDERS_FILE || place == IN_LENDERS_BASE; }

/*
 * Splits a read into parts that each come from one place. Sets `*place` to where the byte at `offset` is stored, such
 * as the base or the compute's own file. Returns how many consecutive bytes, up to `length`, are stored there.
 */
static size_t find_run(const struct map_entry *entry, off_t offset, size_t length, enum page_place *place)
{
	uint32_t block = (uint32_t)(offset / PAGE_SIZE_BYTES);
	*place = block < entry->base_blocks ? exact_place(entry, block) : IN_FILE;
	for (block++; block < entry->base_blocks; block++)
		if ((size_t)(offset_of(block) - offset) >= length || exact_place(entry, block) != *place)
			break;
	size_t same = (size_t)(offset_of(block) - offset);
	return same >= length || (*place == IN_FILE && block >= entry->base_blocks) ? length : same;
}

/* The base's eviction counter before the current read. */
static uint64_t seen_evictions;

static bool has_evicted(void)
{
	atomic_thread_fence(memory_order_acquire);
	return atomic_load(&base->evictions) != seen_evictions;
}

static bool are_intact(uint32_t page, const struct iovec *parts, int count)
{
	for (int i = 0; i < count; i++)
		for (size_t at = 0; at < parts[i].iov_len; at += PAGE_SIZE_BYTES)
			if (!is_intact(page++, (const uint8_t *)parts[i].iov_base + at))
				return false;
	return true;
}

/*
 * Reads one part of a relation file: `length` bytes that are all stored in the same place, either the base or the
 * compute's own file.
 */
static ssize_t read_run(int fd, enum page_place place, const struct iovec *parts, int count, off_t offset,
                        size_t length)
{
	if (place == IN_FILE)
		return checksums_read(fd, parts, count, offset);
	if (is_borrowed(place) && borrow_read(fd, place, parts, count, offset, length)) {
		atomic_fetch_add_explicit(&map_use->borrowed, length / PAGE_SIZE_BYTES, memory_order_relaxed);
		return (ssize_t)length;
	}
	if (place != IN_BASE)
		return READ_AGAIN;
	const struct map_entry *entry = open_files[fd].entry;
	uint32_t first = (uint32_t)(offset / PAGE_SIZE_BYTES),
	         end = (uint32_t)((offset + (off_t)length + PAGE_SIZE_BYTES - 1) / PAGE_SIZE_BYTES);
	__builtin_prefetch((const void *)&checksums[entry->base_first + first]);
	mark_used(entry->base_first + first, end - first);
	ssize_t got = read_parts(own_fd(), parts, count, offset_of(entry->base_first) + offset);
	if (got == (ssize_t)length && are_intact(entry->base_first + first, parts, count))
		return got;
	if (has_evicted())
		return READ_AGAIN;
	static int64_t logged_ms;
	if (got < 0)
		complain("read");
	else if (log_is_due(&logged_ms))
		shim_log("the shared page cache has a corrupt page of relation %u/%u/%u, and is being replaced: check the disk",
		         entry->spc, entry->db, entry->rel);
	atomic_store(&base->is_closed, 1);
	pages_unshare(entry, first, end);
	return READ_AGAIN;
}

/* Reads a range whose pages are partly in the base and partly in the compute's file. */
static ssize_t read_mixed(int fd, const struct iovec *parts, int count, off_t offset)
{
	ssize_t total = 0;
	for (int i = 0; i < count; i++)
		for (size_t done = 0; done < parts[i].iov_len;) {
			enum page_place place;
			struct iovec piece = {(uint8_t *)parts[i].iov_base + done, 0};
			piece.iov_len = find_run(open_files[fd].entry, offset + total, parts[i].iov_len - done, &place);
			ssize_t got = read_run(fd, place, &piece, 1, offset + total, piece.iov_len);
			if (got < 0)
				return got == READ_AGAIN || total == 0 ? got : total;
			total += got;
			done += (size_t)got;
			if ((size_t)got < piece.iov_len)
				return total;
		}
	return total;
}

ssize_t base_read(int fd, const struct iovec *parts, int count, off_t offset, size_t length)
{
	seen_evictions = atomic_load(&base->evictions);
	enum page_place place;
	bool is_uniform = find_run(open_files[fd].entry, offset, length, &place) == length;
	ssize_t got = is_uniform ? read_run(fd, place, parts, count, offset, length) : read_mixed(fd, parts, count, offset);
	return has_evicted() ? READ_AGAIN : got;
}

int base_advise(int fd, off_t offset, size_t length)
{
	const struct map_entry *entry = open_files[fd].entry;
	for (size_t done = 0, run; done < length; done += run) {
		enum page_place place;
		off_t at = offset + (off_t)done;
		run = find_run(entry, at, length - done, &place);
		if (place == IN_FILE)
			real.posix_fadvise(fd, at, (off_t)run, POSIX_FADV_WILLNEED);
		else if (place == IN_BASE)
			real.posix_fadvise(own_fd(), offset_of(entry->base_first) + at, (off_t)run, POSIX_FADV_WILLNEED);
		else if (is_borrowed(place))
			borrow_advise(fd, place, at, run);
	}
	return 0;
}

/* --- writing pages that are in the base --- */

bool base_absorbs_write(int fd, const void *page, size_t length, off_t offset)
{
	static uint8_t stored[PAGE_SIZE_BYTES];
	if (length != PAGE_SIZE_BYTES || offset % PAGE_SIZE_BYTES != 0 || !base_covers(fd, offset) ||
	    (open_files[fd].flags & (O_ACCMODE | O_APPEND)) != O_RDWR || page_lsn(page) > fixed.lsn)
		return false;
	const struct map_entry *entry = open_files[fd].entry;
	uint32_t block = (uint32_t)(offset / PAGE_SIZE_BYTES);
	enum page_place place = exact_place(entry, block);
	if (is_borrowed(place))
		return borrow_read(fd, place, &(struct iovec){stored, length}, 1, offset, length) &&
		       hints_only(stored, page, entry->fork);
	if (place != IN_BASE)
		return false;
	int saved = errno;
	bool is_read = real.pread(own_fd(), stored, sizeof stored, offset_of(entry->base_first) + offset) == sizeof stored;
	errno = saved;
	return is_read && is_intact(entry->base_first + block, stored) && hints_only(stored, page, entry->fork);
}
