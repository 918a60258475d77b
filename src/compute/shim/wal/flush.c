/*
 * Which flushes reach the disk. Where the compute's own WAL counts as a copy of the log (own-wal.ts), Postgres runs with `fsync = on`, and a commit returns when its WAL
 * is flushed. Everything else in the data directory is a cache here: to flush it would make checkpoints slow for nothing.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <string.h>
#include <unistd.h>

#include "../shim.h"

/* The segment that this process writes to. Asking the system for the name takes 5 µs, at each commit. */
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
		return true; /* who cannot tell flushes */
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
