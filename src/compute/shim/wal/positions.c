/*
 * Makes the proposer's walsender send positions instead of WAL, when Postgres' own WAL counts as a durable copy
 * (own-wal.ts). The safekeeper then reads pg_wal itself. The walsender still holds the slot, and delays a shutdown
 * until the safekeeper has all WAL.
 *
 * WAL messages are dropped, except for one that reaches the flush position, which is sent without its WAL. The
 * walsender then sleeps until its client's next message, so commits do not wake it. The client thus chooses the size of
 * its batches (own-wal-push.ts).
 *
 * For the messages, see "Streaming Replication Protocol" in the Postgres manual, and XLogSendPhysical in
 * replication/walsender.c, which sends each message separately.
 */
#define _GNU_SOURCE
#include <endian.h>
#include <poll.h>
#include <string.h>

#include "../pages/pages.h"
#include "../server.h"
#include "wal.h"

/* PROPOSER_NAME in process/settings.ts. */
#define PROPOSER_NAME "strata_proposer"
/* Bounds the time in which the walsender would miss the death of its postmaster. */
#define MOST_SLEEP_MS 1000

/* The start of a CopyData message with WAL. Integers are big-endian. */
struct __attribute__((packed)) wal_head {
	char type;
	uint32_t length; /* without `type` */
	char kind;
	uint64_t start, flushed, time;
};

/* The client's socket from a position until the client's next message, and -1 otherwise. */
static int awaited_fd = -1;

bool positions_are_wanted(void)
{
	return config.own_wal && is_physical_walsender() &&
	       strcmp(GetConfigOption("application_name", false, false), PROPOSER_NAME) == 0;
}

ssize_t positions_send(int fd, const void *bytes, size_t length, int flags)
{
	struct wal_head head = {0};
	if (length >= sizeof head)
		memcpy(&head, bytes, sizeof head);
	size_t total = 1 + (size_t)be32toh(head.length);
	if (head.type != 'd' || head.kind != 'w' || total < sizeof head || total > length)
		return real.send(fd, bytes, length, flags);
	if (be64toh(head.start) + (total - sizeof head) < be64toh(head.flushed))
		return (ssize_t)total;
	head.length = htobe32(sizeof head - 1);
	/* A Unix socket takes so few bytes entirely or not at all. */
	if (real.send(fd, &head, sizeof head, flags) < 0)
		return -1;
	awaited_fd = fd;
	return (ssize_t)total;
}

void positions_sleep(void)
{
	if (awaited_fd < 0)
		return;
	poll(&(struct pollfd){.fd = awaited_fd, .events = POLLIN}, 1, MOST_SLEEP_MS);
	awaited_fd = -1;
}
