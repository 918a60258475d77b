/*
 * Recognizes page writes that change only hints, and removes recent hints from a page. A hint is a cached result that
 * Postgres can compute again. Postgres writes no WAL for a hint, and does not guarantee that the hint reaches the disk
 * (MarkBufferDirtyHint).
 *
 * `hints_only` copies the stored page, adds the hints of the written page, and compares all bytes. So a change that is
 * not in this table is a real change, whether or not the page LSN has changed:
 *
 *   heap            HEAP_XMIN_COMMITTED or HEAP_XMIN_INVALID, on a tuple that had neither (both mean frozen)
 *                   HEAP_XMAX_COMMITTED or HEAP_XMAX_INVALID, on a tuple that had neither
 *                   pd_prune_xid and PD_PAGE_FULL
 *   btree, hash,    LP_DEAD on an item of a leaf page, and the page's flag for such items
 *   and GiST
 *   all of these    pd_checksum, which depends on the other bytes
 *
 * No later action depends on one of these hints. Before VACUUM truncates clog or multixacts, it freezes or removes
 * every older XID with a WAL record, hinted or not. A page that becomes all-visible is a real change.
 *
 * The other callers of MarkBufferDirtyHint count as real changes. Losing every update of a free space map would bloat
 * the table. BRIN's evacuation flag and btree's vacuum cycle ID coordinate operations that are in progress. Sequences
 * change without WAL. None of these is written by a query that only reads.
 */
#include <string.h>

#include "format.h"
#include "server.h"
#include "hints.h"

static unsigned read16(const uint8_t *page, unsigned offset) { return page[offset] | (unsigned)page[offset + 1] << 8; }

static void write16(uint8_t *page, unsigned offset, unsigned value)
{
	page[offset] = (uint8_t)value;
	page[offset + 1] = (uint8_t)(value >> 8);
}

static unsigned item_offset(const uint8_t *page, unsigned item) { return read16(page, item) & 0x7fff; }

static unsigned item_state(const uint8_t *page, unsigned item) { return read16(page, item + 1) >> 7 & 3; }

/*
 * Compares a tuple's infomask before (`stored`) and after (`written`) a write, and returns the hint bit that the write
 * added. `pair` masks the COMMITTED and INVALID bits of either xmin or xmax. Returns 0 unless `stored` has neither bit
 * and `written` has exactly one.
 */
static unsigned added_hint(unsigned stored, unsigned written, unsigned pair)
{
	return (stored & pair) == 0 && (written & pair) != pair ? written & pair : 0;
}

static void add_heap_hints(uint8_t *page, const uint8_t *written)
{
	unsigned lower = read16(page, PD_LOWER), upper = read16(page, PD_UPPER);
	for (unsigned item = PAGE_HEADER_BYTES; item + 4 <= lower; item += 4) {
		unsigned tuple = item_offset(page, item);
		if (item_state(page, item) != LP_NORMAL || tuple < upper || tuple + TUPLE_HEADER_BYTES > PAGE_SIZE_BYTES)
			continue;
		unsigned before = read16(page, tuple + T_INFOMASK), after = read16(written, tuple + T_INFOMASK);
		unsigned hints = added_hint(before, after, XMIN_HINTS) | added_hint(before, after, XMAX_HINTS);
		write16(page, tuple + T_INFOMASK, before | hints);
	}
	write16(page, PD_FLAGS, (read16(page, PD_FLAGS) & ~PD_PAGE_FULL) | (read16(written, PD_FLAGS) & PD_PAGE_FULL));
	memcpy(page + PD_PRUNE_XID, written + PD_PRUNE_XID, 4);
}

/*
 * Returns the index page flag that means "this page has LP_DEAD items" for the page's index type. Returns 0 for a kind
 * of page on which scans never mark items as dead.
 */
static unsigned garbage_flag(const uint8_t *page)
{
	unsigned id = read16(page, INDEX_PAGE_ID), flags = read16(page, INDEX_FLAGS);
	if (id <= MAX_BT_CYCLE_ID)
		return (flags & (BTP_LEAF | BTP_DELETED | BTP_META)) == BTP_LEAF ? BTP_HAS_GARBAGE : 0;
	if (id == HASHO_PAGE_ID)
		return (flags & (LH_OVERFLOW_PAGE | LH_BUCKET_PAGE)) != 0 ? LH_PAGE_HAS_DEAD_TUPLES : 0;
	if (id == GIST_PAGE_ID)
		return (flags & (F_LEAF | F_DELETED)) == F_LEAF ? F_HAS_GARBAGE : 0;
	return 0;
}

static void add_index_hints(uint8_t *page, const uint8_t *written)
{
	unsigned flag = garbage_flag(page), lower = read16(page, PD_LOWER);
	if (flag == 0)
		return;
	for (unsigned item = PAGE_HEADER_BYTES; item + 4 <= lower; item += 4)
		if (item_state(page, item) == LP_NORMAL && item_state(written, item) == LP_DEAD)
			page[item + 2] |= 1;
	write16(page, INDEX_FLAGS, read16(page, INDEX_FLAGS) | (read16(written, INDEX_FLAGS) & flag));
}

static bool has_known_layout(const uint8_t *page)
{
	unsigned lower = read16(page, PD_LOWER), upper = read16(page, PD_UPPER), special = read16(page, PD_SPECIAL);
	return read16(page, PD_VERSION) == PAGE_VERSION && lower <= upper && upper <= special &&
	       (special == PAGE_SIZE_BYTES || special == INDEX_SPECIAL);
}

bool hints_only(const uint8_t *stored, const uint8_t *written, uint32_t fork)
{
	/* Compare the page LSNs first, because almost every real change sets a new one. */
	if (memcmp(stored, written, PD_CHECKSUM) != 0)
		return false;
	if (fork != 0 || !has_known_layout(stored))
		return memcmp(stored, written, PAGE_SIZE_BYTES) == 0;

	uint8_t page[PAGE_SIZE_BYTES];
	memcpy(page, stored, sizeof page);
	write16(page, PD_CHECKSUM, read16(written, PD_CHECKSUM));
	if (read16(stored, PD_SPECIAL) == PAGE_SIZE_BYTES)
		add_heap_hints(page, written);
	else
		add_index_hints(page, written);
	return memcmp(page, written, sizeof page) == 0;
}

/* --- removing hints --- */

static bool is_since(const uint8_t *field, uint32_t open_xid)
{
	uint32_t xid;
	memcpy(&xid, field, sizeof xid);
	return xid >= FirstNormalTransactionId && (int32_t)(xid - open_xid) >= 0;
}

/*
 * The shim does not know a file's access method, and an extension's pages can resemble any other. Only a heap page has
 * tuples that name their own position.
 */
static bool is_heap_page(const uint8_t *page, uint32_t block)
{
	unsigned lower = read16(page, PD_LOWER), upper = read16(page, PD_UPPER);
	bool names_itself = false;
	for (unsigned item = PAGE_HEADER_BYTES, number = 1; item + 4 <= lower; item += 4, number++) {
		unsigned tuple = item_offset(page, item);
		if (item_state(page, item) != LP_NORMAL)
			continue;
		if (tuple < upper || tuple + TUPLE_HEADER_BYTES > PAGE_SIZE_BYTES)
			return false;
		names_itself |= (read16(page, tuple + T_CTID) << 16 | read16(page, tuple + T_CTID + 2)) == block &&
		                read16(page, tuple + T_CTID + 4) == number;
	}
	return names_itself;
}

/*
 * VACUUM sets PD_ALL_VISIBLE without changing the page LSN. The flag cannot be removed, because the visibility map may
 * rely on it. The members of a multixact are unknown here.
 */
static bool remove_heap_hints(uint8_t *page, uint32_t open_xid)
{
	unsigned lower = read16(page, PD_LOWER);
	bool is_all_visible = (read16(page, PD_FLAGS) & PD_ALL_VISIBLE) != 0;
	for (unsigned item = PAGE_HEADER_BYTES; item + 4 <= lower; item += 4) {
		unsigned tuple = item_offset(page, item);
		if (item_state(page, item) != LP_NORMAL)
			continue;
		unsigned infomask = read16(page, tuple + T_INFOMASK), recent = 0;
		bool is_multi = (infomask & HEAP_XMAX_IS_MULTI) != 0;
		if ((infomask & XMIN_HINTS) != XMIN_HINTS && is_since(page + tuple + T_XMIN, open_xid))
			recent |= XMIN_HINTS;
		if (is_multi || is_since(page + tuple + T_XMAX, open_xid))
			recent |= XMAX_HINTS;
		if ((recent != 0 && is_all_visible) || (is_multi && (infomask & XMAX_HINTS) != 0))
			return false;
		if ((infomask & recent) != 0)
			write16(page, tuple + T_INFOMASK, infomask & ~recent);
	}
	return true;
}

static bool has_dead_items(const uint8_t *page)
{
	for (unsigned item = PAGE_HEADER_BYTES; item + 4 <= read16(page, PD_LOWER); item += 4)
		if (item_state(page, item) == LP_DEAD)
			return true;
	return false;
}

bool hints_remove_since(uint8_t *page, uint32_t block, uint32_t open_xid)
{
	if (!has_known_layout(page))
		return false;
	if (read16(page, PD_SPECIAL) == PAGE_SIZE_BYTES)
		return is_heap_page(page, block) && remove_heap_hints(page, open_xid);
	/* No index page is edited, because nothing proves that it is a B-tree's. */
	return read16(page, INDEX_PAGE_ID) <= MAX_BT_CYCLE_ID && !has_dead_items(page);
}
