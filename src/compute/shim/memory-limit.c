/*
 * Fails a query that would take its compute over the memory limit. The kernel can only stall or kill processes, and a
 * killed backend ends the whole server. This module makes malloc() fail first, which Postgres reports as SQLSTATE
 * 53200.
 *
 * STRATA_MEMORY_LIMIT names a file that exists while the compute has a limit (compute/cgroups/cgroups.ts). It contains
 * the limit in bytes, a space, and the path of the memory.stat of the compute's cgroup.
 *
 * A process checks the limit once for each megabyte that it allocates, and only where Postgres can recover from an
 * error. The kernel counts memory only when it is first written, so the process writes to each checked allocation at
 * once. Until it has done so, other processes see the allocation in the shared counter `pending_bytes`.
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <fcntl.h>
#include <malloc.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <unistd.h>

#include "shim.h"

#define MEGABYTE ((size_t)1 << 20)
/*
 * An allocation of at least this size is always checked against the memory limit. After a failed allocation, Postgres
 * retries with half the block size down to 1 MB, and those retries must not bypass the check.
 */
#define CHECK_STEP_BYTES MEGABYTE
/*
 * A process that uses less memory than this is never refused an allocation, so clients can always connect and run small
 * queries.
 */
#define SMALL_PROCESS_BYTES (8 * MEGABYTE)
#define TRIM_STEP_BYTES (32 * MEGABYTE)
/*
 * Two memory reserves are each 1/RESERVE_PARTS of a size. The first is that fraction of the compute's memory limit, and
 * is left for the kernel and its page cache. The second is that fraction of an allocating process's own size. It must
 * stay free too, so that smaller processes can still allocate.
 */
#define RESERVE_PARTS 16

static char limit_path[PATH_MAX];
/*
 * Points to a counter that all processes of the Postgres server share: the bytes that passed the limit check but that
 * the kernel has not charged yet. NULL in programs other than the server.
 */
static _Atomic size_t *pending_bytes;
static size_t unchecked_bytes;
/*
 * For this process: the size of its private memory at its last check against the memory limit, and how much that memory
 * has grown since it last called malloc_trim.
 */
static size_t last_own_bytes, untrimmed_bytes;
/* The compute's memory limit, if this process's last allocation was refused because of it. */
static size_t exceeded_bytes;

/* mallinfo2 of glibc 2.33. Its fields are those of mallinfo, which overflow at 4 GB. */
enum { MAPPED_FIELD = 4, IN_USE_FIELD = 7 };
static struct wide_usage {
	size_t fields[10];
} (*wide_usage)(void);
static struct mallinfo (*narrow_usage)(void);

void memory_limit_load(void)
{
	wide_usage = dlsym(RTLD_DEFAULT, "mallinfo2");
	narrow_usage = dlsym(RTLD_DEFAULT, "mallinfo");
	const char *path = getenv("STRATA_MEMORY_LIMIT");
	if (path == NULL || strlen(path) >= sizeof limit_path)
		return;
	strcpy(limit_path, path);
	void *shared = mmap(NULL, sizeof *pending_bytes, PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	if (shared != MAP_FAILED)
		pending_bytes = shared;
}

static bool read_text(const char *path, char *text, size_t size)
{
	int fd = real.open(path, O_RDONLY | O_CLOEXEC);
	if (fd < 0)
		return false;
	ssize_t length = real.read(fd, text, size - 1);
	real.close(fd);
	text[length > 0 ? length : 0] = '\0';
	return length > 0;
}

/* Returns the bytes that this process has allocated. A confined process cannot read its /proc/PID/statm. */
static size_t own_bytes(void)
{
	if (wide_usage != NULL) {
		struct wide_usage usage = wide_usage();
		return usage.fields[MAPPED_FIELD] + usage.fields[IN_USE_FIELD];
	}
	struct mallinfo usage = narrow_usage();
	return (size_t)(unsigned)usage.hblkhd + (unsigned)usage.uordblks;
}

static size_t statistic(const char *text, const char *label)
{
	const char *line = strstr(text, label);
	return line == NULL ? 0 : strtoull(line + strlen(label), NULL, 10);
}

/*
 * Returns the cgroup's memory that the kernel cannot reclaim. Shared buffers count at their full size even if partly
 * unused, because Postgres fills them without an allocation that the shim could check.
 */
static size_t held_bytes(const char *stat_path)
{
	char text[4096] = "\n";
	if (!read_text(stat_path, text + 1, sizeof text - 1))
		return 0;
	size_t shared = statistic(text, "\nshmem "), buffers = (size_t)NBuffers * PAGE_SIZE_BYTES;
	/* Anonymous memory is named `anon` in cgroup v2 and `rss` in v1. Only one of the two is present. */
	size_t anonymous = statistic(text, "\nanon ") + statistic(text, "\nrss ");
	/* Each backend has its own page tables for the shared buffers. Only cgroup v2 reports them. */
	return anonymous + statistic(text, "\npagetables ") + (shared > buffers ? shared : buffers);
}

static bool has_room(size_t limit, const char *stat_path, size_t own)
{
	/*
	 * Read `pending_bytes` before the cgroup's memory usage. When another process completes an allocation, its size
	 * leaves `pending_bytes` and appears in the cgroup's usage. Reading them in the opposite order could miss that
	 * allocation in both.
	 */
	size_t pending = *pending_bytes;
	return pending + held_bytes(stat_path) + own / RESERVE_PARTS <= limit - limit / RESERVE_PARTS;
}

enum verdict { UNCHECKED_GROWTH, RESERVED, REJECTED };

/*
 * Checks an allocation against the memory limit. If the result is RESERVED, the caller must later subtract `size` from
 * `pending_bytes`.
 */
static enum verdict reserve(size_t size)
{
	char text[PATH_MAX + 32], *stat_path;
	exceeded_bytes = 0;
	if (!read_text(limit_path, text, sizeof text))
		return UNCHECKED_GROWTH;
	size_t limit = strtoull(text, &stat_path, 10), own = own_bytes();
	size_t growth = own > last_own_bytes ? own - last_own_bytes : 0;
	last_own_bytes = own;
	untrimmed_bytes += growth;
	/*
	 * Skip the memory limit check if the process uses little memory. Also skip it for a small allocation if the process
	 * has not grown since the last check, because it is then only reusing memory that it has freed.
	 */
	if (own + size <= SMALL_PROCESS_BYTES || (growth == 0 && size < CHECK_STEP_BYTES))
		return UNCHECKED_GROWTH;
	if (size <= limit) {
		*pending_bytes += size;
		if (has_room(limit, stat_path + 1, own + size))
			return RESERVED;
		if (malloc_trim(0) && has_room(limit, stat_path + 1, own_bytes() + size))
			return RESERVED;
		*pending_bytes -= size;
	}
	exceeded_bytes = limit;
	return REJECTED;
}

/*
 * Returns true if this allocation should be checked against the memory limit. It is never checked where an error would
 * stop the whole server: in a process without a database, such as the postmaster, or in a critical section. Nor is it
 * checked while interrupts are held off.
 */
static inline bool is_check_due(size_t size)
{
	if (pending_bytes == NULL || (unchecked_bytes += size) < CHECK_STEP_BYTES)
		return false;
	if (MyDatabaseId == 0 || InterruptHoldoffCount > 0 || CritSectionCount > 0)
		return false;
	unchecked_bytes = 0;
	return true;
}

/*
 * Writes to each page of a new allocation, so that the kernel charges it to the cgroup, and subtracts its size from
 * `pending_bytes`. If `start` is NULL, only subtracts the size.
 */
static void populate(volatile char *start, size_t size)
{
	for (size_t done = 0; done < size;) {
		size_t step = size - done < MEGABYTE ? size - done : MEGABYTE;
		for (size_t at = 0; start != NULL && at < step; at += 4096)
			start[done + at] = 0;
		*pending_bytes -= step;
		done += step;
	}
}

static void *(*next_malloc)(size_t);
static void *(*next_realloc)(void *, size_t);

/* Not inlined, so that allocations that skip the memory limit check need no large stack frame. */
__attribute__((noinline)) static void *grow_checked(void *old, size_t old_size, size_t size)
{
	int error = errno;
	enum verdict verdict = reserve(size - old_size);
	errno = verdict == REJECTED ? ENOMEM : error;
	if (verdict == REJECTED)
		return NULL;
	char *grown = old == NULL ? next_malloc(size) : next_realloc(old, size);
	if (verdict == RESERVED)
		populate(grown == NULL ? NULL : grown + old_size, size - old_size);
	return grown;
}

static void resolve_allocator(void)
{
	next_malloc = dlsym(RTLD_NEXT, "malloc");
	next_realloc = dlsym(RTLD_NEXT, "realloc");
}

EXPORT void *malloc(size_t size)
{
	if (next_malloc == NULL)
		resolve_allocator();
	return is_check_due(size) ? grow_checked(NULL, 0, size) : next_malloc(size);
}

EXPORT void *realloc(void *old, size_t size)
{
	if (next_realloc == NULL)
		resolve_allocator();
	size_t old_size = malloc_usable_size(old);
	if (size > old_size && is_check_due(size - old_size))
		return grow_checked(old, old_size, size);
	return next_realloc(old, size);
}

int memory_limit_allocate_segment(int fd, off_t length)
{
	enum verdict verdict = pending_bytes == NULL || MyDatabaseId == 0 ? UNCHECKED_GROWTH : reserve((size_t)length);
	if (verdict == REJECTED)
		return ENOMEM;
	int error = real.posix_fallocate(fd, 0, length);
	if (verdict == RESERVED)
		populate(NULL, (size_t)length);
	return error;
}

void memory_limit_sleep(void)
{
	if (untrimmed_bytes < TRIM_STEP_BYTES || IsTransactionState())
		return;
	untrimmed_bytes = 0;
	malloc_trim(0);
}

bool memory_limit_hint(char *hint, size_t size)
{
	if (exceeded_bytes == 0)
		return false;
	snprintf(hint, size,
	         "The compute has reached its memory limit of %zu MB. Lower work_mem, process less data at once, or raise "
	         "the size with \"strata endpoints update BRANCH --cu SIZE\".",
	         exceeded_bytes / MEGABYTE);
	exceeded_bytes = 0;
	return true;
}

/* compute/cgroups/shim-files.ts describes the list. */
bool memory_limit_is_ended(void)
{
	static char pids[64 * 1024];
	char path[PATH_MAX + 8], own[16];
	snprintf(path, sizeof path, "%s.ended", limit_path);
	snprintf(own, sizeof own, " %d ", (int)getpid());
	return limit_path[0] != '\0' && read_text(path, pids, sizeof pids) && strstr(pids, own) != NULL;
}
