/*
 * Delays a subscription worker's messages to its publisher until its WAL is durable. Workers commit asynchronously and
 * report their local flush position, after which the publisher discards the changes. A compute's disk is only a cache,
 * so changes that no safekeeper quorum has yet would be lost with the compute.
 *
 * Before a worker sends anything to a publisher, all WAL written so far is therefore flushed and replicated to a
 * quorum. This covers every transaction in a status report, whichever worker applied it. It also covers the worker's
 * requests, such as dropping the slot of a table that has been copied. It costs one quorum round per report, not one
 * per transaction. A compute that has not yet won its branch's election cannot replicate WAL, so it never contacts a
 * publisher.
 *
 * When Postgres' own WAL counts as a durable copy (own-wal.ts), the local flush is enough.
 *
 * libpq sends all bytes to the publisher through send(), including those of TLS. The pageserver connection (wire.c)
 * must bypass this wait to avoid a deadlock: the quorum waits for a walsender, which may be waiting for the page that
 * the worker is fetching.
 */
#include <errno.h>
#include <signal.h>
#include <stdint.h>
#include <time.h>
#include <unistd.h>

#include "wal.h"

#define FIRST_WAIT_NS 50000L
#define MOST_WAIT_NS 5000000L

/*
 * Returns the end LSN of the last WAL record. If that is a page boundary, Postgres' insert position is past the next
 * page's header, so the header's size is subtracted.
 */
static uint64_t wal_end(void)
{
	uint64_t next = GetXLogInsertRecPtr();
	if (next % DEFAULT_XLOG_SEG_SIZE == SizeOfXLogLongPHD)
		return next - SizeOfXLogLongPHD;
	return next % XLOG_BLCKSZ == SizeOfXLogShortPHD ? next - SizeOfXLogShortPHD : next;
}

/*
 * Returns the LSN up to which a quorum of safekeepers has stored the WAL. Postgres knows it as the flush position of
 * its synchronous standby, which is the proposer.
 */
static uint64_t quorum_lsn(void) { return (*WalSndCtlData_lsn(WalSndCtl))[SYNC_REP_WAIT_FLUSH]; }

int quorum_await(uint64_t end)
{
	if (quorum_lsn() >= end)
		return 0;
	/*
	 * Flush to the end of the WAL, and not only to `end`. That LSN may lie inside a record, and the safekeepers
	 * acknowledge only complete records.
	 */
	XLogFlush(wal_end());
	if (config.own_wal)
		return 0;
	struct timespec wait = {.tv_nsec = FIRST_WAIT_NS};
	while (quorum_lsn() < end) {
		if (ProcDiePending || !is_postmasters_child()) {
			errno = EPIPE;
			return -1;
		}
		nanosleep(&wait, NULL);
		if (wait.tv_nsec < MOST_WAIT_NS)
			wait.tv_nsec *= 2;
	}
	return 0;
}

int subscriber_await_quorum(void)
{
	return &IsLogicalWorker != NULL && IsLogicalWorker() ? quorum_await(wal_end()) : 0;
}
