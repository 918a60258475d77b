/*
 * Verifies every page that is read from the compute's own relation files, and repairs it from storage if possible.
 *
 * Each relation file has a checksum file with one slot per block. pgdata/page-checksums.ts describes the format. A
 * process maps that file when it first reads or writes through a descriptor. Every block that can be read has a
 * checksum, including those of zeros that extend a file. So an empty slot means corruption too.
 *
 * A slot also records the run that last changed the page. A run lasts from a start to the next suspend. If the current
 * run has not changed a logged page, storage has that page at the LSN where the run began, and it is fetched again.
 * Any other corrupt page fails the read with EIO. A logged one is repaired in the next run.
 *
 * A writer locks the slot while it writes the page. Readers take no lock. After a mismatch, they wait for the writer
 * and read again.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

#include "../lending/lending.h"
#include "checksums.h"
#include "page-checksum.h"
#include "pages.h"

#define SLOT_BYTES 8
/* A checksum file grows by this many slots, and never shrinks, because other processes have mapped it. */
#define SLOTS_PER_STEP 512
#define WRITE_PAGES 32
#define RETRY_MS 100
#define INIT_FORK 3

/* A page buffer, aligned for descriptors opened with O_DIRECT. */
static uint8_t scratch[PAGE_SIZE_BYTES] __attribute__((aligned(4096)));

static off_t offset_of(uint32_t block) { return (off_t)block * PAGE_SIZE_BYTES; }

static uint64_t blocks_in(off_t length) { return ((uint64_t)length + PAGE_SIZE_BYTES - 1) / PAGE_SIZE_BYTES; }

/* --- checksum slots --- */

/*
 * Returns a nonzero ID for the period from the compute's latest start to its next suspend. Page checksums are stored
 * with this ID, to tell which pages were modified in that period. If two periods get the same ID, the only effect is
 * that some corrupt pages are not repaired.
 */
static uint32_t current_run(void) { return (uint32_t)(map_use->kept_lsn / 4) | 1; }

static uint64_t make_slot(uint32_t run, uint32_t checksum) { return (uint64_t)run << 32 | checksum; }

static uint32_t run_of(uint64_t slot) { return (uint32_t)(slot >> 32); }

static uint64_t locked_slot(void) { return make_slot(current_run(), 0); }

/* Waits until a page's checksum slot is unlocked or the timeout expires, and returns the slot's value. */
static uint64_t await_slot(_Atomic uint64_t *slot)
{
	uint64_t seen;
	for (int64_t waits = 0; (seen = atomic_load(slot)) == locked_slot() && waits < config.fetch_timeout_ms; waits++)
		pause_ms(1);
	return seen;
}

/* Locks the checksum slot, and returns its previous value. */
static uint64_t lock_slot(_Atomic uint64_t *slot)
{
	for (;;) {
		uint64_t seen = await_slot(slot);
		if (atomic_compare_exchange_strong(slot, &seen, locked_slot()))
			return seen;
	}
}

/* --- checksum files --- */

const char *checksums_path(const char *page_map, const struct file_key *key, struct checksum_path *path)
{
	snprintf(path->text, sizeof path->text, "%s.checksums/%u-%u-%u-%u-%u", page_map, key->spc, key->db, key->rel,
	         key->fork, key->segment);
	return path->text;
}

static const char *path_of(const struct file_key *key, struct checksum_path *path)
{
	return checksums_path(config.page_map, key, path);
}

static size_t mapped_bytes(void) { return (size_t)map->blocks_per_segment * SLOT_BYTES; }

/*
 * Extends the checksum file. Allocates the space, because on a full disk a write to a hole through a mapping would kill
 * the process.
 */
static int grow_file(int fd, uint32_t count)
{
	off_t length = (off_t)(count + SLOTS_PER_STEP - 1) / SLOTS_PER_STEP * SLOTS_PER_STEP * SLOT_BYTES;
	while (real.fallocate(fd, 0, 0, length) != 0)
		if (errno != EINTR)
			return errno == EOPNOTSUPP ? real.ftruncate(fd, (off_t)mapped_bytes()) : -1;
	return 0;
}

static int map_file(struct open_file *file, int fd, uint32_t count)
{
	struct stat status;
	if (fstat(fd, &status) != 0)
		return -1;
	if (status.st_size < (off_t)count * SLOT_BYTES && (grow_file(fd, count) != 0 || fstat(fd, &status) != 0))
		return -1;
	if (file->slots == NULL) {
		void *slots = mmap(NULL, mapped_bytes(), PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
		if (slots == MAP_FAILED)
			return -1;
		file->slots = slots;
	}
	size_t length = (size_t)status.st_size < mapped_bytes() ? (size_t)status.st_size : mapped_bytes();
	file->slot_count = (uint32_t)(length / SLOT_BYTES);
	return 0;
}

/* Maps all slots of the checksum file, after creating at least `count`. Returns 0, or -1 with errno set. */
static int map_slots(struct open_file *file, uint32_t count)
{
	struct checksum_path path;
	int saved = errno;
	int fd = real.open(path_of(&file->key, &path), O_RDWR | O_CLOEXEC | (count > 0 ? O_CREAT : 0), 0600);
	int result = fd >= 0 ? map_file(file, fd, count) : count == 0 && errno == ENOENT ? 0 : -1;
	int error = errno;
	if (fd >= 0)
		real.close(fd);
	errno = result == 0 ? saved : error;
	return result;
}

/* Maps the checksum slots for the file's first `length` bytes. Returns 0, or -1 with errno set. */
static int need_slots(struct open_file *file, off_t length)
{
	if (blocks_in(length) <= file->slot_count)
		return 0;
	if (blocks_in(length) <= map->blocks_per_segment)
		return map_slots(file, (uint32_t)blocks_in(length));
	errno = EFBIG;
	return -1;
}

void checksums_forget(int fd)
{
	if (open_files[fd].slots != NULL)
		munmap((void *)open_files[fd].slots, mapped_bytes());
	open_files[fd].slots = NULL;
	open_files[fd].slot_count = 0;
}

void checksums_move(const struct file_key *from, const struct file_key *to)
{
	struct checksum_path source, target;
	int saved = errno;
	if (to == NULL)
		real.unlink(path_of(from, &source));
	else if (real.rename(path_of(from, &source), path_of(to, &target)) != 0)
		real.unlink(target.text);
	errno = saved;
}

/* --- relation files --- */

/*
 * Returns a descriptor for the same file that allows pread and pwrite: `fd` itself if it is O_RDWR without O_APPEND,
 * and otherwise a newly opened one. Returns -1 with errno set on failure.
 */
static int open_for_update(int fd)
{
	if ((open_files[fd].flags & (O_ACCMODE | O_APPEND)) == O_RDWR)
		return fd;
	char path[40];
	snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
	return real.open(path, O_RDWR | O_CLOEXEC);
}

static void close_for_update(int fd, int opened)
{
	int saved = errno;
	if (opened >= 0 && opened != fd)
		real.close(opened);
	errno = saved;
}

size_t write_fully(int fd, const uint8_t *bytes, size_t length, off_t offset)
{
	size_t done = 0;
	while (done < length) {
		ssize_t written = real.pwrite(fd, bytes + done, length - done, offset + (off_t)done);
		if (written == 0)
			errno = ENOSPC;
		if (written > 0)
			done += (size_t)written;
		else if (errno != EINTR)
			break;
	}
	return done;
}

/* Reads the block into `scratch`, padded with zeros, and returns its checksum. Returns 0 with errno set on failure. */
static uint32_t read_checksum(int fd, uint32_t block)
{
	ssize_t got = real.preadv(fd, &(struct iovec){scratch, sizeof scratch}, 1, offset_of(block));
	if (got < 0)
		return 0;
	memset(scratch + got, 0, sizeof scratch - (size_t)got);
	return page_checksum(scratch);
}

static uint32_t zeros_checksum(void)
{
	static uint32_t checksum;
	if (checksum == 0)
		checksum = page_checksum(memset(scratch, 0, sizeof scratch));
	return checksum;
}

/* --- writing pages with checksums --- */

static void note_written_lsn(uint64_t lsn)
{
	uint64_t seen = atomic_load(&map_use->written_lsn);
	while (seen < lsn && !atomic_compare_exchange_weak(&map_use->written_lsn, &seen, lsn))
		continue;
}

/*
 * Like `write_fully`, but also updates the checksums. The range must cover at most MAX_RUN pages, and the caller must
 * have stamped them.
 */
static size_t write_pages(int fd, const uint8_t *bytes, size_t length, off_t offset, bool is_change)
{
	struct open_file *file = &open_files[fd];
	int target = need_slots(file, offset + (off_t)length) == 0 ? open_for_update(fd) : -1;
	if (target < 0)
		return 0;
	uint32_t first = (uint32_t)(offset / PAGE_SIZE_BYTES), end = (uint32_t)blocks_in(offset + (off_t)length);
	uint64_t before[MAX_RUN];
	for (uint32_t block = first; block < end; block++)
		before[block - first] = lock_slot(&file->slots[block]);
	size_t done = zeros_allocate(target, bytes, length, offset) ? length : write_fully(target, bytes, length, offset);
	for (uint32_t block = first; block < end; block++) {
		off_t start = offset_of(block) - offset;
		uint64_t slot = before[block - first];
		/*
		 * Record in the block's checksum entry whether the page was modified since the compute started. If this write
		 * only stores an evicted page again, keep what the entry already says.
		 */
		uint32_t run = is_change || run_of(slot) == current_run() ? current_run() : 0;
		if (start >= 0 && start + PAGE_SIZE_BYTES <= (off_t)done) {
			slot = make_slot(run, page_checksum(bytes + start));
			if (is_change)
				note_written_lsn(page_lsn(bytes + start));
		} else if (done > 0 && start < (off_t)done) {
			slot = make_slot(run, read_checksum(target, block));
		}
		atomic_store(&file->slots[block], slot);
	}
	close_for_update(fd, target);
	return done;
}

int checksums_store(int fd, uint32_t first, uint32_t count, const uint8_t *pages)
{
	size_t length = (size_t)count * PAGE_SIZE_BYTES;
	stamps_note_fetch(&open_files[fd].key, first, first + count, clean_lsn());
	return write_pages(fd, pages, length, offset_of(first), false) == length ? 0 : -1;
}

/*
 * Returns true if a write at `offset` might start past the end of the file, which would leave a gap of zeros. If the
 * previous block has a checksum, that block exists, so there is no gap.
 */
static bool may_leave_gap(const struct open_file *file, off_t offset)
{
	uint64_t block = (uint64_t)offset / PAGE_SIZE_BYTES;
	return block > 0 && (block > file->slot_count || atomic_load(&file->slots[block - 1]) == 0);
}

ssize_t checksums_write(int fd, const struct iovec *parts, int count, off_t offset)
{
	/*
	 * Copy the pages before checksumming and writing them, because other processes can set hint bits in a shared buffer
	 * during the write.
	 */
	static uint8_t copy[WRITE_PAGES * PAGE_SIZE_BYTES] __attribute__((aligned(4096)));
	if (may_leave_gap(&open_files[fd], offset) && checksums_extend(fd, offset) != 0)
		return -1;
	size_t total = 0, taken = 0;
	for (const struct iovec *part = parts; part < parts + count;) {
		off_t at = offset + (off_t)total;
		size_t length = 0, room = sizeof copy - (size_t)(at % PAGE_SIZE_BYTES);
		while (part < parts + count && length < room) {
			size_t piece = part->iov_len - taken < room - length ? part->iov_len - taken : room - length;
			memcpy(copy + length, (const uint8_t *)part->iov_base + taken, piece);
			length += piece;
			if ((taken += piece) == part->iov_len) {
				part++;
				taken = 0;
			}
		}
		bool is_one_page = at % PAGE_SIZE_BYTES == 0 && length == PAGE_SIZE_BYTES;
		stamps_note_write(&open_files[fd].key, (uint32_t)(at / PAGE_SIZE_BYTES),
		                  (uint32_t)blocks_in(at + (off_t)length), is_one_page ? copy : NULL);
		size_t done = length == 0 ? 0 : write_pages(fd, copy, length, at, true);
		total += done;
		if (done < length)
			return total > 0 ? (ssize_t)total : -1;
	}
	return (ssize_t)total;
}

int checksums_extend(int fd, off_t length)
{
	struct open_file *file = &open_files[fd];
	struct stat status;
	if (fstat(fd, &status) != 0 || need_slots(file, length) != 0)
		return -1;
	for (uint64_t block = blocks_in(status.st_size); block < blocks_in(length); block++) {
		uint64_t empty = 0;
		atomic_compare_exchange_strong(&file->slots[block], &empty, make_slot(current_run(), zeros_checksum()));
	}
	return 0;
}

int checksums_truncate(int fd, off_t length)
{
	struct open_file *file = &open_files[fd];
	stamps_note_removal(&file->key);
	if (map_slots(file, 0) != 0 || checksums_extend(fd, length) != 0 || real.ftruncate(fd, length) != 0)
		return -1;
	for (uint64_t block = blocks_in(length); block < file->slot_count; block++)
		if (atomic_load(&file->slots[block]) != 0)
			atomic_store(&file->slots[block], 0);
	if (length % PAGE_SIZE_BYTES == 0)
		return 0;
	uint32_t last = (uint32_t)(length / PAGE_SIZE_BYTES);
	int target = open_for_update(fd);
	if (target < 0)
		return -1;
	atomic_store(&file->slots[last], make_slot(current_run(), read_checksum(target, last)));
	close_for_update(fd, target);
	return 0;
}

/* --- repairing corrupt pages --- */

static uint32_t block_of_fork(const struct file_key *key, uint32_t block)
{
	return key->segment * map->blocks_per_segment + block;
}

/* Logs a corrupt page. `outcome` is appended to the message. */
static void log_corrupt(const struct file_key *key, uint32_t block, const char *outcome)
{
	shim_log("block %u of relation %u/%u/%u fork %u is corrupt in the compute's cache%s", block_of_fork(key, block),
	         key->spc, key->db, key->rel, key->fork, outcome);
}

static int fail_read(const struct file_key *key, uint32_t block, const char *outcome)
{
	log_corrupt(key, block, outcome);
	errno = EIO;
	return -1;
}

static bool fetch_page(const struct file_key *key, uint32_t block, uint64_t lsn, uint8_t *page)
{
	struct page_request request = {
	    .lsn = lsn,
	    .spc = key->spc,
	    .db = key->db,
	    .rel = key->rel,
	    .fork = key->fork,
	    .block = block_of_fork(key, block),
	    .count = 1,
	};
	for (int64_t deadline_ms = now_ms() + config.fetch_timeout_ms;; pause_ms(RETRY_MS)) {
		sigset_t signals;
		block_signals(&signals);
		enum wire_result result = wire_get_pages(request, page, now_ms() + config.fetch_timeout_ms / 3 + 1);
		restore_signals(&signals);
		if (result != WIRE_LOST || is_overdue(deadline_ms))
			return result == WIRE_OK && page_lsn(page) <= lsn;
	}
}

/*
 * Overwrites a corrupt page with `page`. Does nothing if the block's checksum slot has changed since it was read as
 * `seen`. Returns 0, or -1 with errno set.
 */
static int replace_page(int fd, uint32_t block, uint64_t seen, const uint8_t *page)
{
	static int64_t logged_ms;
	struct open_file *file = &open_files[fd];
	uint64_t expected = seen, slot = make_slot(0, page_checksum(page));
	if (!atomic_compare_exchange_strong(&file->slots[block], &expected, locked_slot()))
		return 0;
	int target = open_for_update(fd);
	bool is_written = target >= 0 && write_fully(target, page, PAGE_SIZE_BYTES, offset_of(block)) == PAGE_SIZE_BYTES;
	bool is_intact = is_written && read_checksum(target, block) == (uint32_t)slot;
	atomic_store(&file->slots[block], is_written ? slot : seen);
	close_for_update(fd, target);
	if (!is_written)
		return -1;
	if (!is_intact && pages_stayed(fd))
		return fail_read(&file->key, block, ", even after it was written again: check the disk");
	if (log_is_due(&logged_ms))
		log_corrupt(&file->key, block, ", and was repaired: check the disk");
	return 0;
}

/*
 * Fetches a corrupt page again if storage has its current version. `found_lsn` is the LSN in the corrupt page. Returns
 * 0, or -1 with errno set.
 */
static int repair(int fd, uint32_t block, uint64_t slot, uint64_t found_lsn)
{
	static uint8_t page[PAGE_SIZE_BYTES] __attribute__((aligned(4096)));
	const struct file_key *key = &open_files[fd].key;
	if (key->db != 0 && key->fork != INIT_FORK && grow_is_unlogged(key->db, key->rel))
		return fail_read(key, block, ", and belongs to an unlogged relation: truncate or reindex it");
	uint64_t lsn = clean_lsn() > map_use->kept_lsn ? clean_lsn() : map_use->kept_lsn;
	/*
	 * Do not refetch a page that has changed since the compute started, because storage may have an older version. Both
	 * the page's checksum entry and its LSN can show such a change. Check both, because the checksum entry may be what
	 * is corrupt.
	 */
	if (run_of(slot) == current_run() || (found_lsn > lsn && found_lsn <= atomic_load(&map_use->written_lsn)))
		return fail_read(key, block, ", and has changed since the start: restart the endpoint to fetch it again");
	pages_await_prefetched();
	WAIT_AS(WAIT_RELATION_READ);
	if (!fetch_page(key, block, lsn, page)) {
		if (interrupt_fails_call())
			return -1;
		return fail_read(key, block, ", and the pageserver did not return it: restart the endpoint to fetch it again");
	}
	stamps_note_fetch(key, block, block + 1, lsn);
	return replace_page(fd, block, slot, page);
}

/*
 * Checks a block again after a checksum mismatch, which a concurrent write or eviction can also cause. Returns 0 if the
 * caller can retry the read.
 */
static int recheck(int fd, uint32_t block)
{
	_Atomic uint64_t *slot = &open_files[fd].slots[block];
	uint64_t seen = await_slot(slot);
	uint32_t checksum = read_checksum(fd, block);
	if (checksum == 0)
		return -1;
	uint64_t found_lsn = page_lsn(scratch);
	struct stat status;
	bool is_truncated = fstat(fd, &status) == 0 && status.st_size <= offset_of(block);
	if (checksum == (uint32_t)seen || is_truncated || !pages_stayed(fd) || atomic_load(slot) != seen)
		return 0;
	return repair(fd, block, seen, found_lsn);
}

/* --- reading and verifying pages --- */

ssize_t checksums_read(int fd, const struct iovec *parts, int count, off_t offset)
{
	struct open_file *file = &open_files[fd];
	uint32_t block = (uint32_t)(offset / PAGE_SIZE_BYTES);
	if (block < file->slot_count)
		__builtin_prefetch((const void *)&file->slots[block]);
	ssize_t got = read_parts(fd, parts, count, offset);
	if (got <= 0)
		return got;
	if (need_slots(file, offset + got) != 0)
		return -1;
	for (ssize_t left = got; left > 0; parts++)
		for (size_t at = 0; at < parts->iov_len && left > 0; at += PAGE_SIZE_BYTES, left -= PAGE_SIZE_BYTES, block++) {
			uint8_t *page = (uint8_t *)parts->iov_base + at;
			if (left < (ssize_t)PAGE_SIZE_BYTES)
				memset(page + left, 0, PAGE_SIZE_BYTES - (size_t)left);
			if (page_checksum(page) != (uint32_t)atomic_load_explicit(&file->slots[block], memory_order_relaxed))
				return recheck(fd, block) == 0 ? READ_AGAIN : -1;
		}
	return got;
}
