/* Lookups in the compute's page map (map.c). format.h has the layout of that file. */
#ifndef STRATA_MAP_H
#define STRATA_MAP_H

#include "../shim.h"

extern const struct map_header *map;
extern struct map_use *map_use; /* the page map's usage block; NULL if there is no page map */

struct file_key {
	uint32_t spc, db, rel, fork, segment;
};

const struct map_entry *map_find(const struct file_key *key);
/* Like `map_find`, for the mapped page map of another compute. */
const struct map_entry *map_find_in(const struct map_header *header, const struct file_key *key);
/* Returns the name word (format.h) of an entry in the mapped page map of another compute. */
uint32_t map_name_in(const struct map_header *header, const struct map_entry *entry);
/* Returns true if the path is a relation file in the data directory, and sets `*key`. */
bool map_key_of(const char *path, struct file_key *key);
/*
 * If the postmaster was spawned before its data directory was complete (hold.c), waits until it may use `path`. Call it
 * before using any path that was not passed to `map_key_of`.
 */
void map_await(const char *path);
/* Returns the page map entry of the file at this path, or NULL. Paths outside the data directory have no entry. */
const struct map_entry *map_find_path(const char *path);
_Atomic uint8_t *map_states(const struct map_entry *entry);
_Atomic uint32_t *map_name(const struct map_entry *entry);
static inline bool map_is_gone(const struct map_entry *entry) { return atomic_load(map_name(entry)) == NAME_GONE; }
/*
 * Returns true if WAL fully describes the pages of this page map entry: it is the main fork of a logged relation in the
 * default tablespace.
 */
static inline bool map_is_logged(const struct map_entry *entry)
{
	return entry->spc == DEFAULTTABLESPACE_OID && entry->fork == 0 && entry->source_fork == 0;
}
/* Returns whether more blocks can be added to this entry of a growable page map. */
static inline bool map_has_room(const struct map_header *header, const struct map_entry *entry)
{
	bool is_catalog = entry->rel < FirstNormalObjectId && entry->rel != LargeObjectRelationId;
	return map_is_logged(entry) && !(is_catalog && (header->flags & MAP_FIXED_CATALOGS) != 0);
}
/* Returns `end`, clamped to the number of blocks that the page map entry covers. */
static inline uint32_t map_within(const struct map_entry *entry, uint32_t end)
{
	uint32_t blocks = entry->blocks;
	return end < blocks ? end : blocks;
}

/*
 * Returns the page map state for a page that becomes absent again. The compute may have modified the page while it was
 * cached, so the state forbids reading it from the base.
 */
static inline uint8_t map_absent_state(const struct map_entry *entry)
{
	return entry->base_blocks > 0 ? PAGE_UNSHARED : PAGE_ABSENT;
}

/* Returns true if the entry's relation fork has at least one whole segment, which is 1 GB. */
static inline bool map_is_large(const struct map_entry *entry)
{
	return entry->segment > 0 || entry->blocks >= map->blocks_per_segment;
}

static inline bool map_grows(void) { return map != NULL && (map->flags & MAP_GROWS) != 0; }
/* Returns true if the page map may add an entry for this relation file when it grows. */
static inline bool map_may_get(const struct file_key *key)
{
	return map_grows() && key->spc == DEFAULTTABLESPACE_OID && key->fork == 0;
}
/*
 * Extends the file's page map entry to `blocks`, and creates the entry if necessary. The new blocks are present. Only
 * one process may call this at a time, and it must call `map_seal` afterwards. Returns -1 with errno set on failure.
 */
int map_extend(const struct file_key *key, uint32_t blocks);
void map_seal(void);
/*
 * Reserves disk space in the page map for the states of `blocks` blocks. Otherwise, a full disk would kill the process
 * that changes a page's state. Returns -1 with errno set on failure.
 */
int map_reserve(const struct map_entry *entry, uint32_t blocks);

/* Returns true if the path is a database directory, and sets `*spc` and `*db`. */
bool map_find_directory(const char *path, uint32_t *spc, uint32_t *db);
/* Returns true if `path` refers to the file `name` in the data directory. */
bool map_is_file(const char *path, const char *name);
/* Returns the page map entry with this index, or NULL past the last entry. */
const struct map_entry *map_entry_at(uint32_t number);

#endif
