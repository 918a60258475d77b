/*
 * The binary formats that the shim shares with other components: the page map file (written by
 * src/compute/pgdata/page-map.ts, which repeats this table) and the page protocol (src/api/pages.ts). All integers are
 * little-endian. The shim supports only little-endian machines, as do Strata's copies of Postgres' files.
 *
 * Page map: one file per compute, outside its data directory. Every process of the compute maps it shared.
 *
 *   offset  size  field
 *        0     8  magic "STRPGMAP"
 *        8     4  version, 1
 *       12     4  CRC-32 (zlib's) of bytes [0, table end), with this field taken as zero
 *       16     8  start LSN: absent pages are fetched at this LSN, until map_use.fetch_lsn sets a later one
 *       24     8  length of the file in bytes
 *       32     4  entry count
 *       36     4  index slot count: a power of two, larger than the entry count
 *       40     4  blocks per segment of a relation fork (131072)
 *       44     4  block size in bytes (8192)
 *       48     8  offset of the name words
 *       56     8  offset of the page states
 *       64    16  cache epoch, a boot ID: the local files are invalid in any other (pgdata/cache-epoch.ts)
 *       80    16  timeline ID
 *       96     4  flags: 1 = files are created on first use, 2 = the map grows, 4 = system catalogs do not grow
 *      100     4  entry capacity with flag 2; otherwise zero
 *      104     8  offset of the usage block (128 bytes)
 *      112    16  ID of the base (base.c); zero if there is no base
 *      128   48n  entries, one per segment file that had blocks at the start (with flag 1, also per empty file):
 *                   0 spc, 4 db, 8 rel, 12 fork, 16 segment: the key, u32 each
 *                  20 rel, 24 fork: the fork to fetch pages from (differs only for unlogged tables), u32 each
 *                  28 blocks in this segment at the start, or when the map last grew, u32
 *                  32 offset in this file of the entry's page states, u64
 *                  40 the page of the base that holds block 0, u32
 *                  44 number of blocks for which the base has a page, u32
 *                 with flag 2, zeros follow as space for later entries
 *        ·    4m  index: open addressing with linear probing, starting at hash(key) & (m - 1); each slot holds
 *                 the entry number + 1, or 0 if empty
 *                 table end; zeros up to the name words, which begin at a multiple of 64
 *        ·    4n  name words, one per entry (with flag 2: per entry of the capacity); each says which file has
 *                 the entry's path:
 *                   0 the original file; with flag 1 it does not exist yet, and its first user creates it
 *                   1 no file, or a new and entirely local file, created after the original was dropped
 *                   2 the original file, created on first use (flag 1 only)
 *                   3 a process is creating the file (flag 1 only); other processes wait on a futex
 *        ·   128  usage block: counters and the cache limit (struct map_use, evict.c); begins at a multiple of 64
 *        ·     ·  marks, only in a map with many entries; only the agent uses them (page-map.ts)
 *        ·     ·  page states, one byte per block. Each entry's states begin at a multiple of 64, so that a futex
 *                 can wait on the aligned 4 bytes around a state:
 *                   0 absent    the pageserver has the page and the local file does not; the base's copy is valid
 *                   4 unshared  absent, and the base's copy is invalid: the page has changed since the base's LSN
 *                   1 claimed   one process is fetching, writing or evicting the page; only it changes the state
 *                   2 present   only the local file has this version of the page
 *                   3 claimed, and another process is waiting (a futex on the aligned 4 bytes)
 *                  10 settling  present, and not written since the current cleaning pass began (clean.c)
 *                   6 clean     present, and equal to the pageserver's version
 *                  14 clean, and not read since the eviction clock last passed it
 *                  18 present but not counted: truncated away or found to be unlogged, and not written since
 *
 * Blocks past an entry's count are always local. Without flag 2, the bytes before the table end never change. With flag
 * 2, entries are added and their block counts increase (grow.c). Entries of logged main forks then have space for the
 * states of a whole segment. So do all later entries, whose states are stored in entry order at the sparse end of the
 * file. With flag 4, entries whose rel is below 16384 keep their block count and have no such space, except for
 * pg_largeobject.
 */
#ifndef STRATA_SHIM_FORMAT_H
#define STRATA_SHIM_FORMAT_H

#include <stdbool.h>
#include <stdint.h>

#define PAGE_SIZE_BYTES 8192u
#define MAP_MAGIC "STRPGMAP"
#define MAP_VERSION 1u

enum { MAP_FILES_ON_FIRST_USE = 1, MAP_GROWS = 2, MAP_FIXED_CATALOGS = 4 };
enum { NAME_AT_START = 0, NAME_GONE = 1, NAME_MADE = 2, NAME_BEING_MADE = 3 };
enum {
	PAGE_ABSENT = 0,
	PAGE_UNSHARED = 4,
	PAGE_CLAIMED = 1,
	PAGE_PRESENT = 2,
	PAGE_CLAIMED_AWAITED = 3,
	PAGE_CLEAN = 6,
	PAGE_SETTLING = 10,
	PAGE_CLEAN_UNUSED = 14,
	PAGE_CUT = 18
};

static inline int is_present(uint8_t state) { return (state & 3) == PAGE_PRESENT; }
static inline bool is_absent(uint8_t state) { return (state & 3) == PAGE_ABSENT; }

struct map_header {
	char magic[8];
	uint32_t version;
	uint32_t crc;
	uint64_t start_lsn;
	uint64_t length;
	_Atomic uint32_t entry_count;
	uint32_t slot_count;
	uint32_t blocks_per_segment;
	uint32_t block_size;
	uint64_t names_offset;
	uint64_t states_offset;
	uint8_t boot_id[16];
	uint8_t timeline[16];
	uint32_t flags;
	uint32_t entry_room;
	uint64_t use_offset;
	uint8_t base_id[16];
};

struct map_entry {
	uint32_t spc, db, rel, fork, segment;
	uint32_t source_rel, source_fork;
	_Atomic uint32_t blocks;
	uint64_t states_offset;
	uint32_t base_first, base_blocks;
};

/*
 * The page cache's limit and counters. The first 64 bytes hold the fields that every page read checks. The last 64 hold
 * the counters that every cache miss updates.
 */
struct map_use {
	uint64_t limit;             /* maximum number of local pages; 0 means unlimited */
	_Atomic uint64_t evictions; /* number of pages evicted so far */
	_Atomic uint64_t fetch_lsn; /* LSN at which absent pages are now fetched; 0 means the start LSN */
	/* LSN at which the compute started from a kept cache; 0 if it started with a new cache */
	uint64_t kept_lsn;
	_Atomic uint64_t written_lsn; /* highest LSN of any page written since the compute started */
	/* LSN from which the compute's stamps file covers all page writes; 0 if the compute lends no pages (stamps.c) */
	_Atomic uint64_t stamps_lsn;
	_Atomic uint64_t borrowed;     /* number of page reads from another compute's files (borrow.c) */
	uint32_t stamps_crc;           /* CRC-32 of the stamps file at the last suspend; only the agent uses it */
	_Atomic uint32_t is_borrowing; /* 1 once the agent has found a lender for this compute */
	_Atomic uint64_t pages;        /* number of locally cached pages in the files of the page map */
	_Atomic uint64_t reads;        /* number of page reads */
	_Atomic uint64_t misses;       /* number of page reads that missed the cache */
	_Atomic uint64_t evict_at;     /* page count above which eviction starts */
	/* 1 while a process is evicting pages; only that process changes `next_entry` and `next_block` */
	_Atomic uint32_t evicting;
	uint32_t next_entry, next_block;
	/* number of active `evict_hold` calls; while it is nonzero, no modified page becomes evictable */
	_Atomic uint32_t holds;
	/* number of page writes to blocks that are not in the page map yet, counted since the map last grew */
	_Atomic uint64_t written_beyond;
	/* number of processes that are keeping the page map from growing; the top bit is set while the map grows */
	_Atomic uint32_t cutting;
	uint8_t zeroes[4];
};

_Static_assert(sizeof(struct map_use) == 128, "the use of a page map is 128 bytes");
_Static_assert(sizeof(struct map_header) == 128, "the header of the page map is 128 bytes");
_Static_assert(sizeof(struct map_entry) == 48, "an entry of the page map is 48 bytes");
_Static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "the formats are little-endian");

/* The sizes of a kept cache's relation files. See compute/pgdata/relation-sizes.ts. */
#define SIZES_FILE "relation-sizes"
#define SIZES_VERSION 1u

struct sizes_header {
	uint32_t version, count, crc;
};

struct size_record {
	uint32_t db, rel, fork, segment, bytes;
};

/*
 * The header of a base's `states` file, which the page states and checksums follow. See compute/pgdata/base-files.ts.
 */
#define BASE_MAGIC "STRPBASE"
#define BASE_VERSION 2u

enum { BASE_EMPTY = 0, BASE_UNUSED = 1, BASE_USED = 2 };

struct base_header {
	char magic[8];
	uint32_t version;
	uint32_t blocks;
	uint64_t lsn;
	uint8_t id[16];
	_Atomic uint32_t limit;
	_Atomic uint32_t is_closed;
	_Atomic uint64_t evictions;
	uint32_t crc;
	uint8_t zero[4];
	_Atomic uint32_t pages;
	uint32_t next_page;
	uint8_t zeroes[56];
};

_Static_assert(sizeof(struct base_header) == 128, "the header of a base is 128 bytes");

#define HELLO_MAGIC 0x50525453u
#define HELLO_VERSION 1u
#define TIMELINE_HEX_LENGTH 32
#define OP_GET_PAGES 1u
#define OP_HINTS_OLD 0x100u
#define OP_HINTS_ALL 0x200u
#define MAX_RUN 128u /* pages per request; the protocol allows 256 */
#define MAX_MESSAGE_BYTES 65536u

struct hello_reply {
	uint32_t status; /* 0 if the connection is accepted; otherwise an error message follows */
	uint32_t message_length;
};

struct page_request {
	uint32_t op, request_id;
	uint64_t lsn;
	uint32_t spc, db, rel, fork, block, count;
};

struct page_response {
	uint32_t request_id;
	uint32_t status; /* 0 if the requested pages follow; otherwise an error message follows */
	uint32_t length;
	uint32_t reserved;
};

_Static_assert(sizeof(struct page_request) == 40, "a request of the page protocol is 40 bytes");
_Static_assert(sizeof(struct page_response) == 16, "a response header of the page protocol is 16 bytes");

#endif
