/*
 * Skips every fsync except those of WAL. When the compute's own WAL counts as a durable copy (own-wal.ts), Postgres
 * runs with `fsync = on`, and a commit returns once its WAL is flushed. The rest of the data directory is a cache, and
 * flushing it would only slow down checkpoints.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <string.h>
#include <unistd.h>

#include "wal.h"

/*
 * The descriptor of the WAL segment that this process writes. It is cached because looking up the path would add 5 µs
 * to each commit.
 */
static int wal_fd = -1;

void flush_forget(int fd)
{
	if (fd == wal_fd)
		wal_fd = -1;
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

EXPORT int fsync(int fd)
{
	static int (*next)(int);
	if (next == NULL)
		*(void **)&next = dlsym(RTLD_NEXT, "fsync");
	return config.active && !is_wal(fd) ? 0 : next(fd);
}

EXPORT int fdatasync(int fd)
{
	static int (*next)(int);
	if (next == NULL)
		*(void **)&next = dlsym(RTLD_NEXT, "fdatasync");
	return config.active && !is_wal(fd) ? 0 : next(fd);
}
