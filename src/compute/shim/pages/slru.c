/*
 * Fetches SLRU files (transaction statuses, multixacts and commit timestamps) on first use. A cluster can have a
 * thousand such files of 256 KB each, and a session reads few of them. A new data directory therefore has only the ones
 * that startup needs (compute/pgdata/data-directory.ts). Each of the others is a sparse placeholder of the right
 * length, marked with the sticky bit, which has no other meaning for files. The first process to open a placeholder
 * fills it, and then clears the bit.
 *
 * This compute has never changed a marked file, so its pages can be fetched like relation pages. The filling process
 * holds a lock on the file. If that process dies, the lock is released and the next process starts over.
 */
#define _GNU_SOURCE
#include <errno.h>
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <sys/file.h>
#include <unistd.h>

#include "checksums.h"
#include "pages.h"
#include "slru.h"

#define MAX_PAUSE_MS 500
#define LOCK_RETRY_MS 1
#define REFUSED_PATIENCE_MS 3000

/* The SLRU directories. The array index is the number by which the pageserver identifies each. */
static const char *const folders[] = {"pg_xact/", "pg_multixact/offsets/", "pg_multixact/members/", "pg_commit_ts/"};

static uint8_t pages[SLRU_PAGES_PER_SEGMENT * PAGE_SIZE_BYTES];

/* Returns true if the path looks like an SLRU segment, and sets `*slru` and `*segment`. */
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
	/*
	 * Use a new pageserver connection for this request. On the current one, responses to earlier prefetch requests
	 * could arrive first.
	 */
	wire_drop();
	return wire_get_pages(request, pages, deadline_ms);
}

/*
 * Writes the fetched pages to an SLRU file, and clears the sticky bit that marks the file as not yet fetched. Returns
 * 0, or -1 with errno set.
 */
static int store(int fd, size_t length) { return write_fully(fd, pages, length, 0) == length ? fchmod(fd, 0600) : -1; }

/*
 * Makes one attempt to fetch the contents of an SLRU file that is still empty and sparse. Sets `*error` if the local
 * write fails.
 */
static enum wire_result fill(int fd, uint32_t slru, uint32_t segment, int64_t deadline_ms, int *error)
{
	char path[40];
	uint32_t count;
	snprintf(path, sizeof path, "/proc/self/fd/%d", fd);
	int target = real.open(path, O_RDWR | O_CLOEXEC);
	enum wire_result result = WIRE_OK;
	while (target >= 0 && flock(target, LOCK_EX | LOCK_NB) != 0 && errno == EWOULDBLOCK) {
		if (is_overdue(deadline_ms)) {
			real.close(target);
			return WIRE_LOST;
		}
		pause_ms(LOCK_RETRY_MS);
	}
	if (target < 0)
		*error = errno;
	/*
	 * The sticky bit marks an SLRU file that has not been fetched. Without the bit, another process has already fetched
	 * the file.
	 */
	else if (is_marked(target, &count))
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
	WAIT_AS(WAIT_OTHER);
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
		if (error != 0 || is_overdue(deadline_ms))
			break;
		pause_ms(backoff_ms);
		backoff_ms = backoff_ms * 2 > MAX_PAUSE_MS ? MAX_PAUSE_MS : backoff_ms * 2;
	}
	if (error == 0 && interrupt_fails_call())
		error = errno;
	else
		shim_log("cannot get %s at %X/%X", path, (unsigned)(clean_lsn() >> 32), (unsigned)clean_lsn());
	real.close(fd);
	errno = error != 0 ? error : EIO;
	return -1;
}
