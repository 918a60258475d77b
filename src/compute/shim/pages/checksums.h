/*
 * Checksummed reads and writes of the compute's own relation files (checksums.c). Every descriptor must be one that the
 * shim tracks.
 */
#ifndef STRATA_SHIM_CHECKSUMS_H
#define STRATA_SHIM_CHECKSUMS_H

#include "map.h"

/*
 * Reads whole pages as preadv does, and verifies their checksums. Call `pages_ensure` first, to fetch absent pages.
 * Returns READ_AGAIN if the caller must retry, because a page changed during the read or was repaired.
 */
ssize_t checksums_read(int fd, const struct iovec *parts, int count, off_t offset);
/* Like pwritev, but also updates the pages' checksums. */
ssize_t checksums_write(int fd, const struct iovec *parts, int count, off_t offset);
/* Writes at most MAX_RUN pages that were fetched from the pageserver. Returns 0, or -1 with errno set. */
int checksums_store(int fd, uint32_t first, uint32_t count, const uint8_t *pages);
/*
 * Records the checksum of an all-zero page for each block that extending the file to `length` will add. Call before
 * extending the file. Returns 0, or -1 with errno set.
 */
int checksums_extend(int fd, off_t length);
/* Like ftruncate, but also updates the checksums. */
int checksums_truncate(int fd, off_t length);
/* Releases a descriptor's checksum state. Call before closing the descriptor. */
void checksums_forget(int fd);
/*
 * Renames a relation file's checksum file to match `to`, or deletes it if `to` is NULL. Call after the relation file
 * itself has been renamed or deleted.
 */
void checksums_move(const struct file_key *from, const struct file_key *to);

struct checksum_path {
	char text[PATH_MAX + 80];
};

/* Builds and returns the path of a relation file's checksum file, for the compute whose page map is at `page_map`. */
const char *checksums_path(const char *page_map, const struct file_key *key, struct checksum_path *path);

/* Like preadv, but uses pread for a single part, which is faster. */
static inline ssize_t read_parts(int fd, const struct iovec *parts, int count, off_t offset)
{
	if (count == 1)
		return real.pread(fd, parts->iov_base, parts->iov_len, offset);
	return real.preadv(fd, parts, count, offset);
}

/*
 * Like pwrite, but continues after a partial write. Returns the number of bytes written, and sets errno if that is less
 * than `length`.
 */
size_t write_fully(int fd, const uint8_t *bytes, size_t length, off_t offset);

#endif
