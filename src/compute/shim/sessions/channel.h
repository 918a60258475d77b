/* The private messages between the connection pool and its backends (channel.c). */
#ifndef STRATA_CHANNEL_H
#define STRATA_CHANNEL_H

#include <stdbool.h>
#include <stddef.h>
#include <sys/types.h>

/* The byte that the pool sends before the startup packet of its connections. */
#define POOL_MARKER 0xff

/* A growable buffer. It is allocated with malloc, so it outlives transactions. */
struct bytes {
	char *data;
	size_t length, capacity;
};
void bytes_add(struct bytes *to, const void *data, size_t length);
bool bytes_equal(const struct bytes *bytes, const void *data, size_t length);

/* Whether the connection pool opened this backend's connection. Valid even before the session has begun. */
bool channel_is_pooled(void);
/* Whether this backend belongs to the pool. */
bool channel_is_open(void);
/*
 * Queues a message from the shim to the connection pool, in order with Postgres' own output. Does nothing in a backend
 * that is not pooled.
 */
void channel_send(char kind, const void *payload, size_t length);
void channel_flush(void);
/*
 * Makes the shim drop the client's messages instead of passing them to Postgres. This lasts until the next private
 * message from the connection pool arrives.
 */
void channel_discard(void);
/* Sends `question` to the connection pool, and waits for a response of the same kind. The wait can be canceled. */
void channel_ask(char kind, const char *question, struct bytes *answer);

/*
 * The shim's recv() wrapper uses these functions to intercept the pool's private messages. `channel_reads` tests
 * whether `fd` is this backend's connection to the pool. `channel_read` reads from that connection, and removes the
 * private messages before Postgres sees the data.
 */
bool channel_reads(int fd, bool is_handed_off);
ssize_t channel_read(int fd, void *bytes, size_t length, int flags);

/* --- session.c --- */

/* Sets up a pooled session. Called once, before the first ReadyForQuery. */
void session_open(void);
/*
 * Lets the shim inspect each protocol message just before Postgres sends it to the connection pool. Called only once
 * `session_open` has run.
 */
void session_before_message(char type, const char *body);
/* Handles a message from the connection pool to the shim, after Postgres has processed all input before it. */
void session_receive(char kind, const char *payload, size_t length);

#endif
