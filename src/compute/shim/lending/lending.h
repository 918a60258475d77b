/*
 * Lets a branch read unchanged pages from the files of its parent's compute on the same host. The parent's compute is
 * the *lender* (stamps.c), and the branch's compute is the *borrower* (borrow.c). docs/internals/compute.md explains
 * why a borrowed page is correct.
 */
#ifndef STRATA_LENDING_H
#define STRATA_LENDING_H

#include <sys/epoll.h>

#include "../pages/pages.h"

/* --- stamps.c --- */

/* The layout of a stamps file. compute/pgdata/stamps.ts describes it. */
#define STAMPS_MAGIC "STRSTAMP"
#define STAMPS_VERSION 1u
#define PAGE_STAMPS (1u << 20)
#define RELATION_STAMPS (1u << 16)
#define STAMPS_PER_PIECE 512u

struct stamps {
	char magic[8];
	uint32_t version;
	uint8_t zero[4];
	uint64_t first_lsn;
	_Atomic uint64_t dirty_lsn;
	uint8_t zeroes[32];
	_Atomic uint8_t is_piece_used[4032];
	_Atomic uint64_t slots[PAGE_STAMPS + RELATION_STAMPS];
};

_Static_assert(offsetof(struct stamps, slots) == 4096, "the header of a stamps file is 4096 bytes");

/* Maps this compute's stamps file, if it has one. Call after the page map is loaded. */
void stamps_load(void);
/* Installs the Postgres hooks that report dropped relations and databases. */
void stamps_hook(void);
/*
 * Maps the stamps file that belongs to the page map at `page_map`. `use` is that page map's usage block. Returns NULL
 * if the file is missing or is not the one that the usage block names.
 */
struct stamps *stamps_map(const char *page_map, const struct map_use *use, bool is_writable);
/*
 * Stamps blocks [first, end) of a relation file with the WAL insert position. Call after copying the pages out of
 * shared buffers, where other processes can still set hint bits, and before writing the copy to the file. `page` is
 * that copy if it is one whole page, and otherwise NULL. In `stamps_write_marked_buffers`, the copy can lose hints.
 */
void stamps_note_write(const struct file_key *key, uint32_t first, uint32_t end, uint8_t *page);
/* Stamps blocks [first, end) with the LSN at which they were fetched. Call before writing them to the file. */
void stamps_note_fetch(const struct file_key *key, uint32_t first, uint32_t end, uint64_t lsn);
/* Stamps a whole relation with the WAL insert position. Call before truncating, deleting or renaming its file. */
void stamps_note_removal(const struct file_key *key);
/* Marks the page of each dirty shared buffer as outdated up to the WAL insert position. Call in a backend. */
void stamps_mark_dirty_buffers(void);
/*
 * Writes the marked pages that have not changed since `lsn`, with `lsn` as their stamp. `lsn` must be the end of a WAL
 * record, and not before this Postgres began. All transactions before `open_xid` must have ended there; 0 means
 * unknown. One call covers part `part` of `part_count`. Call in a backend, never together with
 * `stamps_mark_dirty_buffers`, and end the session afterwards.
 */
void stamps_write_marked_buffers(uint64_t lsn, uint32_t open_xid, uint32_t part, uint32_t part_count);
/* Returns the earliest LSN for which the file may have the right version of the block. */
uint64_t stamp_of_page(const struct stamps *stamps, const struct map_entry *entry, uint32_t block);
/* Returns an LSN at or after the last truncation or drop of the relation. */
uint64_t stamp_of_relation(const struct stamps *stamps, const struct map_entry *entry);

/* --- borrow.c --- */

/* Call after opening this compute's base, with the base's directory. A compute without a base borrows nothing. */
void borrow_load(const char *base_directory);
/*
 * Returns IN_LENDERS_FILE or IN_LENDERS_BASE if the lender has the version that the block had at the LSN of this
 * compute's base. Otherwise, returns MISSING_FROM_BASE. The block must be unchanged since that LSN.
 */
enum page_place borrow_place(const struct map_entry *entry, uint32_t block);
/*
 * Reads and verifies whole pages for which `borrow_place` has returned `place`. `fd` is this compute's descriptor of
 * the relation file. Returns false if any page is unusable. The caller must then locate the pages again.
 */
bool borrow_read(int fd, enum page_place place, const struct iovec *parts, int count, off_t offset, size_t length);
/* Tells the kernel that borrowed pages will be read soon, as POSIX_FADV_WILLNEED does. */
void borrow_advise(int fd, enum page_place place, off_t offset, size_t length);
/* Call before descriptor number `fd` is closed or reused. */
void borrow_forget(int fd);
/*
 * Like epoll_wait, but closes this process's descriptors of the lender's files once they are a second old. A session
 * thus neither opens them for each query, nor holds the disk space of deleted files.
 */
int borrow_epoll_wait(int epoll, struct epoll_event *events, int most, int timeout);

#endif
