/* Verified reads and writes of the compute's own relation files (checksums.c). Descriptors are tracked ones. */
#ifndef STRATA_SHIM_CHECKSUMS_H
#define STRATA_SHIM_CHECKSUMS_H

#include "../shim.h"

/* Like preadv of whole pages, after pages_ensure. READ_AGAIN when a page has changed meanwhile, or was repaired. */
ssize_t checksums_read(int fd, const struct iovec *parts, int count, off_t offset);
/* Like pwritev. */
ssize_t checksums_write(int fd, const struct iovec *parts, int count, off_t offset);
/* Writes at most MAX_RUN pages that came from the pageserver. 0, or -1 and errno. */
int checksums_store(int fd, uint32_t first, uint32_t count, const uint8_t *pages);
/* The file is about to be extended with zeros to this length, unless it is longer. 0, or -1 and errno. */
int checksums_extend(int fd, off_t length);
/* Like ftruncate. */
int checksums_truncate(int fd, off_t length);
/* The descriptor is about to be closed. */
void checksums_forget(int fd);
/* The file has been deleted or, unless `to` is NULL, renamed. */
void checksums_move(const struct file_key *from, const struct file_key *to);

/* Like preadv, but uses pread for a single part, which is faster. */
static inline ssize_t read_parts(int fd, const struct iovec *parts, int count, off_t offset)
{
	if (count == 1)
		return real.pread(fd, parts->iov_base, parts->iov_len, offset);
	return real.preadv(fd, parts, count, offset);
}

/* Returns how many bytes were written, and sets errno if those are not all. */
size_t write_fully(int fd, const uint8_t *bytes, size_t length, off_t offset);

#endif
