/*
 * Extends a large relation file without writing zeros. Postgres writes each new page as zeros, and its contents only
 * when it leaves the shared buffers. The kernel would flush the zeros meanwhile, so bulk work would write its pages
 * twice, and its commits would wait behind them. The space is allocated instead, so a full disk fails the same call.
 *
 * This is done only on ext4. Some other file systems allocate slowly, or do not compress allocated space.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <linux/magic.h>
#include <sys/vfs.h>

#include "shim.h"

/* Space is allocated ahead in pieces of this size. Files that grow at the same time would otherwise be fragmented. */
#define PIECE_BYTES (1 << 20)
/* Smaller files get their zeros, because the unused part of a piece would be too large a part of them. */
#define LARGE_FILE_BYTES (16 * PIECE_BYTES)

static bool is_on_ext4(int fd)
{
	static struct statfs disk;
	return (disk.f_type != 0 || fstatfs(fd, &disk) == 0) && disk.f_type == EXT4_SUPER_MAGIC;
}

bool zeros_allocate(int fd, const uint8_t *bytes, size_t length, off_t offset)
{
	if (offset < LARGE_FILE_BYTES || bytes[0] != 0 || memcmp(bytes, bytes + 1, length - 1) != 0)
		return false;
	int saved = errno;
	struct stat status;
	off_t end = offset + (off_t)length, piece = (end - 1) / PIECE_BYTES * PIECE_BYTES;
	bool extends = is_on_ext4(fd) && fstat(fd, &status) == 0 && status.st_size <= offset;
	if (extends && piece >= offset)
		real.fallocate(fd, FALLOC_FL_KEEP_SIZE, offset, piece + PIECE_BYTES - offset);
	bool is_allocated = extends && real.fallocate(fd, 0, offset, (off_t)length) == 0;
	errno = saved;
	return is_allocated;
}
