/*
 * The lender's side of borrowing: records when each page was last written to its file, as a WAL position called a
 * *stamp*. A page in a file contains nothing that is later than its stamp, not even a hint bit. The page LSN gives no
 * such guarantee, because Postgres sets hint bits and marks index entries dead without changing it.
 *
 * Stamps are kept in a hash table in a shared file (compute/pgdata/stamps.ts), and only ever increase. Pages that share
 * a slot get the latest of their stamps, so a collision only makes a borrower fetch a page.
 *
 * A file is outdated while its page is dirty in shared buffers. Before a branch borrows, a *pass* over the buffers
 * *marks* the slots of those pages. A marked slot counts as stamped with `dirty_lsn`, which is after the pass began.
 * Unlike a stamp, a mark can be removed: the lender writes the page that owns the mark, without the hints that are
 * later than the branch point. If the page LSN is not later either, the branch point becomes the page's stamp. A second
 * dirty page in the slot, or the next pass, turns the mark into a stamp.
 *
 * Postgres discards the dirty buffers of a dropped or truncated relation, which leaves outdated pages in its files.
 * Such a relation is stamped as a whole. If anything cannot be stamped, the compute stops lending.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <sys/mman.h>
#include <unistd.h>

#include "../buffers/buffers.h"
#include "../hints.h"
#include "lending.h"

#define MARK (UINT64_C(1) << 63)

static struct stamps *own;
/* The page that owns each slot's mark, and its buffer, in shared memory. NULL if there was no room. */
static struct owner {
	uint32_t db, rel, block;
	int buffer;
} *owners;
/* What this backend was given in `stamps_write_marked_buffers`, or zeros. */
static struct {
	uint64_t lsn;
	uint32_t open_xid;
} branch_point;

/* --- the stamps file --- */

static int open_stamps(const char *page_map, int flags)
{
	char path[PATH_MAX + 8];
	snprintf(path, sizeof path, "%s.stamps", page_map);
	return real.open(path, flags | O_CLOEXEC);
}

struct stamps *stamps_map(const char *page_map, const struct map_use *use, bool is_writable)
{
	int fd = open_stamps(page_map, is_writable ? O_RDWR : O_RDONLY);
	if (fd < 0)
		return NULL;
	struct stat status;
	struct stamps *stamps = MAP_FAILED;
	if (fstat(fd, &status) == 0 && status.st_size == sizeof *stamps)
		stamps = mmap(NULL, sizeof *stamps, is_writable ? PROT_READ | PROT_WRITE : PROT_READ, MAP_SHARED, fd, 0);
	real.close(fd);
	if (stamps == MAP_FAILED)
		return NULL;
	/* Disable kernel read-ahead, which would fill memory with the holes of this sparse file. */
	madvise(stamps, sizeof *stamps, MADV_RANDOM);
	if (memcmp(stamps->magic, STAMPS_MAGIC, 8) == 0 && stamps->version == STAMPS_VERSION &&
	    stamps->first_lsn == atomic_load(&use->stamps_lsn))
		return stamps;
	munmap(stamps, sizeof *stamps);
	return NULL;
}

/* Makes every borrower stop using this compute's files, until the compute's next start creates a new stamps file. */
static void stop_lending(void) { atomic_store(&map_use->stamps_lsn, 0); }

/*
 * Allocates disk space for the memory page of the stamps file that contains `offset`. On a full disk, a write to a hole
 * through the mapping would kill the process.
 */
static bool reserve(size_t offset)
{
	int saved = errno, fd = open_stamps(config.page_map, O_RDWR);
	off_t page = getpagesize();
	bool is_reserved = fd >= 0 && (real.fallocate(fd, FALLOC_FL_KEEP_SIZE, (off_t)offset / page * page, page) == 0 ||
	                               errno == EOPNOTSUPP);
	if (fd >= 0)
		real.close(fd);
	errno = saved;
	return is_reserved;
}

void stamps_load(void)
{
	if (atomic_load(&map_use->stamps_lsn) == 0)
		return;
	own = stamps_map(config.page_map, map_use, true);
	if (own == NULL || !reserve(0))
		stop_lending();
}

/* --- slots of the hash table --- */

static uint32_t hash_relation(uint32_t db, uint32_t rel)
{
	return (uint32_t)(((uint64_t)db << 32 | rel) * 0x9e3779b97f4a7c15u >> 40);
}

/* Consecutive blocks get consecutive slots, so a small relation uses one or two pieces of the file. */
static uint32_t page_slot(uint32_t db, uint32_t rel, uint32_t segment, uint32_t block)
{
	return (hash_relation(db, rel) + segment * map->blocks_per_segment + block) % PAGE_STAMPS;
}

static uint32_t relation_slot(uint32_t db, uint32_t rel)
{
	return PAGE_STAMPS + hash_relation(db, rel) % RELATION_STAMPS;
}

static uint64_t read_slot(const struct stamps *stamps, uint32_t slot)
{
	uint64_t lsn = atomic_load(&stamps->is_piece_used[slot / STAMPS_PER_PIECE]) ? atomic_load(&stamps->slots[slot]) : 0;
	uint64_t least = (lsn & MARK) != 0 ? atomic_load(&stamps->dirty_lsn) : stamps->first_lsn;
	return (lsn & ~MARK) > least ? lsn & ~MARK : least;
}

/* Returns false if the slot cannot be written. The compute then lends no more. */
static bool use_slot(uint32_t slot)
{
	_Atomic uint8_t *is_used = &own->is_piece_used[slot / STAMPS_PER_PIECE];
	if (atomic_load(is_used))
		return true;
	if (!reserve(offsetof(struct stamps, slots) + slot * sizeof *own->slots)) {
		stop_lending();
		return false;
	}
	atomic_store(is_used, 1);
	return true;
}

static void raise_slot(uint32_t slot, uint64_t lsn)
{
	if (!use_slot(slot))
		return;
	uint64_t seen = atomic_load(&own->slots[slot]);
	while ((seen & ~MARK) < lsn && !atomic_compare_exchange_weak(&own->slots[slot], &seen, (seen & MARK) | lsn))
		continue;
}

static bool is_marked(uint32_t slot)
{
	return atomic_load(&own->is_piece_used[slot / STAMPS_PER_PIECE]) && (atomic_load(&own->slots[slot]) & MARK) != 0;
}

uint64_t stamp_of_page(const struct stamps *stamps, const struct map_entry *entry, uint32_t block)
{
	return read_slot(stamps, page_slot(entry->db, entry->rel, entry->segment, block));
}

uint64_t stamp_of_relation(const struct stamps *stamps, const struct map_entry *entry)
{
	return read_slot(stamps, relation_slot(entry->db, entry->rel));
}

/* --- stamping --- */

static bool is_stamped(const struct file_key *key)
{
	return own != NULL && key->spc == DEFAULTTABLESPACE_OID && key->fork == 0 && atomic_load(&map_use->stamps_lsn) != 0;
}

/* Returns the WAL insert position. Only a Postgres that writes WAL has one; any other process gets the highest LSN. */
static uint64_t insert_lsn(void)
{
	return config.postmaster == 0 || RecoveryInProgress() ? ~MARK : GetXLogInsertRecPtr();
}

/*
 * Returns true if all WAL records after the branch point are unimportant ones, which change no page and end no
 * transaction. An idle Postgres writes such a record within 15 seconds, to list the running transactions. Postgres
 * knows only the records since its start.
 */
static bool is_idle(void)
{
	/* The check takes every WAL insertion lock, so it is not repeated on a busy server. */
	static bool was_busy;
	was_busy = was_busy || GetLastImportantRecPtr() >= branch_point.lsn;
	return !was_busy;
}

/* A page without an LSN is empty or unlogged. */
static bool is_unchanged(const uint8_t *page) { return page_lsn(page) != 0 && page_lsn(page) <= branch_point.lsn; }

/* Tries to make the copy of a shared buffer valid at the branch point. */
static bool date_back(uint8_t *page, uint32_t block)
{
	return is_unchanged(page) &&
	       (is_idle() || (branch_point.open_xid != 0 && hints_remove_since(page, block, branch_point.open_xid)));
}

static void stamp_pages(const struct file_key *key, uint32_t first, uint32_t end, uint64_t lsn)
{
	for (uint32_t block = first; block < end; block++)
		raise_slot(page_slot(key->db, key->rel, key->segment, block), lsn);
}

void stamps_note_write(const struct file_key *key, uint32_t first, uint32_t end, uint8_t *page)
{
	if (!is_stamped(key))
		return;
	bool is_dated_back = page != NULL && date_back(page, key->segment * map->blocks_per_segment + first);
	stamp_pages(key, first, end, is_dated_back ? branch_point.lsn : insert_lsn());
}

void stamps_note_fetch(const struct file_key *key, uint32_t first, uint32_t end, uint64_t lsn)
{
	if (is_stamped(key) && lsn > own->first_lsn)
		stamp_pages(key, first, end, lsn);
}

void stamps_note_removal(const struct file_key *key)
{
	if (is_stamped(key))
		raise_slot(relation_slot(key->db, key->rel), insert_lsn());
}

/* --- dirty buffers --- */

/* Returns true if the buffer is dirty, and then copies its tag. Does not lock the buffer's header. */
static bool read_dirty_tag(int buffer, uint32_t tag[5])
{
	const uint8_t *header = (const uint8_t *)BufferDescriptors + (size_t)buffer * BUFFER_HEADER_BYTES;
	if ((atomic_load((const _Atomic uint32_t *)(header + BUFFER_STATE_OFFSET)) & BM_DIRTY) == 0)
		return false;
	memcpy(tag, header, 5 * sizeof *tag);
	return true;
}

/* Waits for the operations that are running now, and that would delay the given phase of a checkpoint. */
static void await_delaying(int phase)
{
	int count;
	void *transactions = GetVirtualXIDsDelayingChkpt(&count, phase);
	while (count > 0 && HaveVirtualXIDsDelayingChkpt(transactions, count, phase)) {
		if (InterruptPending)
			ProcessInterrupts();
		pause_ms(1);
	}
	pfree(transactions);
}

/* The page of an earlier mark may have been discarded, so the mark becomes a stamp. */
static void settle_marks(void)
{
	uint64_t lsn = atomic_load(&own->dirty_lsn);
	for (uint32_t piece = 0; piece < PAGE_STAMPS; piece += STAMPS_PER_PIECE) {
		if (!atomic_load(&own->is_piece_used[piece / STAMPS_PER_PIECE]))
			continue;
		for (uint32_t slot = piece; slot < piece + STAMPS_PER_PIECE; slot++)
			if (is_marked(slot)) {
				raise_slot(slot, lsn);
				atomic_fetch_and(&own->slots[slot], ~MARK);
			}
	}
}

static void mark_page(struct owner owner)
{
	uint32_t slot = page_slot(owner.db, owner.rel, 0, owner.block);
	if (owners == NULL || is_marked(slot)) {
		raise_slot(slot, atomic_load(&own->dirty_lsn));
	} else if (use_slot(slot)) {
		owners[slot] = owner;
		atomic_fetch_or(&own->slots[slot], MARK);
	}
}

/*
 * Finds the buffers as a checkpoint does, and waits for the same operations: first for those that log a change before
 * they mark its buffer dirty, and at the end for truncations that have discarded buffers.
 *
 * No buffer header is locked. A buffer keeps its tag and stays dirty until its page is written or discarded. If the tag
 * changes during the read, the page therefore needs no mark, and a mark on another page only causes a fetch.
 */
void stamps_mark_dirty_buffers(void)
{
	if (own == NULL)
		return;
	settle_marks();
	/* A base can be exactly at the insert position, and must not borrow these pages. */
	atomic_store(&own->dirty_lsn, GetXLogInsertRecPtr() + 1);
	await_delaying(DELAY_CHKPT_START);
	for (int i = 0; i < NBuffers; i++) {
		uint32_t tag[5];
		if (read_dirty_tag(i, tag) && is_stamped(&(struct file_key){.spc = tag[0], .fork = tag[3]}))
			mark_page((struct owner){.db = tag[1], .rel = tag[2], .block = tag[4], .buffer = i + 1});
	}
	await_delaying(DELAY_CHKPT_COMPLETE);
}

/*
 * Returns true if the page's file is now up to date. Never waits for a buffer that is in use. Nor does it wait for a
 * WAL flush, because the branch point is committed.
 */
static bool write_unchanged(struct owner owner)
{
	RelFileLocator file = {DEFAULTTABLESPACE_OID, owner.db, owner.rel};
	if (owner.buffer == 0 || !ReadRecentBuffer(file, 0, owner.block, owner.buffer))
		return false;
	if (!ConditionalLockBuffer(owner.buffer)) {
		ReleaseBuffer(owner.buffer);
		return false;
	}
	bool is_written = is_unchanged((const uint8_t *)BufferBlocks + (size_t)(owner.buffer - 1) * PAGE_SIZE_BYTES);
	if (is_written)
		FlushOneBuffer(owner.buffer);
	UnlockReleaseBuffer(owner.buffer);
	return is_written;
}

/* The order of the slots is that of the blocks, so a borrower's scan can follow the writes. */
void stamps_write_marked_buffers(uint64_t lsn, uint32_t open_xid, uint32_t part, uint32_t part_count)
{
	if (own == NULL || owners == NULL || atomic_load(&own->dirty_lsn) <= lsn || part >= part_count)
		return;
	branch_point.lsn = lsn;
	branch_point.open_xid = open_xid;
	uint32_t count = PAGE_STAMPS / part_count;
	for (uint32_t slot = part * count; slot < (part + 1) * count; slot++) {
		if (!is_marked(slot) || (atomic_load(&own->slots[slot]) & ~MARK) > lsn || !write_unchanged(owners[slot]))
			continue;
		uint64_t seen = atomic_load(&own->slots[slot]);
		if ((seen & ~MARK) <= lsn)
			atomic_compare_exchange_strong(&own->slots[slot], &seen, seen & ~MARK);
		if (InterruptPending)
			ProcessInterrupts();
	}
}

/* --- dirty buffers that Postgres discards before it removes their files --- */

static ProcessUtility_hook_type next_utility;
static shmem_startup_hook_type next_start;
static bool drops_database;

/* Postgres calls this after it has written the commit or abort record, and before it releases locks or drops files. */
static void on_transaction(int event, void *argument)
{
	(void)argument;
	if (own == NULL || (event != XACT_EVENT_COMMIT && event != XACT_EVENT_ABORT))
		return;
	if (event == XACT_EVENT_COMMIT) {
		void *list;
		int count = smgrGetPendingDeletes(true, &list);
		for (int i = 0; i < count; i++) {
			const Oid *file = (const Oid *)list + 3 * i;
			stamps_note_removal(&(struct file_key){.spc = file[0], .db = file[1], .rel = file[2]});
		}
	} else if (drops_database && GetTopTransactionIdIfAny() != 0) {
		/* An interrupted DROP DATABASE may have discarded the database's dirty buffers, and left its files. */
		stop_lending();
	}
	drops_database = false;
}

static void on_utility(void *planned, const char *query, bool read_only, int context, void *parameters,
                       void *environment, void *receiver, void *completion)
{
	drops_database |= own != NULL && strcmp(GetCommandTagName(CreateCommandTag(planned)), "DROP DATABASE") == 0;
	next_utility(planned, query, read_only, context, parameters, environment, receiver, completion);
}

/* Runs in the postmaster, so that every process has the callback, including logical replication workers. */
static void on_start(void)
{
	next_start();
	owners = buffers_reserve(PAGE_STAMPS * sizeof *owners);
	RegisterXactCallback(on_transaction, NULL);
}

void stamps_hook(void)
{
	next_utility = hook_utility(on_utility);
	if (next_utility == NULL)
		return;
	next_start = shmem_startup_hook;
	shmem_startup_hook = on_start;
}
