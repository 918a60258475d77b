/* The entry points of the session code. session.h has what the files of this directory share. */
#ifndef STRATA_SESSION_HOOKS_H
#define STRATA_SESSION_HOOKS_H

#include "../shim.h"

/* --- handoff.c --- */

void handoff_load(void);
/* Reads the bytes that the proxy had already received from this client. Returns 0 when none are left. */
ssize_t handoff_read(int fd, void *bytes, size_t length, int flags);
/*
 * Returns true if Postgres is about to send its response to an SSLRequest that the proxy has already answered. The
 * caller must then not send it.
 */
bool handoff_is_sent(int fd, size_t length);
/*
 * Gets the sockets of a handed-off client that uses TLS and has not authenticated yet. Stores the client's socket in
 * `*client` and the connection to the proxy in `*proxy`, and returns true. Returns false for any other client.
 */
bool handoff_is_tls(int *client, int *proxy);
/*
 * Call `handoff_sleep` before the process waits for an event, and `handoff_closed` after it has closed a descriptor.
 */
void handoff_sleep(void);
void handoff_closed(int fd);
/* Returns true if this backend's client was handed off, and has named no endpoint. */
bool handoff_lacks_endpoint(void);
/* Returns true if clients reach this compute under this endpoint ID. */
bool handoff_is_own_endpoint(const char *name);

/* --- tunnel.c --- */

/*
 * Takes over a tunnel's socket and its handoff connection. `bytes` are the ticket, which this erases, and the
 * ClientHello, which must stay valid in the backend. Returns false if Postgres' OpenSSL cannot serve a tunnel.
 */
bool tunnel_take(int socket, int agent, unsigned char *bytes, size_t length);
/* Stores the address that Postgres sees for both ends of a tunnel: that of an unnamed Unix socket. */
void tunnel_address(struct sockaddr *address, socklen_t *length);
/* Like recv and send, but they decrypt and encrypt if the descriptor is a tunnel. */
ssize_t tunnel_recv(int fd, void *bytes, size_t room, int flags);
ssize_t tunnel_send(int fd, const void *bytes, size_t length, int flags);
/* Call when the process closes a descriptor. */
void tunnel_closed(int fd);

/* --- shard.c --- */

/* Installs the hooks of shard.c. Must be called after `owner_load`. */
void shard_load(void);
/*
 * Whether a function of `strata_shards` is running for the router in a client's session. Returns false in the code of
 * users that such a function calls, because that never runs as the superuser.
 */
bool shard_is_bookkeeping(void);

/* --- catalog.c --- */

void catalog_load(void);

/* --- recording.c --- */

void recording_load(void);

/* --- forward.c --- */

/* Whether the connection pool forwards the writes of this backend's client from a read replica to the primary. */
bool forward_is_open(void);
/* Whether the current statement must fail on this replica, so that the pool can run it on the primary. */
bool forward_is_refusing(void);
/*
 * Records that a statement on a standby has contacted another server, which a rollback cannot undo. Call it when
 * Postgres or one of its libraries connects a socket or sends on it. Do not call it for the shim's own sockets. The
 * client's socket is ignored.
 */
void forward_note_socket_use(int fd);

#endif
