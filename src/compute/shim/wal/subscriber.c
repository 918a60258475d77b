/*
 * What a subscription's workers tell their publisher. They commit without waiting, and report as flushed what the local disk has: the publisher then forgets it. But that disk
 * is a cache here, so what no quorum of safekeepers had yet would be lost with this compute.
 *
 * So before a worker sends anything to a publisher, all WAL that there is by then is flushed and on a quorum. That covers every transaction that a report
 * counts, whichever worker applied it, and what the worker asks next, as to drop the slot of a table that is copied. It costs one round for all that was applied
 * since the last report, not one for each transaction. And a compute that has not won its branch yet, whose WAL goes nowhere, never speaks to a publisher.
 *
 * Where Postgres' own WAL is a copy of the log (own-wal.ts), to flush it is enough.
 *
 * The publisher's connection is libpq's, which sends all of its bytes by send(), those of TLS too. The pageserver's (wire.c) must not come here: the quorum waits for a walsender, which may
 * wait for the very page that the worker is fetching.
 */
#include <errno.h>
#include <signal.h>
#include <stdint.h>
#include <time.h>
#include <unistd.h>

#include "../shim.h"

#define FIRST_WAIT_NS 50000L
#define MOST_WAIT_NS 5000000L

/* Where the last record ends. At a page's start Postgres says where the next one begins: after the page's header. */
static uint64_t wal_end(void)
{
	uint64_t next = GetXLogInsertRecPtr();
	if (next % DEFAULT_XLOG_SEG_SIZE == SizeOfXLogLongPHD)
		return next - SizeOfXLogLongPHD;
	return next % XLOG_BLCKSZ == SizeOfXLogShortPHD ? next - SizeOfXLogShortPHD : next;
}

/* The synchronous standby is the proposer. */
static uint64_t quorum_lsn(void) { return (*WalSndCtlData_lsn(WalSndCtl))[SYNC_REP_WAIT_FLUSH]; }

int quorum_await(uint64_t end)
{
	if (quorum_lsn() >= end)
		return 0;
	XLogFlush(wal_end()); /* a quorum has whole records: the one in which `end` may lie has to be complete */
	if (config.own_wal)
		return 0;
	struct timespec wait = {.tv_nsec = FIRST_WAIT_NS};
	while (quorum_lsn() < end) {
		if (ProcDiePending || getppid() != PostmasterPid) {
			errno = EPIPE;
			return -1;
		}
		nanosleep(&wait, NULL);
		if (wait.tv_nsec < MOST_WAIT_NS)
			wait.tv_nsec *= 2;
	}
	return 0;
}

int subscriber_settle(void) { return &IsLogicalWorker != NULL && IsLogicalWorker() ? quorum_await(wal_end()) : 0; }
