/*
 * The bytes that the shim shares with others: the page map file (written by src/compute/pgdata/page-map.ts, which repeats this table) and the page
 * protocol (src/api/pages.ts). All integers are little-endian; the shim runs on little-endian machines only, as Postgres' own files
 * in this system do.
 *
 * Page map: one file per compute, outside its data directory, mapped shared by every process of that compute.
 *
 *   offset  size  field
 *        0     8  magic "STRPGMAP"
 *        8     4  version, 1
 *       12     4  CRC-32 (zlib's) of bytes [0, table end), with this field taken as zero
 *       16     8  start LSN: the LSN at which absent pages are fetched, until the use names a later one
 *       24     8  length of the file in bytes
 *       32     4  entry count
 *       36     4  index slot count: a power of two, larger than the entry count
 *       40     4  blocks per segment of a relation fork (131072)
 *       44     4  block size in bytes (8192)
 *       48     8  offset of the name words
 *       56     8  offset of the page states
 *       64    16  boot id of the machine: after a reboot the local files cannot be trusted, nothing was synced
 *       80    16  timeline id
 *       96     4  flags: 1 = the files are made on first use, 2 = the map grows, 4 = but not its system catalogs
 *      100     4  entries for which there is room, with flag 2; else zero
 *      104     8  offset of the use, 128 bytes; 0 in maps of earlier versions, of whose pages none leaves
 *      112    16  id of the base (base.c); zero without one
 *      128   48n  entries, one per segment file that had blocks at the start (with flag 1 also one per file without):
 *                   0 spc, 4 db, 8 rel, 12 fork, 16 segment: the key, u32 each
 *                  20 rel, 24 fork: from where its pages are fetched (another fork for unlogged tables, else the same), u32 each
 *                  28 blocks of this segment at the start, or when the map grew last, u32
 *                  32 offset in this file of its page states, u64
 *                  40 the page of the base that holds block 0, u32
 *                  44 blocks for which the base has a page, u32
 *                 with flag 2 zeroes follow, for the further entries
 *        ·    4m  index: open addressing with linear probing; entry number + 1, or 0 for an empty slot; begins at hash(key) & (m - 1)
 *                 table end; zeroes up to the name words, which begin at a multiple of 64
 *        ·    4n  name words, one per entry (with flag 2: per entry for which there is room): what is under the name of its file
 *                   0 the file of the start; with flag 1 it is not made yet, and whoever uses the name first makes it
 *                   1 nothing, or a file that this compute made after dropping the other: wholly local from then on
 *                   2 the file of the start, made on first use (with flag 1 only)
 *                   3 somebody is making it (with flag 1 only; waited for by a futex)
 *        ·   128  use: what is counted, and how many pages may be here (struct map_use, evict.c); begins at a multiple of 64
 *        ·     ·  page states, one byte per block, each entry's at a multiple of 64 (so that a state's aligned 4 bytes can be waited on):
 *                   0 absent    the local file does not have the page, the pageserver does; a page of the base is the same
 *                   4 unshared  absent, and the page of the base must not be used: it has changed since the base's LSN
 *                   1 claimed   one process is fetching, writing or evicting it; it, and only it, moves the state on
 *                   2 present   the local file has it, and it alone
 *                   3 claimed, and somebody waits for it (a futex on the aligned 4 bytes)
 *                  10 settling  present, and not written since somebody began to make pages clean (clean.c)
 *                   6 clean     present, and what the pageserver gives for it is the same
 *                  14 clean, and nobody has read it since it was last looked at
 *                  18 present, and not counted: the file was cut before it, or has turned out to be unlogged; not written since
 *
 * Blocks past an entry's count are always local. Without flag 2, nothing before the table end changes after the file is written. With it, entries are added and their
 * blocks become more (grow.c): those of logged main forks have room for the states of a whole segment, as have all further ones, in their order at the end of the file, which is sparse.
 * With flag 4, entries whose rel is below 16384 keep their block count and have no such room, except that of pg_largeobject.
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
enum { PAGE_ABSENT = 0, PAGE_UNSHARED = 4, PAGE_CLAIMED = 1, PAGE_PRESENT = 2, PAGE_CLAIMED_AWAITED = 3, PAGE_CLEAN = 6, PAGE_SETTLING = 10, PAGE_CLEAN_UNUSED = 14, PAGE_CUT = 18 };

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

/* The first half is read with each read of a page, the second is written with each miss. */
struct map_use {
	uint64_t limit;             /* pages that may be here; 0: as many as there are */
	_Atomic uint64_t evictions; /* pages that were evicted */
	_Atomic uint64_t fetch_lsn; /* the LSN at which absent pages are fetched by now; 0: still the start LSN */
	uint64_t kept_lsn;          /* the LSN at which a kept cache was started; 0: it is new */
	_Atomic uint64_t written_lsn; /* the highest LSN of a page that was written since then */
	uint8_t zero[24];
	_Atomic uint64_t pages;    /* of the entries' files, that are here */
	_Atomic uint64_t reads;    /* pages that were read */
	_Atomic uint64_t misses;   /* of these, that were not here */
	_Atomic uint64_t evict_at; /* pages beyond which somebody is to evict */
	_Atomic uint32_t evicting; /* 1: somebody is at it, who alone uses what follows */
	uint32_t next_entry, next_block;
	_Atomic uint32_t holds; /* as long as there are any, no page becomes clean */
	_Atomic uint64_t written_beyond; /* pages that were written where the map has no states, since it grew last */
	_Atomic uint32_t cutting;        /* how many keep the map from growing; the highest bit: it grows */
	uint8_t zeroes[4];
};

_Static_assert(sizeof(struct map_use) == 128, "the use of a page map is 128 bytes");
_Static_assert(sizeof(struct map_header) == 128, "the header of the page map is 128 bytes");
_Static_assert(sizeof(struct map_entry) == 48, "an entry of the page map is 48 bytes");
_Static_assert(__BYTE_ORDER__ == __ORDER_LITTLE_ENDIAN__, "the formats are little-endian");

/* The `states` file of a base: this header, the states and the checksums. See compute/pgdata/base-files.ts. */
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
	uint32_t status; /* 0 welcome, else refused with a message */
	uint32_t message_length;
};

struct page_request {
	uint32_t op, request_id;
	uint64_t lsn;
	uint32_t spc, db, rel, fork, block, count;
};

struct page_response {
	uint32_t request_id;
	uint32_t status; /* 0: length is count pages; else the message of an error */
	uint32_t length;
	uint32_t reserved;
};

_Static_assert(sizeof(struct page_request) == 40, "a request of the page protocol is 40 bytes");
_Static_assert(sizeof(struct page_response) == 16, "a response header of the page protocol is 16 bytes");

#endif
