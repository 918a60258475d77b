/* The functions that the libc wrappers call for WAL files, disk space and logical replication. */
#ifndef STRATA_WAL_H
#define STRATA_WAL_H

#include "../shim.h"

/* --- wal.c --- */

/*
 * Applies backpressure to WAL writes. Call it before opening any file. If a WAL segment is being opened for writing, it
 * waits until that segment is within the limit that the compute agent sets on unreplicated WAL.
 */
void wal_await_room(const char *path, int flags);
/*
 * Returns true if the path is a WAL segment, and sets `*start` to the segment's first LSN. Such a path is `pg_wal/`
 * followed by 8 hex digits each for the timeline and the two parts of the segment number.
 */
bool wal_is_segment(const char *path, uint64_t *start);

/* --- cancel.c --- */

/* Passes a deferred query cancel to Postgres, if there is one. No commit may be waiting for the quorum. */
void cancel_deliver_deferred(void);

/* --- disk.c --- */

void disk_load(void);
/* Returns false, with errno ENOSPC, if a statement would extend a relation or temporary file on a nearly full disk. */
bool disk_may_write(int fd, off_t offset);
/* Call before receiving from a socket. Terminates a subscription's worker if the agent limits writes. */
void disk_check_subscriber(void);
/*
 * Call before Postgres reports a message. Under the agent's limit on writes, it names that limit in the error of a
 * failed write, and keeps the message out of the log.
 */
void disk_on_report(ErrorData *error);

/* --- flush.c --- */

void flush_load(void);
/* Call after `open`, with its result in `fd`. Decides whether Postgres fills a new WAL segment with zeros. */
void flush_opened(const char *path, int fd);
/* Call after a successful `rename`. Drops a recycled WAL segment from the page cache. */
void flush_renamed(const char *from, const char *to);
/* Call when a descriptor number is closed or reused for another file. */
void flush_forget(int fd);

/* --- group-commit.c --- */

void group_commit_load(void);
/* Calls `flush`, which is fdatasync, on a WAL segment, and adapts `commit_delay` to the time that it takes. */
int group_commit_flush(int (*flush)(int), int fd);

/* --- walsender.c --- */

bool is_physical_walsender(void);

/* --- positions.c --- */

/* Returns true in the walsender that streams to the proposer, if the safekeeper reads pg_wal itself. */
bool positions_are_wanted(void);
/* Replaces `send` in that walsender. */
ssize_t positions_send(int fd, const void *bytes, size_t length, int flags);
/* Call before a process sleeps. */
void positions_sleep(void);

/* --- local-commit.c --- */

void local_commit_load(void);

/* --- lease.c --- */

void lease_load(void);
/*
 * Call before sending on a socket. If it leads to a user's client, waits until the primary holds its lease. Returns -1
 * with errno set if the session must end instead.
 */
int lease_await(int fd);

/* --- subscriber.c --- */

/*
 * Call before sending on a socket. In a subscription's worker, waits until a quorum has all WAL written so far. Returns
 * -1 with errno set if the server stops first.
 */
int subscriber_await_quorum(void);
/*
 * Waits until a quorum has the WAL before `end`, which must already be written. With `own_wal`, waits only for the
 * local flush. Returns -1 with errno set if the server stops first.
 */
int quorum_await(uint64_t end);

/* --- decoding.c --- */

/*
 * Call before renaming a file, so that state files of logical decoding are first saved in WAL. Returns -1 with errno
 * set if the rename must not happen.
 */
int decoding_before_rename(const char *from, const char *to);
void decoding_renamed(const char *from, const char *to);
void decoding_unlinked(const char *path);
/*
 * Call after `open`, with its result in `fd`. If logical decoding needs the file and it is missing, this fetches and
 * opens it. Returns the descriptor that the caller must use.
 */
int decoding_opened(const char *path, int flags, int fd);
void decoding_forget(int fd);
/*
 * Call before a read. For WAL that is being decoded, waits until a quorum has the bytes. Returns -1 with errno set on
 * failure.
 */
int decoding_before_read(int fd, off_t offset, size_t length);

#endif
