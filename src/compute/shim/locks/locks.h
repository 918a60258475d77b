/* Makes the locks of a sharded database behave like those of one Postgres (docs/internals/shard-locks.md). */
#ifndef STRATA_LOCKS_H
#define STRATA_LOCKS_H

#include <stdatomic.h>

#include "../sessions/session.h"

/* The kinds of private messages (proxy/router/locks/messages.ts). */
#define IDENTITY 'K'
#define RELAY 'J'
#define HOLDS_HOME 'Y'

/* --- commit-wait.c --- */

/* Call in the postmaster. Returns false if there is no memory. */
bool commits_load(void);
void commits_open(void);
/* Call before Postgres reads an exchange that uses one bucket, or any with NO_BUCKET. Raises no error. */
void commits_begin_exchange(int bucket);
void commits_end_exchange(void);
/* Raises an error if the wait of `commits_begin_exchange` has failed. */
void commits_check(void);
/* Waits again within a statement, after it has got a lock on another shard. */
void commits_await(void);
/* Records that the transaction writes or locks something in the buckets of this exchange. */
void commits_note_change(void);
/* Records that the client may have locks on another shard, in case this exchange commits. */
void commits_note_other_locks(void);

/* --- deadlock.c --- */

/* A backend's entry in the fence file (compute/pgdata/shard-fence.ts). */
struct client_slot {
	_Atomic uint64_t client_id;
	_Atomic uint32_t process_id, is_victim;
};
void deadlock_open(struct client_slot *own);
void deadlock_identify(const char *payload);
void deadlock_end_exchange(void);
/* False until the router has named its client. */
bool deadlock_knows_client(void);

/* --- relay.c --- */

void relay_open(bool is_home_shard);
void relay_end_exchange(void);
/* Call when a query with a locking clause on a reference table starts. */
void relay_watch_rows(void);

#endif
