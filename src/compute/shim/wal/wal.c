/*
 * Backpressure on WAL writes. A commit waits until its WAL is durable, so small transactions never accumulate much WAL
 * on the compute's disk. A single large transaction could fill the disk if storage is slower than Postgres. The compute
 * agent therefore publishes a limit in a file (wal-limit.ts):
 *
 *   <instance>/wal-room   u64 LSN. No segment that begins at or after it is started. No file means no limit.
 *
 * Postgres opens each segment before writing to it, while it holds the WAL write lock (XLogWrite in
 * access/transam/xlog.c). The shim waits in that open call. Sessions that write no WAL continue. Sessions that do would
 * have to wait for all this WAL anyway before their own commits are durable. A checkpoint preallocates empty segments,
 * and does not wait.
 */
#define _GNU_SOURCE
#include <fcntl.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

#include "../pages/pages.h"
#include "wal.h"

#define SEGMENT_BYTES ((uint64_t)DEFAULT_XLOG_SEG_SIZE)
#define SEGMENTS_PER_NAME (0x100000000ull / SEGMENT_BYTES)
#define LOOK_AGAIN_MS 10

bool wal_is_segment(const char *path, uint64_t *start)
{
	char digits[9] = "";
	if (strncmp(path, "pg_wal/", 7) != 0 || strlen(path) != 7 + 24 || strspn(path + 7, "0123456789ABCDEF") != 24)
		return false;
	uint64_t low = strtoull(path + 23, NULL, 16);
	memcpy(digits, path + 15, 8);
	*start = (strtoull(digits, NULL, 16) * SEGMENTS_PER_NAME + low) * SEGMENT_BYTES;
	return true;
}

static uint64_t read_room(void)
{
	char path[PATH_MAX + 16];
	uint64_t room = UINT64_MAX;
	snprintf(path, sizeof path, "%s/../wal-room", config.data_dir);
	int fd = real.open(path, O_RDONLY | O_CLOEXEC);
	if (fd < 0)
		return UINT64_MAX;
	if (real.pread(fd, &room, sizeof room, 0) != sizeof room)
		room = UINT64_MAX;
	real.close(fd);
	return room;
}

void wal_await_room(const char *path, int flags)
{
	uint64_t start;
	if ((flags & O_ACCMODE) == O_RDONLY || !wal_is_segment(path, &start) || &GetXLogInsertRecPtr == NULL ||
	    start > GetXLogInsertRecPtr())
		return;
	int64_t logged_ms = now_ms();
	while (start >= read_room() && is_postmasters_child()) {
		pause_ms(LOOK_AGAIN_MS);
		if (log_is_due(&logged_ms))
			shim_log("WAL writes are paused until the safekeepers have received the pending WAL");
	}
}
