/*
 * Shared buffers that grow while Postgres runs. Start with pool.c.
 *
 *   pool.c          the buffers and their headers, and the steps of a growth
 *   processes.c     makes every process adopt a new number of buffers
 *   lookup-table.c  the hash table that maps pages to buffers
 *   checkpoints.c   the distance between checkpoints, which grows with the buffers
 */
#ifndef STRATA_SHIM_BUFFERS_H
#define STRATA_SHIM_BUFFERS_H

#include "../shim.h"

/* --- pool.c --- */

void buffers_load(void);
/* Grows the shared buffers to `count`. Raises an error if it cannot, or cannot yet. A later call then continues. */
void buffers_grow(int count);
/* Maps shared memory that is neither allocated nor counted until it is used. Returns NULL on failure. */
void *buffers_reserve(size_t size);

/* --- processes.c --- */

/* The number of buffers that all processes must adopt, in shared memory. NULL if the buffers cannot grow. */
extern _Atomic int *announced_buffers;

/* Call in the postmaster, before its first child starts. Returns false on failure. */
bool processes_load(void);
bool processes_own_fd(int fd);
void processes_adopt(void);
/* Exempts this process from all later growth. It must never use shared buffers. */
void processes_leave(void);
/* Wakes the processes that have not adopted `announced_buffers`, and waits for them. Returns false at the deadline. */
bool processes_await(int64_t deadline_ms);
/* Returns true if this process may grow the buffers. No other process may until `processes_end_growth`. */
bool processes_begin_growth(void);
void processes_end_growth(void);

/* --- lookup-table.c --- */

/* Lets the table grow to `buffers_max` entries. Call in the postmaster. Returns false on failure. */
bool lookup_table_load(int buffers_max);
/* Makes room for the buffers from `first` to before `end`. */
void lookup_table_grow(int first, int end);

/* --- checkpoints.c --- */

/* Call in the postmaster. Returns false on failure. */
bool checkpoints_load(void);
void checkpoints_follow(void);

/*
 * Adopts the announced number of buffers. Call only before a wait or file I/O: code that sizes an array by `NBuffers`
 * and then fills it, as pg_buffercache does, does neither in between.
 */
static inline void buffers_follow(void)
{
	if (announced_buffers == NULL)
		return;
	if (atomic_load(announced_buffers) != NBuffers)
		processes_adopt();
	checkpoints_follow();
}

#endif
