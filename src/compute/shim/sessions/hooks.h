/* The entry points of the session code. session.h has what the files of this directory share. */
#ifndef STRATA_SESSION_HOOKS_H
#define STRATA_SESSION_HOOKS_H

#include "../shim.h"

/* --- handoff.c --- */

void handoff_load(void);
/* Reads the bytes that the proxy had already received from this client. Returns 0 when none are left. */
ssize_t handoff_read(int fd, void *bytes, size_t length, int flags);
/* Returns true if the bytes to send are a response that the proxy has already sent to the client. */
bool handoff_is_sent(int fd, size_t length);
/* True for a TLS client that is not authenticated yet. Sets its descriptor and that of the connection to the proxy. */
bool handoff_is_tls(int *client, int *proxy);
/*
 * Call `handoff_sleep` before the process waits for an event, and `handoff_closed` after it has closed a descriptor.
 */
void handoff_sleep(void);
void handoff_closed(int fd);

/* --- shard.c --- */

/* Must be called after owner_load. */
void shard_load(void);

/* --- catalog.c --- */

void catalog_load(void);

/* --- forward.c --- */

/* Whether the connection pool forwards the writes of this backend's client from a read replica to the primary. */
bool forward_is_open(void);
/* Whether the current statement must fail on this replica, so that the pool can run it on the primary. */
bool forward_is_refusing(void);
/*
 * Call when Postgres or one of its libraries connects this socket or sends on it. The shim's own connections do not
 * count.
 */
void forward_note_socket_use(int fd);

#endif
