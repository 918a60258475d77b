/*
 * Grows Postgres' shared buffers without a restart. STRATA_BUFFERS_MAX is the most buffers that the server can get.
 * The agent decides when they grow (compute/tuning/buffer-growth.ts). They never shrink.
 *
 * Postgres has four arrays with one element per buffer, and each process has their length in `NBuffers`. Before the
 * postmaster starts a child, the shim moves the arrays to address ranges with room for the maximum. That room takes no
 * memory, and Postgres neither initializes nor scans it.
 *
 * A process with an outdated `NBuffers` would miss pages in a checkpoint, DROP or TRUNCATE. So no new buffer gets a
 * page until every process has the new number. A step of a growth is:
 *
 * 1. Initialize the new buffers as empty and pinned, so that Postgres does not use them. Extend the lookup table.
 * 2. Announce the new number, and wait until every process has adopted it (processes.c).
 * 3. Unpin the new buffers.
 *
 * A step can stay at 2 for any time, and the session that began it can end. A scan that began with the old number has
 * also begun before the new buffers got pages, and Postgres allows a scan to miss pages that arrive after its start.
 */
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/mman.h>

#include "../pages/pages.h"
#include "buffers.h"

/*
 * A step adds at most this fraction. The clock sweep must pass the pinned buffers, and fails if it finds `NBuffers` of
 * them in a row, which could happen to a process that is preempted between long runs of them.
 */
#define STEP_PARTS 4
/* How long one command waits for busy processes. */
#define PATIENCE_MS 250

/* The state of the growth, in shared memory. NULL if the buffers cannot grow. */
static struct growth {
	/* The buffers from here to `announced_buffers` are pinned. */
	int usable_count;
	/* An unused buffer's header and condition variable, as Postgres has initialized them. Neither has a pointer. */
	uint8_t header[BUFFER_HEADER_BYTES];
	uint8_t condition[BUFFER_CONDITION_BYTES];
} *growth;
static int buffers_max;
static shmem_startup_hook_type next_start;

static uint8_t *header_of(int buffer) { return (uint8_t *)BufferDescriptors + (size_t)buffer * BUFFER_HEADER_BYTES; }

static uint8_t *condition_of(int buffer)
{
	return (uint8_t *)BufferIOCVArray + (size_t)buffer * BUFFER_CONDITION_BYTES;
}

static _Atomic uint32_t *state_of(int buffer) { return (void *)(header_of(buffer) + BUFFER_STATE_OFFSET); }

/* --- at the start --- */

void *buffers_reserve(size_t size)
{
	void *start = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS | MAP_NORESERVE, -1, 0);
	if (start == MAP_FAILED)
		return NULL;
	/* A core dump would allocate all of it. */
	madvise(start, size, MADV_DONTDUMP);
	return start;
}

/*
 * Returns a new address of an initialized array, with room to grow. Its whole memory pages are mapped there a second
 * time, so nothing is copied but the last. Returns NULL on failure, as with huge pages, which Postgres thus keeps.
 */
static void *move_array(const void *array, size_t element_bytes)
{
	size_t page = (size_t)getpagesize(), head = (uintptr_t)array % page;
	size_t used = head + (size_t)NBuffers * element_bytes, whole = used - used % page;
	uint8_t *from = (uint8_t *)array - head, *to = buffers_reserve(head + (size_t)buffers_max * element_bytes);
	if (to == NULL || (whole > 0 && mremap(from, 0, whole, MREMAP_MAYMOVE | MREMAP_FIXED, to) != to))
		return NULL;
	memcpy(to + whole, from + whole, used - whole);
	return to + head;
}

static void prepare_growth(void)
{
	/* An assertion in the background writer expects a constant number of buffers. */
	if (buffers_max <= NBuffers || strcmp(GetConfigOption("debug_assertions", false, false), "off") != 0)
		return;
	void *headers = move_array(BufferDescriptors, BUFFER_HEADER_BYTES);
	void *conditions = headers == NULL ? NULL : move_array(BufferIOCVArray, BUFFER_CONDITION_BYTES);
	if (conditions == NULL)
		return;
	char *blocks = buffers_reserve((size_t)buffers_max * PAGE_SIZE_BYTES);
	void *checkpoint_list = buffers_reserve((size_t)buffers_max * CHECKPOINT_ITEM_BYTES);
	struct growth *state = buffers_reserve(sizeof *state);
	if (blocks == NULL || checkpoint_list == NULL || state == NULL || !lookup_table_load(buffers_max) ||
	    !checkpoints_load() || !processes_load())
		return;
	BufferDescriptors = headers;
	BufferIOCVArray = conditions;
	BufferBlocks = blocks;
	CkptBufferIds = checkpoint_list;
	growth = state;
	growth->usable_count = NBuffers;
	memcpy(growth->header, header_of(NBuffers - 1), sizeof growth->header);
	memcpy(growth->condition, condition_of(NBuffers - 1), sizeof growth->condition);
}

static void on_start(void)
{
	next_start();
	prepare_growth();
}

void buffers_load(void)
{
	const char *value = getenv("STRATA_BUFFERS_MAX");
	if (value == NULL)
		return;
	buffers_max = atoi(value);
	next_start = shmem_startup_hook;
	shmem_startup_hook = on_start;
}

/* --- growing --- */

static void add_pinned(int first, int end)
{
	for (int buffer = first; buffer < end; buffer++) {
		uint8_t *header = memcpy(header_of(buffer), growth->header, sizeof growth->header);
		*BufferDesc_buf_id(header) = buffer;
		if (server_major() < 19)
			*BufferDesc_freeNext(header) = FREENEXT_NOT_IN_LIST;
		atomic_init(state_of(buffer), BUF_REFCOUNT_ONE);
		memcpy(condition_of(buffer), growth->condition, sizeof growth->condition);
	}
	lookup_table_grow(first, end);
}

static void unpin(int first, int end)
{
	for (int buffer = end - 1; buffer >= first; buffer--) {
		/* A process that has locked the header overwrites the state when it unlocks it. */
		uint32_t seen;
		do
			seen = atomic_load(state_of(buffer)) & ~(uint32_t)BM_LOCKED;
		while (!atomic_compare_exchange_weak(state_of(buffer), &seen, seen - BUF_REFCOUNT_ONE));
		if (server_major() < 19)
			StrategyFreeBuffer(header_of(buffer));
	}
}

/* Returns false if a busy process delays the growth. */
static bool take_steps(int count)
{
	int64_t deadline_ms = now_ms() + PATIENCE_MS;
	for (;;) {
		int announced = *announced_buffers;
		if (growth->usable_count < announced) {
			if (!processes_await(deadline_ms))
				return false;
			unpin(growth->usable_count, announced);
			growth->usable_count = announced;
		}
		if (announced >= count)
			return true;
		int next = count - announced < announced / STEP_PARTS ? count : announced + announced / STEP_PARTS;
		add_pinned(announced, next);
		*announced_buffers = next;
	}
}

void buffers_grow(int count)
{
	if (growth == NULL || count > buffers_max)
		raise_error(ERROR, ERRCODE_FEATURE_NOT_SUPPORTED, "the shared buffers of this server cannot grow that far");
	if (!processes_begin_growth())
		raise_error(ERROR, ERRCODE_LOCK_NOT_AVAILABLE, "another session is growing the shared buffers");
	bool is_complete = take_steps(count);
	processes_end_growth();
	if (!is_complete)
		raise_error(ERROR, ERRCODE_LOCK_NOT_AVAILABLE, "a busy process has not adopted the new shared buffers yet");
}
