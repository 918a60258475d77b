/*
 * Transaction statuses, multixacts and commit timestamps (what Postgres calls SLRUs) that are fetched when they are first read. A cluster can have a thousand of their files, of 256 KB each,
 * and a session looks into few. So a new data directory has those that a start needs (compute/pgdata/data-directory.ts). Each of the others is a hole of the right length, marked by the sticky bit,
 * which means nothing for files otherwise. Whoever opens one fills it first, and then takes the mark away.
 *
 * A marked file was never changed by this compute, so its pages are fetched as those of relations are. Who fills it has it locked; when he dies the lock goes, and the next begins anew.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <unistd.h>

#include "../shim.h"
#include "checksums.h"
#include "slru.h"

#define MAX_PAUSE_MS 500
#define REFUSED_PATIENCE_MS 3000

/* In the order of their numbers in the page store. */
static const char *const folders[] = {"pg_xact/", "pg_multixact/offsets/", "pg_multixact/members/", "pg_commit_ts/"};

static uint8_t pages[SLRU_PAGES_PER_SEGMENT * PAGE_SIZE_BYTES];

/* True when the path may be a segment's, and which. */
static bool find(const char *path, uint32_t *slru, uint32_t *segment)
{
	const char *name = strrchr(path, '/');
	if (name == NULL || name[1] == '\0')
		return false;
	char *end;
	*segment = (uint32_t)strtoul(++name, &end, 16);
	for (*slru = 0; *end == '\0' && *slru < sizeof folders / sizeof *folders; ++*slru) {
		size_t length = strlen(folders[*slru]);
		if ((size_t)(name - path) >= length && strncmp(name - length, folders[*slru], length) == 0)
			return true;
	}
	return false;
}

static bool is_marked(int fd, uint32_t *count)
{
	struct stat status;
	if (fstat(fd, &status) != 0 || (status.st_mode & S_ISVTX) == 0)
		return false;
	*count = (uint32_t)(status.st_size / PAGE_SIZE_BYTES);
	return true;
}

static enum wire_result fetch(uint32_t slru, uint32_t segment, uint32_t count, int64_t deadline_ms)
{
	struct page_request request = {.lsn = clean_lsn(), .db = slru, .rel = segment, .count = count};
	wire_drop(); /* answers to other requests may be under way on it */
	return wire_get_pages(request, pages, deadline_ms);
}

/* 0, or -1 and errno. */
static int store(int fd, size_t length) { return write_fully(fd, pages, length, 0) == length ? fchmod(fd, 0600) : -1; }

/* One attempt; *error is set when storing failed. */
static enum wire_result fill(int fd, uint32_t slru, uint32_t segment, int64_t deadline_ms, int *error)
{
	char path[40];
	uint32_t count;
	snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
	int target = real.open(path, O_RDWR | O_CLOEXEC);
	enum wire_result result = WIRE_OK;
	while (target >= 0 && flock(target, LOCK_EX) != 0 && errno == EINTR)
		;
	if (target < 0)
		*error = errno;
	else if (is_marked(target, &count)) /* else somebody was faster */
		result = count > SLRU_PAGES_PER_SEGMENT ? WIRE_REFUSED : fetch(slru, segment, count, deadline_ms);
	else
		count = 0;
	if (target >= 0 && result == WIRE_OK && count > 0 && store(target, count * PAGE_SIZE_BYTES) != 0)
		*error = errno;
	if (target >= 0)
		real.close(target);
	return result;
}

int slru_opened(const char *path, int fd)
{
	uint32_t slru, segment, count;
	if (fd < 0 || !find(path, &slru, &segment) || !is_marked(fd, &count))
		return fd;
	int saved = errno, error = 0;
	int64_t deadline_ms = now_ms() + config.fetch_timeout_ms, backoff_ms = 5;
	for (;;) {
		sigset_t signals;
		block_signals(&signals);
		enum wire_result result = fill(fd, slru, segment, now_ms() + config.fetch_timeout_ms / 3 + 1, &error);
		restore_signals(&signals);
		if (result == WIRE_OK && error == 0) {
			errno = saved;
			return fd;
		}
		if (result == WIRE_REFUSED && deadline_ms > now_ms() + REFUSED_PATIENCE_MS)
			deadline_ms = now_ms() + REFUSED_PATIENCE_MS;
		if (error != 0 || now_ms() >= deadline_ms)
			break;
		pause_ms(backoff_ms);
		backoff_ms = backoff_ms * 2 > MAX_PAUSE_MS ? MAX_PAUSE_MS : backoff_ms * 2;
	}
	shim_log("cannot get %s at %X/%X", path, (unsigned)(clean_lsn() >> 32), (unsigned)clean_lsn());
	real.close(fd);
	errno = error != 0 ? error : EIO;
	return -1;
}
