/*
 * A test library, loaded after the shim. The first write to a base's file stores only half a page. TORN_WRITE selects
 * what happens next: the process is killed (kill), is stopped (stop), or finds the disk full (full).
 */
#define _GNU_SOURCE
#include <errno.h>
#include <signal.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/syscall.h>
#include <unistd.h>

ssize_t pwrite(int fd, const void *from, size_t length, off_t offset)
{
	static int writes;
	char link[40], path[4096];
	snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
	ssize_t end = readlink(link, path, sizeof path);
	if (end < 6 || memcmp(path + end - 6, "/pages", 6) != 0)
		return syscall(SYS_pwrite64, fd, from, length, offset);
	if (writes++ > 0) {
		errno = ENOSPC;
		return -1;
	}
	ssize_t written = syscall(SYS_pwrite64, fd, from, 4096, offset);
	const char *how = getenv("TORN_WRITE");
	if (strcmp(how, "full") != 0)
		raise(strcmp(how, "kill") == 0 ? SIGKILL : SIGSTOP);
	return written;
}
