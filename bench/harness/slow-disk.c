/*
 * An LD_PRELOAD library that simulates a slow disk for benchmarks. After each fsync and fdatasync, and each write to a
 * file opened with O_DSYNC or O_SYNC, the caller sleeps for STRATA_SYNC_DELAY_US microseconds. Concurrent flushes do
 * not wait for each other, as on network storage.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

static struct timespec delay;
static char library[4096], delay_us[32];

__attribute__((constructor)) static void begin(void)
{
	const char *text = getenv("STRATA_SYNC_DELAY_US");
	long us = text == NULL ? 0 : atol(text);
	snprintf(library, sizeof library, "%s", getenv("STRATA_SLOW_DISK"));
	snprintf(delay_us, sizeof delay_us, "%ld", us);
	delay.tv_sec = us / 1000000;
	delay.tv_nsec = us % 1000000 * 1000;
}

static void wait_for_disk(void)
{
	int error = errno;
	nanosleep(&delay, NULL);
	errno = error;
}

static ssize_t written(int file, ssize_t result)
{
	int error = errno;
	int flags = fcntl(file, F_GETFL);
	errno = error;
	if (result > 0 && flags >= 0 && (flags & O_DSYNC) != 0)
		wait_for_disk();
	return result;
}

#define REAL(name)             \
	static typeof(name) *real; \
	if (real == NULL)          \
	real = (typeof(name) *)dlsym(RTLD_NEXT, #name)

/*
 * Loads this library into each compute's Postgres, whose disk flushes it must delay. Postgres would not inherit
 * LD_PRELOAD, because the platform gives each compute a fresh environment. This execvp wrapper therefore appends the
 * library to the LD_PRELOAD of every program that Node starts, after the shim.
 */
int execvp(const char *file, char *const arguments[])
{
	REAL(execvp);
	char both[8192];
	const char *others = getenv("LD_PRELOAD");
	if (others == NULL || strstr(others, library) == NULL) {
		snprintf(both, sizeof both, "%s %s", others == NULL ? "" : others, library);
		setenv("LD_PRELOAD", both, 1);
		setenv("STRATA_SLOW_DISK", library, 1);
		setenv("STRATA_SYNC_DELAY_US", delay_us, 1);
	}
	return real(file, arguments);
}

int fsync(int file)
{
	REAL(fsync);
	int result = real(file);
	wait_for_disk();
	return result;
}

int fdatasync(int file)
{
	REAL(fdatasync);
	int result = real(file);
	wait_for_disk();
	return result;
}

ssize_t pwrite(int file, const void *bytes, size_t length, off_t offset)
{
	REAL(pwrite);
	return written(file, real(file, bytes, length, offset));
}

ssize_t pwrite64(int file, const void *bytes, size_t length, off64_t offset)
{
	REAL(pwrite64);
	return written(file, real(file, bytes, length, offset));
}

ssize_t pwritev(int file, const struct iovec *parts, int count, off_t offset)
{
	REAL(pwritev);
	return written(file, real(file, parts, count, offset));
}

ssize_t pwritev64(int file, const struct iovec *parts, int count, off64_t offset)
{
	REAL(pwritev64);
	return written(file, real(file, parts, count, offset));
}
