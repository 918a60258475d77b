/*
 * Simulates a slow disk for tests and benchmarks. Loaded with LD_PRELOAD, it delays each read of a file whose path
 * starts with STRATA_SLOW_PATH, unless the kernel's page cache really has the bytes. The file STRATA_SLOW_CONTROL is
 * mapped, and may be written at any time (see slow-disk.ts). It holds a `struct control`.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdatomic.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

struct control {
	_Atomic uint32_t delay_ms;
	/* the number of delayed reads so far, on the process's main thread and on all others */
	_Atomic uint32_t main_reads, other_reads;
};

static struct control *control;
static const char *slow_path;

__attribute__((constructor)) static void begin(void)
{
	slow_path = strdup(getenv("STRATA_SLOW_PATH"));
	int file = open(getenv("STRATA_SLOW_CONTROL"), O_RDWR | O_CLOEXEC);
	control = mmap(NULL, sizeof *control, PROT_READ | PROT_WRITE, MAP_SHARED, file, 0);
	close(file);
}

static int is_on_slow_disk(int file)
{
	char name[64], path[4096] = "";
	snprintf(name, sizeof name, "/proc/self/fd/%d", file);
	return readlink(name, path, sizeof path - 1) > 0 && strncmp(path, slow_path, strlen(slow_path)) == 0;
}

static int is_cached(int file, off_t offset, off_t end)
{
	struct stat status;
	if (fstat(file, &status) != 0 || offset >= status.st_size)
		return 1;
	char *start = mmap(NULL, status.st_size, PROT_NONE, MAP_SHARED, file, 0);
	unsigned char state = 1;
	for (off_t at = offset - offset % getpagesize(); (state & 1) && at < end && at < status.st_size;
	     at += getpagesize())
		mincore(start + at, 1, &state);
	munmap(start, status.st_size);
	return state & 1;
}

ssize_t pread64(int file, void *bytes, size_t length, off64_t offset)
{
	if (control->delay_ms > 0 && is_on_slow_disk(file) && !is_cached(file, offset, offset + length)) {
		atomic_fetch_add(syscall(SYS_gettid) == getpid() ? &control->main_reads : &control->other_reads, 1);
		for (uint32_t waited_ms = 0; waited_ms < control->delay_ms; waited_ms += 5)
			usleep(5000);
	}
	return syscall(SYS_pread64, file, bytes, length, offset);
}

ssize_t pread(int file, void *bytes, size_t length, off_t offset) { return pread64(file, bytes, length, offset); }
