/*
 * Skips every fsync except those of WAL. When the compute's own WAL counts as a durable copy (own-wal.ts), Postgres
 * runs with `fsync = on`, and a commit returns once its WAL is flushed. The rest of the data directory is a cache, and
 * flushing it would only slow down checkpoints.
 *
 * Postgres fills each new WAL segment with zeros and flushes it, so that later flushes need not allocate disk blocks.
 * That speeds up small commits, but makes bulk work write its WAL twice. If WAL has rarely been flushed since the last
 * segment was created, the next one is therefore created as with `wal_init_zero = off`, which is equally durable. Its
 * space is still reserved, so that a disk that fills up later cannot fail a write to it.
 *
 * The kernel caches bulk WAL in large folios, and each small write and flush then visits all blocks of a folio. A
 * recycled segment is therefore dropped from the page cache, so that it does not slow down later commits.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <string.h>
#include <sys/mman.h>
#include <unistd.h>

#include "../pages/pages.h"
#include "../server.h"
#include "wal.h"

/* Allocating blocks in this many flushes takes about as long as writing a segment of zeros. */
#define FREQUENT_FLUSHES 128
/* The temporary name of a new segment (XLogFileInitInternal in access/transam/xlog.c). */
#define NEW_SEGMENT_PREFIX "pg_wal/xlogtemp."

/*
 * The descriptor of the WAL segment that this process writes. It is cached because looking up the path would add 5 µs
 * to each commit.
 */
static int wal_fd = -1;
/* The WAL flushes of all processes since a segment was last created, in shared memory. NULL if they are not counted. */
static _Atomic uint64_t *flush_count;
/* The descriptor of the new segment for which `wal_init_zero` is turned off. */
static int unfilled_fd = -1;

void flush_load(void)
{
	void *memory = mmap(NULL, sizeof *flush_count, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	if (memory == MAP_FAILED)
		return;
	flush_count = memory;
	/* Nothing is known about the workload yet, so the first segment gets its zeros. */
	*flush_count = FREQUENT_FLUSHES;
}

void flush_opened(const char *path, int fd)
{
	if (flush_count == NULL || fd < 0 || strncmp(path, NEW_SEGMENT_PREFIX, strlen(NEW_SEGMENT_PREFIX)) != 0)
		return;
	if (atomic_exchange(flush_count, 0) < FREQUENT_FLUSHES && wal_init_zero &&
	    real.fallocate(fd, 0, 0, DEFAULT_XLOG_SEG_SIZE) == 0) {
		wal_init_zero = false;
		unfilled_fd = fd;
	}
}

void flush_renamed(const char *from, const char *to)
{
	uint64_t start;
	int fd = wal_is_segment(from, &start) && wal_is_segment(to, &start) ? real.open(to, O_RDONLY | O_CLOEXEC) : -1;
	if (fd < 0)
		return;
	real.posix_fadvise(fd, 0, 0, POSIX_FADV_DONTNEED);
	real.close(fd);
}

void flush_forget(int fd)
{
	if (fd == wal_fd)
		wal_fd = -1;
	if (fd == unfilled_fd && fd >= 0) {
		wal_init_zero = true;
		unfilled_fd = -1;
	}
}

static bool is_wal(int fd)
{
	if (fd == wal_fd)
		return true;
	char link[40], path[PATH_MAX];
	snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
	ssize_t length = readlink(link, path, sizeof path - 1);
	if (length < 0)
		return true; /* if the path is unknown, flush to be safe */
	path[length] = '\0';
	if (strstr(path, "/pg_wal") == NULL)
		return false;
	wal_fd = fd;
	return true;
}

/* Returns false if the flush is skipped. */
static bool begin_flush(int fd)
{
	if (config.active && !is_wal(fd))
		return false;
	if (flush_count != NULL)
		atomic_fetch_add(flush_count, 1);
	return true;
}

EXPORT int fsync(int fd)
{
	static int (*next)(int);
	if (next == NULL)
		*(void **)&next = dlsym(RTLD_NEXT, "fsync");
	return begin_flush(fd) ? next(fd) : 0;
}

EXPORT int fdatasync(int fd)
{
	static int (*next)(int);
	if (next == NULL)
		*(void **)&next = dlsym(RTLD_NEXT, "fdatasync");
	return begin_flush(fd) ? group_commit_flush(next, fd) : 0;
}
