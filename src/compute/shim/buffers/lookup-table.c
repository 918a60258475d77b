/*
 * Grows the hash table that maps pages to shared buffers (storage/buffer/buf_table.c). It needs one entry per buffer.
 *
 * Postgres never splits the buckets of a partitioned table, because that needs the locks of all partitions. The shim
 * takes them, and doubles the buckets as often as needed. A process finds the buckets through a directory of segments,
 * so the postmaster first gets a directory with room for the maximum, and its children inherit that.
 *
 * The table's structures are private to utils/hash/dynahash.c. If they are not as expected, the buffers do not grow.
 */
#define _GNU_SOURCE
#include "buffers.h"

/* The table's name directly follows its HTAB, which is shorter than this. */
#define HTAB_WORDS_MAX 24
/* The locks of the partitions follow Postgres' individual locks, of which there are fewer than this. */
#define FIRST_LOCK_MAX 128
#define ELEMENT_BYTES (sizeof(HASHELEMENT) + BUFFER_LOOKUP_BYTES)

static HTAB *table;
static char *partition_locks;
/* Reserved memory, indexed by the number of a bucket or a buffer. The parts that Postgres has allocated stay unused. */
static HASHELEMENT **buckets;
static char *elements;

static uint32_t buckets_for(int buffer_count)
{
	uint32_t count = 1;
	while (count < (uint32_t)buffer_count + NUM_BUFFER_PARTITIONS)
		count *= 2;
	return count;
}

/* --- at the start --- */

/* The pointer to the table is a static variable, so this searches the memory context in which the table is. */
static HTAB *find_lookup_table(void)
{
	for (AllocBlockData *block = ((AllocSetContext *)TopMemoryContext)->blocks; block != NULL; block = block->next) {
		if (block->aset != TopMemoryContext)
			return NULL;
		size_t length = (size_t)(block->freeptr - (char *)block);
		char *name = memmem(block, length, BUFFER_LOOKUP_TABLE, sizeof BUFFER_LOOKUP_TABLE);
		for (size_t words = sizeof(HTAB) / sizeof name; name != NULL && words < HTAB_WORDS_MAX; words++) {
			char *start = name - words * sizeof name;
			if (start > (char *)block && (uintptr_t)start % sizeof name == 0 && ((HTAB *)start)->hash == tag_hash)
				return (HTAB *)start;
		}
	}
	return NULL;
}

static bool has_known_layout(const HASHHDR *header)
{
	uint32_t count = buckets_for(NBuffers);
	return header->keysize == BUFFER_TAG_BYTES && header->entrysize == BUFFER_LOOKUP_BYTES &&
	       header->num_partitions == NUM_BUFFER_PARTITIONS && header->nsegs * HASH_SEGSIZE == count &&
	       header->max_bucket == count - 1 && header->low_mask == count - 1 && header->high_mask == 2 * count - 1;
}

static bool is_partition_lock(int index)
{
	uint16_t tranche = *LWLock_tranche((char *)MainLWLockArray + index * LWLOCK_PADDED_SIZE);
	const char *name = GetLWLockIdentifier(PG_WAIT_LWLOCK, tranche);
	return name != NULL && strcmp(name, BUFFER_MAPPING_LOCKS) == 0;
}

static char *find_partition_locks(void)
{
	int first = FIRST_LOCK_MAX;
	while (first > 0 && is_partition_lock(first))
		first--;
	int last = ++first + NUM_BUFFER_PARTITIONS - 1;
	bool is_found = is_partition_lock(first) && is_partition_lock(last) && !is_partition_lock(last + 1);
	return is_found ? (char *)MainLWLockArray + first * LWLOCK_PADDED_SIZE : NULL;
}

bool lookup_table_load(int buffers_max)
{
	table = find_lookup_table();
	partition_locks = find_partition_locks();
	if (table == NULL || partition_locks == NULL || !has_known_layout(table->hctl)) {
		shim_log("the shared buffers cannot grow, because this Postgres has an unknown lookup table");
		return false;
	}
	size_t count = buckets_for(buffers_max);
	HASHELEMENT ***directory = buffers_reserve(count / HASH_SEGSIZE * sizeof *directory);
	buckets = buffers_reserve(count * sizeof *buckets);
	elements = buffers_reserve((size_t)buffers_max * ELEMENT_BYTES);
	if (directory == NULL || buckets == NULL || elements == NULL)
		return false;
	table->dir = memcpy(directory, table->dir, (size_t)table->hctl->nsegs * sizeof *directory);
	return true;
}

/* --- growing --- */

static HASHELEMENT **bucket_at(uint32_t bucket) { return &table->dir[bucket / HASH_SEGSIZE][bucket % HASH_SEGSIZE]; }

static HASHELEMENT *element_at(int buffer) { return (HASHELEMENT *)(elements + (size_t)buffer * ELEMENT_BYTES); }

/* Moves each entry whose hash value has the bit `count` to the bucket that is `count` further. */
static void double_buckets(HASHHDR *header, uint32_t count)
{
	for (uint32_t bucket = 0; bucket < count; bucket++)
		for (HASHELEMENT **link = bucket_at(bucket), *element; (element = *link) != NULL;) {
			if ((element->hashvalue & count) == 0) {
				link = &element->link;
				continue;
			}
			*link = element->link;
			element->link = buckets[bucket + count];
			buckets[bucket + count] = element;
		}
	header->nsegs *= 2;
	header->max_bucket = header->low_mask = 2 * count - 1;
	header->high_mask = 4 * count - 1;
}

void lookup_table_grow(int first, int end)
{
	HASHHDR *header = table->hctl;
	uint32_t count = buckets_for(end);
	/* All queries wait for the locks, so the new memory is allocated and linked first. */
	for (uint32_t bucket = header->max_bucket + 1; bucket < count; bucket += HASH_SEGSIZE)
		table->dir[bucket / HASH_SEGSIZE] = memset(&buckets[bucket], 0, HASH_SEGSIZE * sizeof *buckets);
	for (int buffer = first; buffer + NUM_FREELISTS < end; buffer++)
		element_at(buffer)->link = element_at(buffer + NUM_FREELISTS);

	for (int i = 0; i < NUM_BUFFER_PARTITIONS; i++)
		LWLockAcquire(partition_locks + i * LWLOCK_PADDED_SIZE, LW_EXCLUSIVE);
	while (header->max_bucket + 1 < count)
		double_buckets(header, header->max_bucket + 1);
	/* Postgres uses a free list only while it has a partition's lock, so the lists need no locks of their own. */
	for (int head = first; head < end && head < first + NUM_FREELISTS; head++) {
		FreeListData *list = &header->freeList[head - first];
		element_at(head + (end - 1 - head) / NUM_FREELISTS * NUM_FREELISTS)->link = list->freeList;
		list->freeList = element_at(head);
	}
	for (int i = NUM_BUFFER_PARTITIONS - 1; i >= 0; i--)
		LWLockRelease(partition_locks + i * LWLOCK_PADDED_SIZE);
}
